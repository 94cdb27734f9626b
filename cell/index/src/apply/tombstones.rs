//! Writes tombstones, which record that an account, a root access key or a bucket was deleted in the cell that served
//! it. Discarding a copy of an account leaves no tombstone. Also stores the fleet's recovery notes: text that the
//! control plane needs, like the tombstones, to rebuild its directory.

use super::{ApplyResult, accounts, transaction::Transaction};
use crate::{
    command::CommandResponse,
    directory_recovery::{DirectoryRecoveryNotes, StoredTombstone},
    keys,
    queue::{command::QueueRejection, usage},
};
use bulkhead_model::{
    AccountId,
    tombstone::{DeletedResource, Tombstone},
};
use bulkhead_raft_store::StoreError;

pub(super) fn put_fleet_recovery_notes(transaction: &mut Transaction<'_>, text: String) -> CommandResponse {
    transaction.put(keys::meta::fleet_recovery_notes(), &DirectoryRecoveryNotes(text));
    CommandResponse::Ok
}

/// Deletes an account permanently, unless it has buckets or queued messages.
pub(super) fn delete_account(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult {
    if usage::queued_message_count(transaction.view_before_command(), account)?.is_some_and(|messages| messages > 0) {
        return Err(QueueRejection::AccountHasMessages.into());
    }
    record_deletion(transaction, account, DeletedResource::Account)?;
    accounts::delete(transaction, account)
}

/// Records that `resource` was deleted, unless neither the control plane nor another cell can have a stale record of
/// it.
pub(super) fn record_deletion(
    transaction: &mut Transaction<'_>,
    embedded_account_id: AccountId,
    resource: DeletedResource,
) -> Result<(), StoreError> {
    // The row with the fleet's recovery notes exists only from cell format version 14 on. Write no tombstone until it
    // exists, because replicas on older builds would not write one.
    if embedded_account_id.is_reserved_for_testing() || transaction.get(&keys::meta::fleet_recovery_notes())?.is_none()
    {
        return Ok(());
    }

    let Some(record) = transaction.get(&keys::accounts::record(embedded_account_id))? else { return Ok(()) };
    let is_needed = match &resource {
        DeletedResource::Account => true,
        // Only root keys need a tombstone. The control plane's directory does not store the keys of IAM users.
        DeletedResource::AccessKey(key) => key.embedded_account_id().is_none(),
        // A bucket needs a tombstone only if the account has a copy in another cell, which implies a change feed. A
        // copy that is started later cannot contain the bucket.
        DeletedResource::Bucket { .. } => transaction.get(&keys::feeds::feed(embedded_account_id))?.is_some(),
    };

    if is_needed {
        let tombstone = Tombstone { account: embedded_account_id, resource, epoch: record.epoch };
        transaction.put(keys::meta::tombstone(&tombstone.storage_key()), &StoredTombstone(tombstone));
    }
    Ok(())
}
