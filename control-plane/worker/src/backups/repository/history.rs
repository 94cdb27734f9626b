//! Records an account's purges and failovers in the backup target, encoded in the names of files next to its
//! backup chains (full backups with their incremental backups).
//!
//! A worker that has lost contact with the control plane can finish a backup after a purge or a failover. An event
//! therefore applies to all chains that started before it, including those that have no file yet. The control plane
//! never extends such a chain.

use super::{BackupError, BackupRepository, Chain, ChainMarker, IndexFileSummary, chain, claims::ClaimTag, days};
use bulkhead_model::{AccountId, CellId, Epoch, Timestamp};
use bytes::Bytes;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HistoryEvent {
    /// A chain is about to be assigned to a worker. Recording this creates the account's directory in the target before
    /// the worker writes its first file.
    ChainStarted,
    Purged(Timestamp),
    /// The account was taken from a cell that may still be running, by a failover or a write-off. `epoch` is the
    /// highest epoch at which that cell served the account.
    LeftCell {
        cell: CellId,
        epoch: Epoch,
        at: Timestamp,
    },
}

impl HistoryEvent {
    fn file_name(&self) -> String {
        match self {
            Self::ChainStarted => "started".into(),
            Self::Purged(at) => format!("purged.{}", at.0),
            Self::LeftCell { cell, epoch, at } => format!("left.{cell}.{}.{}", epoch.0, at.0),
        }
    }

    fn parse(file: &str) -> Option<Self> {
        let name = file.split_once('@').map_or(file, |(name, _)| name);
        Some(match name.split('.').collect::<Vec<_>>()[..] {
            ["started"] => Self::ChainStarted,
            ["purged", at] => Self::Purged(Timestamp(at.parse().ok()?)),
            ["left", cell, epoch, at] => Self::LeftCell {
                cell: cell.parse().ok()?,
                epoch: Epoch(epoch.parse().ok()?),
                at: Timestamp(at.parse().ok()?),
            },
            _ => return None,
        })
    }
}

pub(super) struct History(pub Vec<HistoryEvent>);

impl History {
    /// The time of the last purge.
    pub fn last_purged_at(&self) -> Option<Timestamp> {
        self.0.iter().filter_map(|event| if let HistoryEvent::Purged(at) = event { Some(*at) } else { None }).max()
    }

    pub fn is_purged(&self, chain: &Chain) -> bool {
        chain.has_marker(ChainMarker::Purged) || self.last_purged_at() >= chain::parse_start_time(&chain.name)
    }

    /// Returns when the account left the cell from which the given index file of `chain` was backed up, if it did. The
    /// file does not include writes that other cells have accepted since then.
    pub fn left_cell_at(&self, chain: &Chain, index_file_summary: &IndexFileSummary) -> Option<Timestamp> {
        let times = self.0.iter().filter_map(|event| {
            let HistoryEvent::LeftCell { cell, epoch, at } = event else { return None };
            (*cell == index_file_summary.cell
                && index_file_summary.epoch <= *epoch
                && chain::parse_start_time(&chain.name)? <= *at)
                .then_some(*at)
        });
        times.min()
    }
}

impl BackupRepository {
    pub(super) async fn history(&self, account: AccountId) -> Result<History, BackupError> {
        let files = self.store.list(&format!("{account}/history/")).await?;
        let mut events = Vec::new();
        for file in files {
            let Some(event) = HistoryEvent::parse(&file) else { continue };
            let path = format!("{account}/history/{file}");
            if event == HistoryEvent::ChainStarted || !self.is_disowned_event(&path).await? {
                events.push(event);
            }
        }
        Ok(History(events))
    }

    async fn is_disowned_event(&self, path: &str) -> Result<bool, BackupError> {
        if self.load_disowned_claims().await?.is_empty() {
            return Ok(false);
        }
        let bytes = self.store.read_range(path, None).await?.unwrap_or_default();
        self.is_disowned(serde_json::from_slice::<ClaimTag>(&bytes).unwrap_or_default().claim).await
    }

    async fn write_event(
        &self,
        account: AccountId,
        event: &HistoryEvent,
        retain_until: Option<Timestamp>,
    ) -> Result<(), BackupError> {
        let mut path = format!("{account}/history/{}", event.file_name());
        let Some(claim) = self.claim.filter(|_| *event != HistoryEvent::ChainStarted) else {
            return self.write(&path, Bytes::new(), retain_until).await;
        };

        // A disowned copy may have recorded the same event, and its file cannot be replaced.
        if self.is_disowned_event(&path).await? {
            path = format!("{path}@{claim}");
        }
        let tag = serde_json::to_vec(&ClaimTag { claim: Some(claim) }).expect("plain data");
        self.write(&path, tag.into(), retain_until).await
    }

    /// Writes the events that the target does not have yet. If the account has no files in the target, does nothing
    /// unless `events` includes [`HistoryEvent::ChainStarted`].
    ///
    /// # Errors
    /// Fails if the target cannot be written or belongs to another fleet.
    pub async fn record_events(&self, account: AccountId, events: &[HistoryEvent]) -> Result<(), BackupError> {
        let names = self.store.list(&format!("{account}/")).await?;
        if names.is_empty() && !events.contains(&HistoryEvent::ChainStarted) {
            return Ok(());
        }

        let newest_chain_start = names.iter().filter_map(|name| chain::parse_start_time(name)).max();
        let now = self.env.clock.expiry_time();
        // Retain the event files only as long as the newest chain. A longer object lock would delay the removal of the
        // account's backups.
        let retained_from = newest_chain_start.map_or(now, |start| self.env.clock.expiry_time_at(start));
        let retain_until = retained_from.plus(days(self.target.full_interval_days + self.target.keep_days));
        let history = self.history(account).await?;
        let retain_until = (retain_until > now).then_some(retain_until);

        for event in events.iter().filter(|event| !history.0.contains(event)) {
            // A purge must apply to every existing chain. If clock skew dates the newest chain after the purge, also
            // record a purge at that chain's start time.
            let later_purge = newest_chain_start
                .filter(|newest_chain_start| matches!(event, HistoryEvent::Purged(at) if at < newest_chain_start))
                .map(HistoryEvent::Purged);
            for event in later_purge.iter().filter(|later_purge| !history.0.contains(later_purge)).chain([event]) {
                self.write_event(account, event, retain_until).await?;
            }
        }

        Ok(())
    }
}
