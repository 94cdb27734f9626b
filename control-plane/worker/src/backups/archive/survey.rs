//! Lists the backups of an account, and applies its [history](super::history) to them.

use super::{Archive, BackupError, Chain, Event, Summary, chain};
use bulkhead_api::{BackupPoint, StoredBackups};
use bulkhead_model::{AccountId, Epoch, Timestamp};

pub struct Survey {
    pub stored: StoredBackups,
    /// The damage, if any, that may hide a backup newer than all that are listed.
    pub hiding: Option<BackupError>,
    /// The account's epoch in the newest index.
    pub epoch: Option<Epoch>,
}

pub struct LastBackup {
    /// The newest complete backup that can be read, and its last index.
    pub readable: Option<(BackupPoint, Summary)>,
    pub hidden: Option<HiddenBackup>,
}

/// A damaged index, which may belong to a backup that is newer than all readable ones.
pub struct HiddenBackup {
    /// The earliest time that the backup can have.
    pub since: Timestamp,
    pub damage: BackupError,
}

impl Archive {
    /// Lists every moment to which an account can be restored. `events` are those that the target may not have yet.
    ///
    /// # Errors
    /// When the target fails.
    pub async fn survey(&self, account_id: AccountId, events: Vec<Event>) -> Result<Survey, BackupError> {
        let mut history = self.history(account_id).await?;
        history.0.extend(events);
        let points = Vec::new();
        let damaged = Vec::new();
        let purged = history.purged().is_some();
        let mut hiding = None;
        let mut stored = StoredBackups { account_id, points, damaged, display_name: None, purged, cell: None };
        let mut epoch = None;
        for (name, _) in self.chains(account_id).await? {
            let chain = Chain::load(self, account_id, name).await?;
            let mut points = chain.points();
            for point in &mut points {
                let left = history.left(&chain, &chain.summaries[point.index as usize].0);
                point.at = left.map_or(point.at, |left| left.min(point.at));
            }
            hiding = chain.damage.clone().or(hiding.filter(|_| points.is_empty()));
            stored.points.extend(points);
            stored.damaged.extend(chain.damage.as_ref().map(ToString::to_string));
            stored.purged = history.is_purged(&chain);
            let name = chain.summaries.last().and_then(|(last, _)| last.name.clone());
            stored.display_name = name.or(stored.display_name);
            epoch = chain.summaries.last().map(|(last, _)| last.epoch).or(epoch);
        }
        Ok(Survey { stored, hiding, epoch })
    }

    /// Finds the newest backup that can be read, and any damage that may hide a newer one.
    pub async fn last_backup(&self, account: AccountId) -> Result<LastBackup, BackupError> {
        let mut hidden = None;
        for (name, began) in self.chains(account).await?.into_iter().rev() {
            let mut chain = Chain::load(self, account, name).await?;
            let point = chain.points().pop();
            if let Some(damage) = chain.damage {
                let since = point.as_ref().map_or(began, |point| point.at);
                hidden.get_or_insert(HiddenBackup { since, damage });
            }

            if let Some(point) = point {
                let (summary, _) = chain.summaries.swap_remove(point.index as usize);
                return Ok(LastBackup { readable: Some((point, summary)), hidden });
            }
        }
        Ok(LastBackup { readable: None, hidden })
    }

    /// When the account was purged, unless it has been backed up since. `events` are as for [`Archive::survey`].
    pub async fn purged_at(&self, account: AccountId, events: Vec<Event>) -> Result<Option<Timestamp>, BackupError> {
        let mut history = self.history(account).await?;
        history.0.extend(events);
        let Some((name, _)) = self.chains(account).await?.pop() else { return Ok(history.purged()) };

        let chain = Chain::load(self, account, name).await?;
        Ok(history.purged().max(chain::began(&chain.name)).filter(|_| history.is_purged(&chain)))
    }
}
