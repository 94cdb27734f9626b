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

impl Archive {
    /// Lists every moment to which an account can be restored. `events` are those that the target may not have yet.
    ///
    /// # Errors
    /// When the target fails.
    pub async fn survey(&self, account_id: AccountId, events: Vec<Event>) -> Result<Survey, BackupError> {
        let mut history = self.history(account_id).await?;
        history.0.extend(events);
        let (points, damaged, purged, mut hiding) = (Vec::new(), Vec::new(), history.purged().is_some(), None);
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

    /// The newest complete backup and its last index. Fails if a newer chain is damaged.
    pub async fn last_backup(&self, account: AccountId) -> Result<Option<(BackupPoint, Summary)>, BackupError> {
        for (name, _) in self.chains(account).await?.into_iter().rev() {
            let mut chain = Chain::load(self, account, name).await?;
            if let Some(damage) = chain.damage {
                return Err(damage);
            }
            if let Some(point) = chain.points().pop() {
                let (summary, _) = chain.summaries.swap_remove(point.index as usize);
                return Ok(Some((point, summary)));
            }
        }
        Ok(None)
    }

    /// Like [`Self::last_backup`], but skips the backups that are damaged.
    pub async fn last_readable(&self, account: AccountId) -> Result<Option<(BackupPoint, Summary)>, BackupError> {
        for (name, _) in self.chains(account).await?.into_iter().rev() {
            let mut chain = Chain::load(self, account, name).await?;
            if let Some(point) = chain.points().pop() {
                let (summary, _) = chain.summaries.swap_remove(point.index as usize);
                return Ok(Some((point, summary)));
            }
        }
        Ok(None)
    }

    /// The buckets in the newest backup that can be read.
    pub async fn bucket_names(&self, account: AccountId) -> Result<Vec<String>, BackupError> {
        for (name, _) in self.chains(account).await?.into_iter().rev() {
            let chain = Chain::load(self, account, name).await?;
            if let Some(point) = chain.summaries.into_iter().rev().find_map(|(summary, _)| summary.point) {
                return Ok(point.proof.buckets.into_keys().collect());
            }
        }
        Ok(Vec::new())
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
