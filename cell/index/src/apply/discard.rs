//! Discards this cell's copy of an account, including its buckets and any versions under object lock. No other code may
//! delete locked versions, so the caller must provide a [`DiscardProof`] that the copy is not needed, for example
//! because it is incomplete, was restored from a backup, or an administrator has allowed its deletion.
//!
//! An account that the cell serves, or has fenced (stopped serving during a move), is never discarded. When such an
//! account is purged, its versions are deleted one by one as a tenant would delete them, which respects object locks.

use super::{ApplyResult, accounts, buckets, feeds, moves, transaction::Transaction};
use crate::{
    command::Rejection,
    keys::{self, entry_with_prefix},
};
use bulkhead_model::AccountId;
use bulkhead_transfer::{AccountPresence, copy_deletion::DiscardProof};

/// Deletes the cell's copy of an account, without releasing its bucket names. `proof` is `None` only for commands from
/// before data format 14, which had no proof and must still be applied as they were then.
pub(super) fn discard_account(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    proof: Option<&DiscardProof>,
) -> ApplyResult<()> {
    if let Some(proof) = proof {
        check_proof(transaction, account, proof)?;
    }

    feeds::remove_consumers(transaction, account, |_| true)?;
    let owner_prefix = keys::buckets::owner_prefix(account);
    let mut cursor = transaction.cursor(keys::buckets::FAMILY);
    cursor.seek(&owner_prefix)?;
    while let Some((name, _)) = entry_with_prefix(&*cursor, &owner_prefix) {
        if let Some(bucket) = transaction.get(&keys::buckets::by_name(&keys::buckets::parse_name(name)?))? {
            buckets::discard(transaction, bucket.id)?;
        }
        cursor.advance()?;
    }

    accounts::delete(transaction, account).map(drop)
}

fn check_proof(transaction: &Transaction<'_>, account: AccountId, proof: &DiscardProof) -> ApplyResult<()> {
    let move_state = moves::move_state(transaction, account)?;
    let copy_start_epoch = match move_state.presence {
        AccountPresence::Absent { .. } => return Ok(()),
        AccountPresence::Copy { start_epoch: copy_start_epoch } => copy_start_epoch,
        // A fenced account may have writes that no other cell has.
        AccountPresence::Serving { .. } | AccountPresence::Fenced { .. } => {
            return Err(Rejection::UnexpectedAccountState(move_state.presence).into());
        }
    };

    let is_proof_valid = match proof {
        DiscardProof::IncompleteOrRestored => {
            move_state.is_incomplete_or_restored(transaction.get(&keys::feeds::feed(account))?.as_ref())
        }
        DiscardProof::Tombstone { epoch } | DiscardProof::Verified { epoch, .. } => copy_start_epoch <= *epoch,
        DiscardProof::ReleasedByAdmin => true,
    };

    if is_proof_valid { Ok(()) } else { Err(Rejection::MayBeLastCopy.into()) }
}
