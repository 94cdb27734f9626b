//! Obtains proof that a kept copy or standby is safe to delete: either the account's tombstone, or a successful read of the whole account in its
//! current cell.
//!
//! A missing directory record is not proof. Without proof the copy is kept, and the reason is recorded for the operator.

use crate::{
    accounts::plan::lost_changes,
    cell_client::CellError,
    context::Context,
    directory::{DirectoryError, read},
    transfers::moves::plan::pace,
};
use bulkhead_model::{AccountId, CellId, error_text::DECISION_NEEDED};
use bulkhead_moves::{
    Link, Presence,
    call::Failure,
    discard::{DiscardProof, Verification},
};
use bulkhead_replica::{Reader, StoreError};
use tokio::sync::Semaphore;

/// What the directory knows about an account outside one of its copies.
#[derive(Debug, PartialEq, Eq)]
enum Elsewhere {
    Home(CellId),
    Deleted(DiscardProof),
    Unknown,
    /// The directory may be behind the cells.
    OnHold,
}

fn elsewhere(view: &dyn Reader, account: AccountId) -> Result<Elsewhere, StoreError> {
    if read::is_on_hold(view)? {
        return Ok(Elsewhere::OnHold);
    }
    if let Some(known) = read::account(view, account)? {
        return Ok(Elsewhere::Home(known.cell));
    }
    let tombstone = read::tombstones::purged(view, account)?;
    Ok(tombstone.map_or(Elsewhere::Unknown, |found| Elsewhere::Deleted(DiscardProof::Tombstone { epoch: found.epoch })))
}

/// The reason for keeping a copy of an account that no cell serves.
pub fn last_copy(account: AccountId, cell: &CellId) -> Failure {
    Failure::Transient(format!(
        "{DECISION_NEEDED}: no cell serves the account and it was not deleted, so this copy stays. To serve the \
         account from it, run `bulkhead account failover {account} --to {cell}`. To delete it, run `bulkhead account \
         moves release {account} --force`"
    ))
}

/// The reason for keeping a copy of a purged account.
pub fn locked_copy(Link { account, cell, .. }: &Link) -> Failure {
    Failure::Transient(format!(
        "{DECISION_NEEDED}: no cell serves the account because it was purged, but its data stays until the object \
         locks expire; to serve the account again, run `bulkhead account failover {account} --to {cell} --force`"
    ))
}

/// The reason for keeping a standby of an account that was lost and has been restored to `home`.
pub fn predates_loss(Link { account, cell, .. }: &Link, home: &CellId) -> Failure {
    Failure::Transient(format!(
        "{DECISION_NEEDED}: this standby may have data that was lost when the account was written off and restored. \
         To use that data, stop cell {home} and run `bulkhead account failover {account} --to {cell} --force`. \
         Otherwise, run `bulkhead account standby remove {account} {cell}` and add the standby again"
    ))
}

/// Works towards the proof for one copy.
pub struct Prover<'a> {
    cx: &'a Context,
    /// Bounds the accounts that are being read at the same time.
    inspections: &'a Semaphore,
    verification: Verification,
}

impl<'a> Prover<'a> {
    pub fn new(cx: &'a Context, inspections: &'a Semaphore) -> Self {
        Self { cx, inspections, verification: Verification::default() }
    }

    /// Does one bounded step. Returns the proof once there is one, or why the copy must stay for now.
    pub async fn advance(&mut self, copy: &Link) -> Result<Result<Option<DiscardProof>, Failure>, CellError> {
        let cx = self.cx;
        let account = copy.account;
        let presence = match copy.status().await {
            Ok(status) => status.presence,
            Err(failure) => return Ok(Err(failure)),
        };
        let known = elsewhere(&cx.directory.view().await?, account).map_err(DirectoryError::from)?;
        let home = match (presence, known) {
            (Presence::Serving { .. }, known)
                if known == Elsewhere::Unknown || known == Elsewhere::Home(copy.cell.clone()) =>
            {
                let why = format!(
                    "a failover to this copy has not finished; run `bulkhead account failover {account}` again"
                );
                return Ok(Err(Failure::Transient(why)));
            }
            // The cell has no copy, so nothing will be deleted.
            (Presence::Absent { .. } | Presence::Serving { .. } | Presence::Fenced { .. }, _) => {
                return Ok(Ok(Some(DiscardProof::Provisional)));
            }
            (Presence::Copy { .. }, Elsewhere::OnHold) => {
                let why = "deletions are paused until the directory recovery has reached every cell";
                return Ok(Err(Failure::Transient(why.into())));
            }
            (Presence::Copy { .. }, Elsewhere::Deleted(proof)) => {
                let is_locked = Box::pin(lost_changes::has_lost_locks(cx, copy)).await;
                return Ok(
                    is_locked.and_then(|is_locked| if is_locked { Err(locked_copy(copy)) } else { Ok(Some(proof)) })
                );
            }
            (Presence::Copy { .. }, Elsewhere::Home(home)) => cx.cells.link(&home, account).await?,
            (Presence::Copy { .. }, Elsewhere::Unknown) => None,
        };
        let Some(home) = home else { return Ok(Err(last_copy(account, &copy.cell))) };
        if let Err(failure) = Box::pin(lost_changes::check(cx, copy, &home)).await {
            return Ok(Err(failure));
        }
        let _permit = self.inspections.acquire().await.expect("the semaphore is never closed");
        Ok(self.verification.advance(&home, copy, &pace(cx)).await)
    }
}
