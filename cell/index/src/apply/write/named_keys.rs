//! Postpones the deletion of a named key (a tenant's KMS key) if a version that needs the key is put under compliance
//! retention during the deletion's waiting period.
//!
//! The job that destroys keys scans for versions that were locked earlier. It cannot see a version that is locked after
//! the scan has passed it.

use crate::{
    apply::{ApplyResult, transaction::Transaction},
    identity::AccountConfigRevision,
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
    let Some((id, locked_until)) = object.kms_key_and_compliance_retention_end() else { return Ok(()) };
    let row = keys::named_keys::key(owner, id);
    let Some(mut key) = transaction.get(&row)? else { return Ok(()) };
    if let KeyState::PendingDeletion(deletion) = &mut key.state
        && locked_until > deletion.earliest_deletion_time()
    {
        deletion.locked_until = Some(locked_until);
        transaction.put(row, &key);
        // Increment the revision of the account's configuration, so that any pending command that is based on the key's
        // previous state, such as its destruction, is rejected.
        let row = keys::identities::config_revision(owner);
        let AccountConfigRevision(revision) = transaction.get(&row)?.unwrap_or_default();
        transaction.put(row, &AccountConfigRevision(revision + 1));
    }

    Ok(())
}
