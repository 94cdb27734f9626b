//! Operations on accounts that both the API handlers and the background controllers use.

pub mod account_sync;
pub mod bucket_claims;
pub mod copy_failure;
pub mod key_claims;
pub mod lost_changes;
pub mod object_locks;
pub mod queues;
pub mod restrictions;
pub mod unsent;
pub mod urls;

use crate::{
    directory::{command::Rejection, read},
    http::error::HttpError,
};
use bulkhead_api::CellState;
use bulkhead_model::{AccountId, CellId};
use bulkhead_raft_store::StateReader;

/// Fails if the account's cell is being written off (declared permanently lost), in which case the account cannot be
/// undeleted.
pub fn check_not_written_off(view: &dyn StateReader, account: AccountId, cell: &CellId) -> Result<(), HttpError> {
    let is_lost = read::cell(view, cell)?.is_some_and(|record| record.state == CellState::Lost);
    if is_lost { Err(written_off_error(account, cell)) } else { Ok(()) }
}

/// Returns the error for an account that does not exist. If the account was lost with its cell, the message says so.
pub fn not_found_error(view: &dyn StateReader, account: AccountId) -> HttpError {
    match read::written_off_account(view, account) {
        Ok(Some(record)) => written_off_error(account, &record.cell),
        Ok(None) => Rejection::NoSuchAccount(account).into(),
        Err(error) => error.into(),
    }
}

fn written_off_error(account: AccountId, cell: &CellId) -> HttpError {
    HttpError::not_found(format!(
        "account {account} was written off with its cell {cell} and can only be restored from a backup. List its \
         backups with `bulkhead backup list {account}`, and see what was lost with `bulkhead cell written-off {cell}`"
    ))
}
