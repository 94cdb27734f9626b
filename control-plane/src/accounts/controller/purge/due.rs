//! Starts purging deleted accounts whose undelete period has expired.

use super::Purger;
use crate::{
    cell_client::CellError,
    directory::{DirectoryError, command::Command, read},
    limits::PURGE_LOCKED_PAUSE,
};
use bulkhead_model::{AccountId, api::cell::AccountLocks};

impl Purger {
    /// Begins the purge of every deleted account whose time is over.
    ///
    /// An account stays deleted, and can still be undeleted, while object lock protects any of its data or its cell does not answer. The lock was set after
    /// the account was deleted, before its cell knew that.
    pub(super) async fn begin_due(&self) -> Result<(), DirectoryError> {
        let (now, today) = (self.env.clock.now(), self.env.clock.wall());
        for (account, deletion) in crate::accounts::read::deletions(&self.directory.view().await?)? {
            let is_paused = self.paused.lock().get(&account).is_some_and(|until| *until > now);
            if is_paused || deletion.until > today {
                continue;
            }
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
        Ok(self.cells.all_locks(&record.cell, account).await? != AccountLocks::default())
    }
}
