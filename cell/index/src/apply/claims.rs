//! Claims on bucket names, and acknowledged outbox entries.

use super::{Decision, draft::Draft};
use crate::{bookkeeping::Fence, command::Done, keys};
use bulkhead_model::{ClaimId, fence};

/// Says whether the bucket of this claim exists. If not, fences the claim, so that it never will.
pub(super) fn settle(draft: &mut Draft<'_>, name: &str, claim: ClaimId) -> Decision {
    if draft.get(&keys::buckets::by_name(name))?.is_some_and(|bucket| bucket.claim == claim) {
        return Ok(Done::ClaimSettled { exists: true });
    }
    let row = keys::buckets::fence(name);
    let fence = draft.get(&row)?.map(|fence| fence.claim);
    draft.put(row, &Fence { claim: fence::raised(fence, claim) });
    Ok(Done::ClaimSettled { exists: false })
}

/// Deletes an outbox entry that the control plane has acknowledged. It may be deleted already.
pub(super) fn message_done(draft: &mut Draft<'_>, sequence: u64) -> Done {
    draft.delete(keys::outbox::row(sequence));
    Done::Ok
}
