//! Pure rules that derive the fleet's problems from the status reports of its processes.
//!
//! A process that does not respond is never considered healthy.

pub mod action_needed;
pub mod capacity;
mod cell_endpoints;
mod cells;
pub mod clocks;
mod damage;
pub mod data_protection;
pub mod disks;
mod failover;
pub mod host_differences;
pub mod hosts;
mod nodes;
pub mod older_copy;
mod operations;
mod processes;
mod queues;
mod requests;
pub mod secrets;
pub mod single_server;
pub mod slo;
pub mod space;
pub mod standalone;
mod workers;

pub use cell_endpoints::check_endpoint;
pub use cells::{
    annotate_down_voters, check_cell, check_disk_rollback, check_freshness_marker_writes, check_probes,
    unfinished_recovery_problem,
};
pub use damage::replace_counts_with_damaged_objects;
pub use failover::{FailoverCandidate, down_cell, suggest_failover};
pub use nodes::{NodeReports, index_damage_problem, node_problems};
pub use operations::{leftover_copy_problem, move_problem, operation_problem, rollout_problem};
pub use processes::{directory_snapshot_problem, process_problems, tls_certificate_problems};
pub use queues::queue_problems;
pub use requests::{ignore_refusals_of_full_cell, is_refusing_uploads, request_failure_problem};
pub use workers::{stalled_replication_problems, worker_problem};

use crate::declarations::record::ProblemRecord;
use bulkhead_api::health::{ProblemKind, Severity};
use bulkhead_model::text;

/// A problem that an operator or a tenant can fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DetectedProblem {
    pub severity: Severity,
    pub kind: ProblemKind,
    pub subject: String,
    pub description: String,
    pub tenant_impact: String,
    pub remediation: String,
}

/// The impact on tenants while the other nodes still serve the data.
const NO_IMPACT_WHILE_OTHERS_RUN: &str = "none while the other nodes are running";

fn warning(
    kind: ProblemKind,
    subject: &str,
    description: impl Into<String>,
    tenant_impact: &str,
    remediation: impl Into<String>,
) -> DetectedProblem {
    let subject = subject.to_owned();
    let description = description.into();
    let tenant_impact = tenant_impact.to_owned();
    DetectedProblem {
        severity: Severity::Warning,
        kind,
        subject,
        description,
        tenant_impact,
        remediation: remediation.into(),
    }
}

fn outage(
    kind: ProblemKind,
    subject: &str,
    description: impl Into<String>,
    tenant_impact: &str,
    remediation: impl Into<String>,
) -> DetectedProblem {
    DetectedProblem { severity: Severity::Outage, ..warning(kind, subject, description, tenant_impact, remediation) }
}

/// Reports a recovery of the directory that has not finished, or after which the directory still conflicts with the
/// cells. `has_unreviewed_token_misuse` means that a revoked API token has made changes that no operator has reviewed.
pub fn directory_recovery_problem(
    is_on_hold: bool,
    has_unreviewed_token_misuse: bool,
    conflict_count: usize,
) -> Option<DetectedProblem> {
    let (description, tenant_impact) = match (is_on_hold, conflict_count) {
        (true, _) if has_unreviewed_token_misuse => (
            "a revoked token has made changes; backups are paused until you review them".to_owned(),
            "buckets cannot be created, and the accounts that the token changed are suspended",
        ),
        (true, _) => ("being recovered; backups are paused".to_owned(), "buckets cannot be created"),
        (false, 0) => return None,
        (false, _) => (
            format!("{} with the stored data", text::format_count(conflict_count, "conflict")),
            "some buckets or accounts may be unreachable",
        ),
    };

    Some(warning(
        ProblemKind::ControlPlaneDown,
        "directory",
        description,
        tenant_impact,
        "bulkhead control-plane recovery",
    ))
}

/// Reports that the fleet differs from a declaration, or that the declaration cannot be applied.
pub fn declaration_problem(ProblemRecord { subject, description, remedy }: ProblemRecord) -> DetectedProblem {
    warning(ProblemKind::DeclarationDiffers, &subject, description, "access or settings are not as declared", remedy)
}

/// Reports that the health of `subject` could not be determined.
pub fn health_unknown_problem(subject: &str, description: impl Into<String>) -> DetectedProblem {
    warning(
        ProblemKind::HealthUnknown,
        subject,
        description,
        "not known",
        "wait a few seconds; if this persists, check the log of that process",
    )
}
