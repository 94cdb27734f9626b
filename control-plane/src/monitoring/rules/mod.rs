//! Derives the fleet's problems from the status reports of its processes. Pure.
//!
//! A process that does not respond is never considered healthy.

mod cell_endpoints;
mod cells;
mod damage;
pub mod decisions;
pub mod disks;
mod failover;
mod nodes;
mod operations;
mod processes;
pub mod protection;
mod queues;
mod requests;
pub mod slo;
mod workers;

pub use cell_endpoints::of_endpoint;
pub use cells::{mark_voters, of_cell, of_checkpoints, of_headroom, of_probes, of_rollback, of_unchecked_accounts};
pub use damage::list_damaged;
pub use failover::{Spare, down_cell, suggest_failover};
pub use nodes::{NodeAnswers, of_index, of_node};
pub use operations::{of_copy, of_move, of_operation, of_rollout};
pub use processes::{of_backup, of_certificates, of_host, of_processes};
pub use queues::of_queues;
pub use requests::of_requests;
pub use workers::{of_replication, of_worker};

use bulkhead_api::health::{Kind, Severity};
use bulkhead_model::text;

/// A problem that somebody can fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    pub severity: Severity,
    pub kind: Kind,
    pub subject: String,
    pub what: String,
    pub tenants: String,
    pub help: String,
}

/// What tenants notice while the other copies do their work.
const NOTHING_YET: &str = "none while the other nodes are running";

fn warning(kind: Kind, subject: &str, what: impl Into<String>, tenants: &str, help: impl Into<String>) -> Found {
    let subject = subject.to_owned();
    let what = what.into();
    let tenants = tenants.to_owned();
    Found { severity: Severity::Warning, kind, subject, what, tenants, help: help.into() }
}

fn outage(kind: Kind, subject: &str, what: impl Into<String>, tenants: &str, help: impl Into<String>) -> Found {
    Found { severity: Severity::Outage, ..warning(kind, subject, what, tenants, help) }
}

/// A recovery of the directory that has not ended, or that has left conflicts.
pub fn of_recovery(is_on_hold: bool, is_review_pending: bool, conflicts: usize) -> Option<Found> {
    let (what, tenants) = match (is_on_hold, conflicts) {
        (true, _) if is_review_pending => (
            "a revoked token has made changes; backups are paused until you review them".to_owned(),
            "buckets cannot be created, and the accounts that the token changed are suspended",
        ),
        (true, _) => ("being recovered; backups are paused".to_owned(), "buckets cannot be created"),
        (false, 0) => return None,
        (false, _) => (
            format!("{} with the cells", text::count(conflicts, "conflict")),
            "some buckets or accounts may be unreachable",
        ),
    };
    Some(warning(Kind::ControlPlaneDown, "directory", what, tenants, "bulkhead control-plane recovery"))
}

/// Something that could not be found out.
pub fn unknown(subject: &str, what: impl Into<String>) -> Found {
    warning(
        Kind::HealthUnknown,
        subject,
        what,
        "not known",
        "wait a few seconds; if this persists, check the log of that process",
    )
}
