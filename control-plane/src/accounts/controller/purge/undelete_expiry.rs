//! Starts purging deleted accounts whose undelete window has expired.

use super::Purger;
use crate::{
    accounts::{self, record::SoftDeletion},
    cell_client::CellError,
    directory::{
        Directory, DirectoryError,
        change_tracking::{ChangeTracker, TableChange, TimeOrderedMap},
        command::Command,
        format, keys, read,
    },
    limits::PURGE_OBJECT_LOCK_RETRY_PAUSE,
};
use bulkhead_model::{AccountId, Timestamp, api::cell::AccountLocks};
use std::collections::BTreeSet;

/// The deleted accounts, ordered by the end of their undelete window.
pub(super) struct UndeleteDeadlines {
    tracker: ChangeTracker,
    schedule: TimeOrderedMap<AccountId, Timestamp>,
}

impl UndeleteDeadlines {
    pub(super) fn new() -> Self {
        Self { tracker: ChangeTracker::new(keys::DELETIONS, ""), schedule: TimeOrderedMap::default() }
    }

    pub(super) fn due_accounts(
        &mut self,
        directory: &Directory,
        now: Timestamp,
    ) -> Result<BTreeSet<AccountId>, DirectoryError> {
        self.tracker.visit_changes(directory, |change| {
            match change {
                TableChange::Reset => self.schedule = TimeOrderedMap::default(),
                TableChange::Row { key, value } => {
                    let deletion = value.map(format::decode::<SoftDeletion>).transpose()?;
                    self.schedule
                        .set(read::decode_account_id(key)?, deletion.map(|deletion| deletion.undelete_deadline));
                }
            }
            Ok(())
        })?;

        Ok(self.schedule.due_items(now).copied().collect())
    }
}

impl Purger {
    /// Starts to purge a deleted account whose undelete window has expired.
    ///
    /// The purge is postponed, and the account can still be undeleted, while object lock protects any of its data or
    /// its cell does not respond. An object can be locked if the lock was set after the account's deletion was recorded
    /// but before the cell learned of it.
    pub(super) async fn start_if_due(&self, account: AccountId) -> Result<(), DirectoryError> {
        let now = self.env.clock.now();
        let deletion = accounts::read::soft_deletion(&self.directory.local_view(), account)?;
        if deletion.is_some_and(|deletion| deletion.undelete_deadline <= self.env.clock.expiry_time()) {
            match self.has_object_locks(account).await {
                Ok(false) => {
                    tracing::info!(%account, "the undelete period has expired; purging the account");
                    self.directory.propose(Command::PurgeDeletedAccount { account }).await?;
                }
                lock_result => {
                    tracing::warn!(%account, locked = ?lock_result, "cannot start purging a deleted account yet");
                    self.retry_times.lock().insert(account, now + PURGE_OBJECT_LOCK_RETRY_PAUSE);
                }
            }
        }

        Ok(())
    }

    async fn has_object_locks(&self, account: AccountId) -> Result<bool, CellError> {
        let record = read::account(&self.directory.local_view(), account).map_err(DirectoryError::from)?;
        let Some(record) = record else { return Ok(false) };

        // Import the cell's restrictions (its record of suspensions and deletions) first. If the control plane's
        // database was restored to an older state without anyone noticing, only the cell has recorded that the account
        // was undeleted.
        accounts::plan::restrictions::synchronize(&self.directory, &self.cell_admin, account, &record.cell).await?;
        Ok(self.cell_admin.find_object_locks(&record.cell, account).await? != AccountLocks::default())
    }
}
