//! Reports problems that last until an operator or a tenant makes a decision.

use super::{DetectedProblem, warning};
use crate::{directory::record::disaster_recovery::UnsentWritesState, limits::JOB_FAILURES_BEFORE_REPORT};
use bulkhead_api::health::ProblemKind;
use bulkhead_model::{
    AccountId, CellId,
    api::cell::{AccountsNeedingAction, JobStatus},
};

pub(super) const PAUSED_RULES_SUBJECT: &str = "paused rules of account";

pub fn action_needed_problems(accounts: &AccountsNeedingAction) -> impl Iterator<Item = DetectedProblem> {
    let paused_rule_problems = accounts.with_paused_rules.iter().map(|account| {
        warning(
            ProblemKind::OperationStuck,
            &format!("{PAUSED_RULES_SUBJECT} {account}"),
            "a recovery has left paused rules, withdrawn permissions, outdated protection or late revocations",
            "paused rules and permissions have no effect until they are reviewed; any access that revoked credentials \
             have granted is still in effect",
            format!("bulkhead account timers {account}"),
        )
    });

    let replication_problems = accounts.with_failed_replication.iter().map(|account| {
        warning(
            ProblemKind::JobFailing,
            &format!("replication of account {account}"),
            "some versions could not be replicated",
            "those versions are FAILED and have no replica",
            "check that the destination exists, allows the replication, and is in one of the account's regions",
        )
    });

    let unsent_write_problems = accounts.with_unsent_writes.iter().map(|account| {
        warning(
            ProblemKind::OperationStuck,
            &format!("unsent writes of account {account}"),
            "they were saved from the account's previous cell",
            "they cannot be read until an operator merges them",
            format!(
                "run `bulkhead account unsent {account} --merge`, or to let them expire, see `bulkhead account timers \
                 {account}`"
            ),
        )
    });

    let query_problems = accounts.error.iter().map(|error| super::health_unknown_problem("paused rules", error));
    paused_rule_problems.chain(replication_problems).chain(unsent_write_problems).chain(query_problems)
}

pub fn lost_standby_problem(account: AccountId, cell: &CellId) -> DetectedProblem {
    warning(
        ProblemKind::StandbyBehind,
        &format!("standby of account {account} in {cell}"),
        "it was written off with its cell",
        "none, unless their cell is lost",
        format!("add another standby, or run `bulkhead account standby remove {account} {cell}`"),
    )
}

pub fn shared_standby_problem(account: AccountId, cell: &CellId, serving_cell: &CellId) -> DetectedProblem {
    warning(
        ProblemKind::StandbyBehind,
        &format!("standby of account {account} in {cell}"),
        format!("it is no protection, because its cell shares a host with cell {serving_cell}"),
        "none, unless those hosts are lost",
        format!("add a standby on other hosts, then run `bulkhead account standby remove {account} {cell}`"),
    )
}

/// Reports repeated failures of `job`, which reads restrictions (records of revoked access) from the backup target
/// after a recovery.
pub fn restriction_import_problem(job: &JobStatus) -> Option<DetectedProblem> {
    let error = job.last_error.as_ref().filter(|_| job.consecutive_failures >= JOB_FAILURES_BEFORE_REPORT)?;
    Some(warning(
        ProblemKind::JobFailing,
        "revocations in backups",
        format!("they cannot be read after a recovery: {}", error.reason),
        "access that was revoked shortly before the recovery may work again",
        "make the backup target readable; if it is lost, set a new one and ask the tenants to repeat their revocations",
    ))
}

/// Reports a removed cell whose nodes are running. `write_recovery` is the progress of saving the writes that only this
/// cell has, or `None` if the directory has no record that the cell was written off.
pub fn removed_cell_running_problem(cell: &CellId, write_recovery: Option<&UnsentWritesState>) -> DetectedProblem {
    let description = "it was removed from the fleet, but its nodes are running";
    let data_at_risk_impact = "its disks may hold writes that no other cell has";
    let (tenant_impact, remediation) = match write_recovery {
        None => (data_at_risk_impact, "stop its nodes".to_owned()),
        Some(UnsentWritesState::Waiting) => {
            (data_at_risk_impact, "let the control plane reach its nodes, to save their writes".to_owned())
        }
        Some(UnsentWritesState::Running(step)) => (
            data_at_risk_impact,
            format!("{step}; to give its data up, run `bulkhead cell write-off {cell} --discard-writes`"),
        ),
        Some(UnsentWritesState::Saved | UnsentWritesState::Discarded) => (
            "keys, users, buckets and settings that only this cell had must be created again",
            "its writes have been saved or given up; stop its nodes".to_owned(),
        ),
    };

    warning(ProblemKind::CellFailed, &format!("cell {cell}"), description, tenant_impact, remediation)
}
