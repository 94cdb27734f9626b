//! Resolves pending claims (numbered reservations of bucket names) for the control plane, and deletes the messages to
//! the control plane that it has acknowledged.

use super::{ApplyResult, transaction::Transaction};
use crate::{bookkeeping::Fence, command::CommandResponse, keys};
use bulkhead_model::{ClaimId, fence};

/// Reports whether a bucket was created with this claim. If not, fences (invalidates) the claim so that no bucket can
/// be created with it later.
pub(super) fn settle(transaction: &mut Transaction<'_>, name: &str, claim: ClaimId) -> ApplyResult {
    if transaction.get(&keys::buckets::by_name(name))?.is_some_and(|bucket| bucket.claim == claim) {
        return Ok(CommandResponse::ClaimSettled { exists: true });
    }
    let row = keys::buckets::fence(name);
    let fenced_claim = transaction.get(&row)?.map(|fenced_claim| fenced_claim.claim);
    transaction.put(row, &Fence { claim: fence::raise(fenced_claim, claim) });
    Ok(CommandResponse::ClaimSettled { exists: false })
}

/// Deletes an outbox entry that the control plane has acknowledged. Succeeds if the entry was already deleted.
pub(super) fn acknowledge_message(transaction: &mut Transaction<'_>, sequence: u64) -> CommandResponse {
    transaction.delete(keys::outbox::row(sequence));
    CommandResponse::Ok
}
