//! Postpones the deletion of a named key (a tenant's KMS key) if a version that needs the key is put under compliance
//! retention during the deletion's waiting period.
//!
//! The job that destroys keys scans for versions that were locked earlier. It cannot see a version that is locked after
//! the scan has passed it.

use crate::{
    apply::{ApplyResult, transaction::Transaction},
    identity::IdentitiesRevision,
    keys,
    named_key::KeyState,
    record::Object,
};
use bulkhead_model::AccountId;

/// Called for each version that is stored or whose retention changes.
pub(super) fn postpone_key_deletion_if_locked(
    transaction: &mut Transaction<'_>,
    owner: AccountId,
    object: &Object,
) -> ApplyResult<()> {
    let Some((id, locked_until)) = object.compliance_locked_key() else { return Ok(()) };
    let row = keys::named_keys::key(owner, id);
    let Some(mut key) = transaction.get(&row)? else { return Ok(()) };
    if let KeyState::PendingDeletion(deletion) = &mut key.state
        && locked_until > deletion.earliest_deletion_time()
    {
        deletion.locked_until = Some(locked_until);
        transaction.put(row, &key);
        // Increment the revision, so that any pending command based on the key's previous state, such as its
        // destruction, is rejected.
        let row = keys::identities::revision(owner);
        let IdentitiesRevision(revision) = transaction.get(&row)?.unwrap_or_default();
        transaction.put(row, &IdentitiesRevision(revision + 1));
    }

    Ok(())
}
