//! Detects disconnected transfer workers and stalled bucket replication.

use super::{DetectedProblem, warning};
use crate::directory::record::workers::{StalledReplication, WorkerRecord};
use bulkhead_api::health::ProblemKind;

pub fn worker_problem(name: &str, record: &WorkerRecord) -> Option<DetectedProblem> {
    record.down_since.map(|_| {
        warning(
            ProblemKind::WorkerDown,
            &format!("worker {name}"),
            "not connected to the control plane",
            "standbys, replication and backups fall behind unless another worker takes over",
            format!("start the worker; if it is no longer needed, run `bulkhead worker remove {name}`"),
        )
    })
}

pub fn stalled_replication_problems(stalled: &StalledReplication) -> impl Iterator<Item = DetectedProblem> {
    let is_list_truncated = stalled.account_count > stalled.account_errors.len() as u64;
    let total_suffix =
        if is_list_truncated { format!(" (one of {} accounts)", stalled.account_count) } else { String::new() };
    stalled.account_errors.iter().map(move |(account, reason)| {
        warning(
            ProblemKind::JobFailing,
            &format!("account {account}"),
            format!("bucket replication is stalled{total_suffix}: {reason}"),
            "new versions stay PENDING",
            "bulkhead worker list",
        )
    })
}
