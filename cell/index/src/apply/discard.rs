//! The only function that deletes an account together with its buckets and locked versions, and the proof that it requires.
//!
//! An account that the cell serves, or has fenced, is never discarded. A purge deletes its versions one by one, as a tenant does, and respects locks.

use super::{Decision, accounts, buckets, draft::Draft, feeds, moves};
use crate::{
    command::Refusal,
    keys::{self, within},
};
use bulkhead_model::AccountId;
use bulkhead_moves::{Presence, discard::DiscardProof};

/// Deletes the cell's copy of an account. Its bucket names stay claimed. `proof` is `None` only for commands from before format 14, which keep their meaning.
pub(super) fn account(draft: &mut Draft<'_>, account: AccountId, proof: Option<&DiscardProof>) -> Decision<()> {
    if let Some(proof) = proof {
        check(draft, account, proof)?;
    }
    feeds::unfollow(draft, account, |_| true)?;
    let of_owner = keys::buckets::of_owner(account);
    let mut cursor = draft.cursor(keys::buckets::FAMILY);
    cursor.seek(&of_owner)?;
    while let Some((name, _)) = within(&*cursor, &of_owner) {
        if let Some(bucket) = draft.get(&keys::buckets::by_name(&keys::buckets::name(name)?))? {
            buckets::discard(draft, bucket.id)?;
        }
        cursor.advance()?;
    }
    accounts::delete(draft, account).map(drop)
}

fn check(draft: &Draft<'_>, account: AccountId, proof: &DiscardProof) -> Decision<()> {
    let residence = moves::residence(draft, account)?;
    let began = match residence.presence {
        Presence::Absent { .. } => return Ok(()),
        Presence::Copy { began } => began,
        // A fenced account may have writes that no other cell has.
        Presence::Serving { .. } | Presence::Fenced { .. } => return Err(Refusal::Presence(residence.presence).into()),
    };
    let is_proven = match proof {
        DiscardProof::Provisional => residence.is_provisional(draft.get(&keys::feeds::feed(account))?.as_ref()),
        DiscardProof::Tombstone { epoch } | DiscardProof::Verified { epoch, .. } => began <= *epoch,
        DiscardProof::Released => true,
    };
    if is_proven { Ok(()) } else { Err(Refusal::MayBeLastCopy.into()) }
}
