//! Problems that last until an operator or a tenant makes a decision.

use super::{Found, warning};
use bulkhead_api::health::Kind;
use bulkhead_model::{AccountId, CellId, api::cell::PendingAccounts};

pub fn of_accounts(pending: &PendingAccounts) -> impl Iterator<Item = Found> {
    let paused = pending.paused.iter().map(|account| {
        warning(
            Kind::OperationStuck,
            &format!("paused rules of account {account}"),
            "lifecycle rules, deliveries or withdrawn permissions came back from an earlier state",
            "they have no effect until an operator has reviewed them",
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
    paused.chain(failed)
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

pub fn of_returned_cell(cell: &CellId) -> Found {
    warning(
        Kind::CellFailed,
        &format!("cell {cell}"),
        "it was removed from the fleet, but its nodes are running",
        "its disks may hold writes that no other cell has",
        "stop its nodes",
    )
}
