//! Obtains proof that a kept copy or standby is safe to delete: either the account's tombstone, or a successful read of
//! the whole account in its current cell.
//!
//! A missing directory record is not proof. Without proof the copy is kept, and the reason is recorded for the
//! operator.

use crate::{
    accounts::plan::{copy_failure::CopyFailure, lost_changes},
    cell_client::CellError,
    context::Context,
    directory::{DirectoryError, read},
    transfers::moves::plan::move_throttle,
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{
    AccountPresence, CellClient,
    call::TransferFailure,
    copy_deletion::{DiscardProof, ReadabilityCheck},
};
use tokio::sync::Semaphore;

/// The location of an account according to the directory, ignoring the copy that is to be deleted.
#[derive(Debug, PartialEq, Eq)]
enum AccountLocation {
    InCell(CellId),
    Purged(DiscardProof),
    Unknown,
    /// The directory is being recovered, so the location that it records may be out of date.
    OnHold,
}

fn locate_account(view: &dyn StateReader, account: AccountId) -> Result<AccountLocation, StoreError> {
    if read::is_on_hold(view)? {
        return Ok(AccountLocation::OnHold);
    }
    if let Some(record) = read::account(view, account)? {
        return Ok(AccountLocation::InCell(record.cell));
    }

    let tombstone = read::tombstones::purged_account(view, account)?;
    Ok(tombstone.map_or(AccountLocation::Unknown, |tombstone| {
        AccountLocation::Purged(DiscardProof::Tombstone { epoch: tombstone.epoch })
    }))
}

/// Returns the error that explains why a copy is not deleted while no cell serves its account.
pub fn last_copy_error(account: AccountId, cell: &CellId) -> CopyFailure {
    CopyFailure::DecisionNeeded(format!(
        "no cell serves the account and it was not deleted, so this copy stays. To serve the account from it, run \
         `bulkhead account failover {account} --to {cell}`. To delete it, run `bulkhead account moves release \
         {account} --force`"
    ))
}

/// Returns the error that explains why a copy of a purged account is not deleted while its objects may still be under
/// Object Lock.
pub fn locked_copy_error(CellClient { account, cell, .. }: &CellClient) -> CopyFailure {
    CopyFailure::DecisionNeeded(format!(
        "no cell serves the account because it was purged, but its data stays until the object locks expire; to serve \
         the account again, run `bulkhead account failover {account} --to {cell} --force`"
    ))
}

/// Returns the error that explains why a standby is not deleted after its account was lost and restored to
/// `current_cell`.
pub fn predates_account_loss_error(
    CellClient { account, cell, .. }: &CellClient,
    current_cell: &CellId,
) -> CopyFailure {
    CopyFailure::DecisionNeeded(format!(
        "this standby may have data that was lost when the account was written off and restored. To use that data, \
         stop cell {current_cell} and run `bulkhead account failover {account} --to {cell} --force`. Otherwise, run \
         `bulkhead account standby remove {account} {cell}` and add the standby again"
    ))
}

/// Obtains the proof that one copy is safe to delete.
pub struct DeletionSafetyCheck<'a> {
    cx: &'a Context,
    /// Limits the number of accounts whose data is verified at the same time.
    verification_permits: &'a Semaphore,
    verification: ReadabilityCheck,
}

impl<'a> DeletionSafetyCheck<'a> {
    pub fn new(cx: &'a Context, verification_permits: &'a Semaphore) -> Self {
        Self { cx, verification_permits, verification: ReadabilityCheck::default() }
    }

    /// Performs a limited amount of the checking. Returns the proof once it is complete, `None` while more checking is
    /// needed, or the reason why the copy must be kept for now.
    pub async fn advance(
        &mut self,
        copy_client: &CellClient,
    ) -> Result<Result<Option<DiscardProof>, CopyFailure>, CellError> {
        let cx = self.cx;
        let account = copy_client.account;
        let presence = match copy_client.status().await {
            Ok(status) => status.presence,
            Err(failure) => return Ok(Err(failure.into())),
        };

        let location =
            locate_account(&cx.directory.linearizable_view().await?, account).map_err(DirectoryError::from)?;
        let serving_client = match (presence, location) {
            (AccountPresence::Serving { .. }, location)
                if location == AccountLocation::Unknown
                    || location == AccountLocation::InCell(copy_client.cell.clone()) =>
            {
                let reason = format!(
                    "a failover to this copy has not finished; run `bulkhead account failover {account}` again"
                );
                return Ok(Err(TransferFailure::Transient(reason).into()));
            }
            // The cell has no copy, so nothing will be deleted, and it does not matter which proof is returned.
            (AccountPresence::Absent { .. } | AccountPresence::Serving { .. } | AccountPresence::Fenced { .. }, _) => {
                return Ok(Ok(Some(DiscardProof::IncompleteOrRestored)));
            }
            (AccountPresence::Copy { .. }, AccountLocation::OnHold) => {
                let reason = "deletions are paused until the directory recovery has reached every cell";
                return Ok(Err(TransferFailure::Transient(reason.into()).into()));
            }
            (AccountPresence::Copy { .. }, AccountLocation::Purged(proof)) => {
                let is_locked = Box::pin(lost_changes::may_hold_lost_locked_versions(cx, copy_client)).await;
                return Ok(is_locked.map_err(CopyFailure::from).and_then(|is_locked| {
                    if is_locked { Err(locked_copy_error(copy_client)) } else { Ok(Some(proof)) }
                }));
            }
            (AccountPresence::Copy { .. }, AccountLocation::InCell(current_cell)) => {
                cx.cell_admin.transfer_client(&current_cell, account).await?
            }
            (AccountPresence::Copy { .. }, AccountLocation::Unknown) => None,
        };

        let Some(serving_client) = serving_client else { return Ok(Err(last_copy_error(account, &copy_client.cell))) };
        if let Err(failure) = Box::pin(lost_changes::check_safe_to_discard(cx, copy_client, &serving_client)).await {
            return Ok(Err(failure));
        }

        let _permit = self.verification_permits.acquire().await.expect("the semaphore is never closed");
        Ok(self.verification.advance(&serving_client, copy_client, &move_throttle(cx)).await.map_err(CopyFailure::from))
    }
}
