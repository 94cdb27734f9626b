//! Starts and ends the expiry of a purged account's backups.

use crate::directory::{change_set::ChangeSet, format::V14, keys, read, record::backups::ExpiringBackups};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StoreError;

/// Lets the backups of an account expire. Its cell must have confirmed the purge.
pub fn start(changes: &mut ChangeSet<'_>, account: AccountId) -> Result<(), StoreError> {
    if changes.format_version >= V14 && read::backups::backup_config(changes.view)?.target.is_some() {
        let record = ExpiringBackups { purged_at: changes.command_time() };
        changes.put(keys::META, keys::account_record_key(keys::EXPIRING_BACKUPS_PREFIX, account), &record);
    }
    Ok(())
}

/// Keeps whatever backups the account still has.
pub fn end(changes: &mut ChangeSet<'_>, account: AccountId) -> Result<(), StoreError> {
    if read::backups::expiring_backups(changes.view, account)?.is_some() {
        let key = keys::account_record_key(keys::EXPIRING_BACKUPS_PREFIX, account);
        changes.put_or_delete_meta::<ExpiringBackups>(key, None);
    }
    Ok(())
}
