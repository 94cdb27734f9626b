//! Lists the backups of an account, taking into account the purges and failovers in its [history](super::history).

use super::{BackupError, BackupRepository, Chain, HistoryEvent, IndexFileSummary, chain};
use bulkhead_api::{BackupPoint, StoredBackups};
use bulkhead_model::{AccountId, Epoch, Timestamp};

pub struct BackupListing {
    pub backups: StoredBackups,
    /// Set if one of a chain's index files (its numbered metadata files) after the newest listed backup is damaged. A
    /// newer backup may then exist, but it cannot be read.
    pub unreadable_backup_error: Option<BackupError>,
    /// The account's epoch in the newest index file.
    pub epoch: Option<Epoch>,
}

pub struct LastBackup {
    /// The newest complete backup that can be read, and the summary of its last index file.
    pub newest_readable: Option<(BackupPoint, IndexFileSummary)>,
    pub unreadable_backup: Option<UnreadableBackup>,
}

/// A damaged index file, which may belong to a backup that is newer than all readable ones.
pub struct UnreadableBackup {
    /// The earliest possible time of the backup.
    pub earliest_time: Timestamp,
    pub index_file_error: BackupError,
}

impl BackupRepository {
    /// Lists every point in time to which an account can be restored. `events` are history events that the control
    /// plane knows of but may not have written to the target yet.
    ///
    /// # Errors
    /// Fails if the backup target cannot be read.
    pub async fn list_backups(
        &self,
        account_id: AccountId,
        events: Vec<HistoryEvent>,
    ) -> Result<BackupListing, BackupError> {
        let mut history = self.history(account_id).await?;
        history.0.extend(events);
        let points = Vec::new();
        let damaged_files = Vec::new();
        let purged = history.last_purged_at().is_some();
        let mut unreadable_backup_error = None;
        let mut backups = StoredBackups {
            account_id,
            points,
            damaged_files,
            display_name: None,
            purged,
            expires_at: None,
            cell: None,
        };
        let mut epoch = None;

        for (name, _) in self.list_chains(account_id).await? {
            let chain = Chain::load(self, account_id, name).await?;
            let mut points = chain.backup_points();
            for point in &mut points {
                let left_at =
                    history.left_cell_at(&chain, &chain.index_file_summaries[point.last_index_number as usize].0);
                point.at = left_at.map_or(point.at, |left_at| left_at.min(point.at));
            }

            unreadable_backup_error =
                chain.index_file_error.clone().or(unreadable_backup_error.filter(|_| points.is_empty()));
            backups.points.extend(points);
            backups.damaged_files.extend(chain.index_file_error.as_ref().map(ToString::to_string));
            backups.purged = history.is_purged(&chain);

            let name =
                chain.index_file_summaries.last().and_then(|(last_summary, _)| last_summary.account_name.clone());
            backups.display_name = name.or(backups.display_name);
            epoch = chain.index_file_summaries.last().map(|(last_summary, _)| last_summary.epoch).or(epoch);
        }

        Ok(BackupListing { backups, unreadable_backup_error, epoch })
    }

    /// Finds the newest backup that can be read, and reports any damaged index file that may belong to a newer one.
    pub async fn last_backup(&self, account: AccountId) -> Result<LastBackup, BackupError> {
        let mut unreadable_backup = None;
        for (name, started_at) in self.list_chains(account).await?.into_iter().rev() {
            let mut chain = Chain::load(self, account, name).await?;
            let point = chain.backup_points().pop();
            if let Some(index_file_error) = chain.index_file_error {
                let earliest_time = point.as_ref().map_or(started_at, |point| point.at);
                unreadable_backup.get_or_insert(UnreadableBackup { earliest_time, index_file_error });
            }

            if let Some(point) = point {
                let (summary, _) = chain.index_file_summaries.swap_remove(point.last_index_number as usize);
                return Ok(LastBackup { newest_readable: Some((point, summary)), unreadable_backup });
            }
        }

        Ok(LastBackup { newest_readable: None, unreadable_backup })
    }

    /// Returns when the account was purged, unless it has been backed up since. `events` has the same meaning as in
    /// [`BackupRepository::list_backups`].
    pub async fn purged_at(
        &self,
        account: AccountId,
        events: Vec<HistoryEvent>,
    ) -> Result<Option<Timestamp>, BackupError> {
        let mut history = self.history(account).await?;
        history.0.extend(events);
        let Some((name, _)) = self.list_chains(account).await?.pop() else { return Ok(history.last_purged_at()) };

        let chain = Chain::load(self, account, name).await?;
        Ok(history.last_purged_at().max(chain::parse_start_time(&chain.name)).filter(|_| history.is_purged(&chain)))
    }
}
