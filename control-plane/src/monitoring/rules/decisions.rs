//! Problems that last until an operator or a tenant makes a decision.

use super::{Found, warning};
use crate::{directory::record::gone::Rescue, limits::JOB_FAILURES_SHOWN};
use bulkhead_api::health::Kind;
use bulkhead_model::{
    AccountId, CellId,
    api::cell::{JobStatus, PendingAccounts},
};

pub fn of_accounts(pending: &PendingAccounts) -> impl Iterator<Item = Found> {
    let paused = pending.paused.iter().map(|account| {
        warning(
            Kind::OperationStuck,
            &format!("paused rules of account {account}"),
            "a recovery has left paused rules, withdrawn permissions, outdated protection or late revocations",
            "paused rules and permissions have no effect until they are reviewed; any access that revoked credentials \
             have granted is still in effect",
            format!("bulkhead account timers {account}"),
        )
    });
    let failed = pending.replication_failed.iter().map(|account| {
        warning(
            Kind::JobFails,
            &format!("replication of account {account}"),
            "some versions could not be replicated",
            "those versions are FAILED and have no replica",
            "check that the destination exists, allows the replication, and is in one of the account's regions",
        )
    });
    let unsent = pending.unsent.iter().map(|account| {
        warning(
            Kind::OperationStuck,
            &format!("unsent writes of account {account}"),
            "they were saved from the account's previous cell",
            "they cannot be read until an operator merges them",
            format!(
                "run `bulkhead account unsent {account} --merge`, or to let them expire, see \
                 `bulkhead account timers {account}`"
            ),
        )
    });
    let unknown = pending.error.iter().map(|why| super::unknown("paused rules", why));
    paused.chain(failed).chain(unsent).chain(unknown)
}

pub fn of_lost_standby(account: AccountId, cell: &CellId) -> Found {
    warning(
        Kind::StandbyBehind,
        &format!("standby of account {account} in {cell}"),
        "it was written off with its cell",
        "none, unless their cell is lost",
        format!("add another standby, or run `bulkhead account standby remove {account} {cell}`"),
    )
}

/// Takes the status of the job that imports restrictions from the backup target.
pub fn of_restriction_import(job: &JobStatus) -> Option<Found> {
    let error = job.last_error.as_ref().filter(|_| job.failures >= JOB_FAILURES_SHOWN)?;
    Some(warning(
        Kind::JobFails,
        "revocations in backups",
        format!("they cannot be read after a recovery: {}", error.why),
        "access that was revoked shortly before the recovery may work again",
        "make the backup target readable; if it is lost, set a new one and ask the tenants to repeat their revocations",
    ))
}

/// `rescue` is `None` if the directory has no record of a write-off.
pub fn of_returned_cell(cell: &CellId, rescue: Option<&Rescue>) -> Found {
    let what = "it was removed from the fleet, but its nodes are running";
    let at_risk = "its disks may hold writes that no other cell has";
    let (tenants, help) = match rescue {
        None => (at_risk, "stop its nodes".to_owned()),
        Some(Rescue::Waiting) => (at_risk, "let the control plane reach its nodes, to save their writes".to_owned()),
        Some(Rescue::Running(step)) => {
            (at_risk, format!("{step}; to give its data up, run `bulkhead cell write-off {cell} --discard-writes`"))
        }
        Some(Rescue::Saved | Rescue::Ended) => (
            "keys, users, buckets and settings that only this cell had must be created again",
            "its writes have been saved or given up; stop its nodes".to_owned(),
        ),
    };
    warning(Kind::CellFailed, &format!("cell {cell}"), what, tenants, help)
}
