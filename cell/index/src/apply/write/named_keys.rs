//! Keeps a named key that waits for its deletion for as long as a version that is locked meanwhile needs it.
//!
//! The job that destroys keys looks for the versions that were locked before. It cannot see one that is locked behind it.

use crate::{
    apply::{Decision, draft::Draft},
    identity::Revision,
    keys,
    named_key::KeyState,
    record::Object,
};
use bulkhead_model::AccountId;

/// Called for each version that is stored or gets another retention.
pub(super) fn keep_for(draft: &mut Draft<'_>, owner: AccountId, object: &Object) -> Decision<()> {
    let Some((id, until)) = object.locked_key() else { return Ok(()) };
    let row = keys::named_keys::key(owner, id);
    let Some(mut key) = draft.get(&row)? else { return Ok(()) };
    if let KeyState::PendingDeletion(deletion) = &mut key.state
        && until > deletion.due()
    {
        deletion.locked_until = Some(until);
        draft.put(row, &key);
        // A change that was decided for the key as it was, such as its destruction, is refused from here on.
        let row = keys::identities::revision(owner);
        let Revision(revision) = draft.get(&row)?.unwrap_or_default();
        draft.put(row, &Revision(revision + 1));
    }
    Ok(())
}
