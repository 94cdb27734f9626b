//! Problems of transfer workers.

use super::{Found, warning};
use crate::directory::record::workers::{StalledReplication, WorkerRecord};
use bulkhead_api::health::Kind;

pub fn of_worker(name: &str, record: &WorkerRecord) -> Option<Found> {
    record.down_since.map(|_| {
        warning(
            Kind::WorkerDown,
            &format!("worker {name}"),
            "not connected to the control plane",
            "standbys, replication and backups fall behind unless another worker takes over",
            format!("start the worker; if it is no longer needed, run `bulkhead worker remove {name}`"),
        )
    })
}

pub fn of_replication(stalled: &StalledReplication) -> impl Iterator<Item = Found> {
    let is_partial = stalled.accounts > stalled.listed.len() as u64;
    let total = if is_partial { format!(" (one of {} accounts)", stalled.accounts) } else { String::new() };
    stalled.listed.iter().map(move |(account, why)| {
        warning(
            Kind::JobFails,
            &format!("account {account}"),
            format!("bucket replication is stalled{total}: {why}"),
            "new versions stay PENDING",
            "bulkhead worker list",
        )
    })
}
