//! Problems of transfer workers.

use super::{Found, warning};
use crate::directory::record::workers::WorkerRecord;
use bulkhead_model::api::health::Kind;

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
