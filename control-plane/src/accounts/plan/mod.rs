//! Checks and steps that the API and the controllers share.

pub mod deliver;
pub mod locks;
pub mod lost_changes;
pub mod queues;
pub mod restrictions;
pub mod unsent;
pub mod urls;

use crate::{
    directory::{command::Refusal, read},
    http::error::Failure,
};
use bulkhead_api::CellState;
use bulkhead_model::{AccountId, CellId};
use bulkhead_replica::Reader;

/// Refuses to undelete an account whose cell is being written off.
pub fn check_not_written_off(view: &dyn Reader, account: AccountId, cell: &CellId) -> Result<(), Failure> {
    let is_lost = read::cell(view, cell)?.is_some_and(|record| record.state == CellState::Lost);
    if is_lost { Err(written_off(account, cell)) } else { Ok(()) }
}

/// Why there is no such account.
pub fn missing(view: &dyn Reader, account: AccountId) -> Failure {
    match read::written_off(view, account) {
        Ok(Some(record)) => written_off(account, &record.cell),
        Ok(None) => Refusal::NoSuchAccount(account).into(),
        Err(error) => error.into(),
    }
}

fn written_off(account: AccountId, cell: &CellId) -> Failure {
    Failure::not_found(format!(
        "account {account} was written off with its cell {cell} and can only be restored from a backup. List its \
         backups with `bulkhead backup list {account}`, and see what was lost with `bulkhead cell written-off \
         {cell}`"
    ))
}
