//! Copies each account's purges, failovers and write-offs from the directory to the backup target, so that this history
//! is available if the fleet has to be rebuilt from the backups alone.

use super::claims::{self, Purpose};
use crate::{
    context::Context,
    directory::{
        Directory,
        change_tracking::{ChangeTracker, TableChange},
        keys, read,
    },
    limits::backups::INDIVIDUAL_HISTORY_LOOKUPS_MAX,
};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_worker::backups::repository::{BackupError, BackupRepository, HistoryEvent};
use std::collections::BTreeSet;

/// Returns the purge, the failovers and the write-off of an account, as far as the directory records them.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn history_events(view: &dyn StateReader, account: AccountId) -> Result<Vec<HistoryEvent>, StoreError> {
    let mut events = Vec::new();
    events.extend(read::tombstones::purged_at(view, account)?.map(HistoryEvent::Purged));
    for (cell, failover) in read::moves::failovers(view, account)? {
        events.push(HistoryEvent::LeftCell { cell, epoch: failover.epoch, at: failover.failed_over_at });
    }

    if let Some(write_off) = read::written_off_account(view, account)? {
        events.extend(
            read::tombstones::was_deleted_before_write_off(view, account)?
                .then_some(HistoryEvent::Purged(write_off.written_off_at)),
        );

        events.push(HistoryEvent::LeftCell {
            cell: write_off.cell,
            epoch: Epoch(u64::MAX),
            at: write_off.written_off_at,
        });
    }

    Ok(events)
}

/// Extracts the account id from the key of a directory row. Returns `None` if the row is about a bucket or an access
/// key instead of a whole account.
type AccountFromKey = fn(&[u8]) -> Option<Result<AccountId, StoreError>>;

pub struct HistoryRecorder {
    trackers: [(ChangeTracker, AccountFromKey); 3],
    /// The accounts whose history events this leader has yet to write to the backup target.
    pending_accounts: BTreeSet<AccountId>,
    target_location: String,
}

impl Default for HistoryRecorder {
    fn default() -> Self {
        let tombstone_account: AccountFromKey =
            |key| (!key.contains(&b'/')).then(|| read::parse_text_id("a tombstone", key));
        let failover_account: AccountFromKey =
            |key| Some(read::parse_text_id("a failover", key.split(|byte| *byte == b'/').next()?));
        let write_off_account: AccountFromKey =
            |key| (key.len() == size_of::<u64>()).then(|| read::decode_account_id(key));

        let trackers = [
            (ChangeTracker::new(keys::META, keys::TOMBSTONE_PREFIX), tombstone_account),
            (ChangeTracker::new(keys::META, keys::FAILOVER_PREFIX), failover_account),
            (ChangeTracker::new(keys::WRITTEN_OFF, ""), write_off_account),
        ];

        Self { trackers, pending_accounts: BTreeSet::new(), target_location: String::new() }
    }
}

impl HistoryRecorder {
    /// Adds the accounts that have new history events to `pending_accounts`, and returns whether any were added.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn queue_changed_accounts(&mut self, directory: &Directory) -> Result<bool, StoreError> {
        let pending_before = self.pending_accounts.len();
        for (tracker, account_from_key) in &mut self.trackers {
            tracker.visit_changes(directory, |change| {
                if let TableChange::Row { key, value: Some(_) } = change {
                    self.pending_accounts.extend(account_from_key(key).transpose()?);
                }
                Ok(())
            })?;
        }

        Ok(self.pending_accounts.len() > pending_before)
    }

    /// Writes the events of all pending accounts to the backup target.
    ///
    /// # Errors
    /// Fails if the directory or the backup target cannot be accessed. An account whose events cannot be written stays
    /// pending, and does not delay the others.
    pub async fn write_pending(&mut self, cx: &Context) -> Result<(), BackupError> {
        let Some(target) = read::backups::backup_config(&cx.directory.local_view())?.target else { return Ok(()) };
        if std::mem::replace(&mut self.target_location, target.location.clone()) != target.location {
            self.trackers.iter_mut().for_each(|(tracker, _)| tracker.reset());
        }

        self.queue_changed_accounts(&cx.directory)?;
        let mut repository = BackupRepository::open(target, &cx.env).await?;
        let purpose = if self.pending_accounts.is_empty() { Purpose::Check } else { Purpose::Write };
        match Box::pin(claims::claim(cx, &mut repository, purpose)).await {
            Err(BackupError::NotOwner(_)) => return Ok(()),
            result => result?,
        }

        if self.pending_accounts.len() > INDIVIDUAL_HISTORY_LOOKUPS_MAX {
            self.pending_accounts = &self.pending_accounts & &repository.list_accounts().await?.into_iter().collect();
        }

        let mut result = Ok(());
        for account in self.pending_accounts.clone() {
            let events = history_events(&cx.directory.local_view(), account)?;
            let account_result = repository.record_events(account, &events).await;
            if account_result.is_ok() {
                self.pending_accounts.remove(&account);
            }
            result = result.and(account_result);
        }

        result
    }
}
