//! Starts purging deleted accounts whose undelete period has expired.

use super::Purger;
use crate::{
    accounts::{self, record::Deletion},
    cell_client::CellError,
    directory::{
        Directory, DirectoryError,
        changes::{Change, Schedule, Tracker},
        command::Command,
        format, keys, read,
    },
    limits::PURGE_LOCKED_PAUSE,
};
use bulkhead_model::{AccountId, Timestamp, api::cell::AccountLocks};
use std::collections::BTreeSet;

/// The deleted accounts, by the end of their undelete period.
pub(super) struct Deletions {
    tracker: Tracker,
    schedule: Schedule<AccountId, Timestamp>,
}

impl Deletions {
    pub(super) fn new() -> Self {
        Self { tracker: Tracker::new(keys::DELETIONS, ""), schedule: Schedule::default() }
    }

    pub(super) fn due(&mut self, directory: &Directory, now: Timestamp) -> Result<BTreeSet<AccountId>, DirectoryError> {
        self.tracker.update(directory, |change| {
            match change {
                Change::Reset => self.schedule = Schedule::default(),
                Change::Row { key, value } => {
                    let deletion = value.map(format::decode::<Deletion>).transpose()?;
                    self.schedule.set(read::account_key(key)?, deletion.map(|deletion| deletion.until));
                }
            }
            Ok(())
        })?;
        Ok(self.schedule.due(now).copied().collect())
    }
}

impl Purger {
    /// Begins the purge of a deleted account whose time is over.
    ///
    /// An account stays deleted, and can still be undeleted, while object lock protects any of its data or its cell does not answer. The lock was set after
    /// the account was deleted, before its cell knew that.
    pub(super) async fn begin_if_due(&self, account: AccountId) -> Result<(), DirectoryError> {
        let now = self.env.clock.now();
        let deletion = accounts::read::deletion(&self.directory.local_view(), account)?;
        if deletion.is_some_and(|deletion| deletion.until <= self.env.clock.wall()) {
            match self.is_locked(account).await {
                Ok(false) => {
                    tracing::info!(%account, "the undelete period has expired; purging the account");
                    self.directory.propose(Command::PurgeDeletedAccount { account }).await?;
                }
                locked => {
                    tracing::warn!(%account, ?locked, "cannot start purging a deleted account yet");
                    self.paused.lock().insert(account, now + PURGE_LOCKED_PAUSE);
                }
            }
        }
        Ok(())
    }

    async fn is_locked(&self, account: AccountId) -> Result<bool, CellError> {
        let record = read::account(&self.directory.local_view(), account).map_err(DirectoryError::from)?;
        let Some(record) = record else { return Ok(false) };

        // If the directory went back in time unnoticed, only the cell knows that the account was undeleted.
        accounts::plan::restrictions::synchronize(&self.directory, &self.cells, account, &record.cell).await?;
        Ok(self.cells.all_locks(&record.cell, account).await? != AccountLocks::default())
    }
}
