//! Tells the control plane whether a claim (a numbered reservation of a bucket name) was used to create a bucket. Also
//! deletes acknowledged messages from the outbox, the cell's table of messages for the control plane.

use super::{ApplyResult, transaction::Transaction};
use crate::{bookkeeping::ClaimFence, command::CommandResponse, keys};
use bulkhead_model::{ClaimId, fence};

/// Reports whether a bucket was created with this claim. If not, fences (invalidates) the claim so that no bucket can
/// be created with it later.
pub(super) fn resolve(transaction: &mut Transaction<'_>, name: &str, claim: ClaimId) -> ApplyResult {
    if transaction.get(&keys::buckets::by_name(name))?.is_some_and(|bucket| bucket.claim_id == claim) {
        return Ok(CommandResponse::ClaimResolved { bucket_exists: true });
    }
    let row = keys::buckets::claim_fence(name);
    let fenced_claim = transaction.get(&row)?.map(|claim_fence| claim_fence.claim);
    transaction.put(row, &ClaimFence { claim: fence::raise(fenced_claim, claim) });
    Ok(CommandResponse::ClaimResolved { bucket_exists: false })
}

/// Deletes an outbox message that the control plane has acknowledged. Succeeds if the message was already deleted.
pub(super) fn acknowledge_message(transaction: &mut Transaction<'_>, sequence: u64) -> CommandResponse {
    transaction.delete(keys::outbox::row(sequence));
    CommandResponse::Ok
}
