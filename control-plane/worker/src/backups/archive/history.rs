//! Records what has happened to an account, in the names of empty files beside its chains.
//!
//! A worker that has lost contact with the control plane can finish a backup after a purge or a failover. An event therefore covers all chains that
//! began before it, including those that have no file yet. The control plane never extends such a chain.

use super::{Archive, BackupError, Chain, Note, Summary, chain, days};
use bulkhead_model::{AccountId, CellId, Epoch, Timestamp};
use bytes::Bytes;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A chain is about to be assigned to a worker. This makes the account visible in the target before the worker's first file does.
    Started,
    Purged(Timestamp),
    /// The account left a cell that may still be running, in a failover or a write-off. The cell served no later epoch than `epoch`.
    Left {
        cell: CellId,
        epoch: Epoch,
        at: Timestamp,
    },
}

impl Event {
    fn file(&self) -> String {
        match self {
            Self::Started => "started".into(),
            Self::Purged(at) => format!("purged.{}", at.0),
            Self::Left { cell, epoch, at } => format!("left.{cell}.{}.{}", epoch.0, at.0),
        }
    }

    fn parse(file: &str) -> Option<Self> {
        Some(match file.split('.').collect::<Vec<_>>()[..] {
            ["started"] => Self::Started,
            ["purged", at] => Self::Purged(Timestamp(at.parse().ok()?)),
            ["left", cell, epoch, at] => Self::Left {
                cell: cell.parse().ok()?,
                epoch: Epoch(epoch.parse().ok()?),
                at: Timestamp(at.parse().ok()?),
            },
            _ => return None,
        })
    }
}

pub(super) struct History(pub Vec<Event>);

impl History {
    /// The time of the last purge.
    pub fn purged(&self) -> Option<Timestamp> {
        self.0.iter().filter_map(|event| if let Event::Purged(at) = event { Some(*at) } else { None }).max()
    }

    pub fn is_purged(&self, chain: &Chain) -> bool {
        chain.has(Note::Purged) || self.purged() >= chain::began(&chain.name)
    }

    /// When the account left the cell that an index backs up. The index lacks the writes that other cells have accepted since.
    pub fn left(&self, chain: &Chain, index: &Summary) -> Option<Timestamp> {
        let times = self.0.iter().filter_map(|event| {
            let Event::Left { cell, epoch, at } = event else { return None };
            (*cell == index.cell && index.epoch <= *epoch && chain::began(&chain.name)? <= *at).then_some(*at)
        });
        times.min()
    }
}

impl Archive {
    pub(super) async fn history(&self, account: AccountId) -> Result<History, BackupError> {
        let files = self.store.list(&format!("{account}/history/")).await?;
        Ok(History(files.iter().filter_map(|file| Event::parse(file)).collect()))
    }

    /// Adds the events that the target lacks. Only [`Event::Started`] adds an account that has no files there.
    ///
    /// # Errors
    /// When the target fails, or belongs to another fleet.
    pub async fn record(&self, account: AccountId, events: &[Event]) -> Result<(), BackupError> {
        let names = self.store.list(&format!("{account}/")).await?;
        if names.is_empty() && !events.contains(&Event::Started) {
            return Ok(());
        }
        let newest = names.iter().filter_map(|name| chain::began(name)).max();
        let now = self.env.clock.wall();
        // A longer lock than the newest chain's would delay the removal of the account's backups.
        let until = newest.unwrap_or(now).plus(days(self.target.full_days + self.target.keep_days));
        let known = self.history(account).await?;
        let until = (until > now).then_some(until);
        for event in events.iter().filter(|event| !known.0.contains(event)) {
            // A purge covers every chain that exists when it is first recorded, even one that a faster clock has named.
            let later = newest.filter(|newest| matches!(event, Event::Purged(at) if at < newest)).map(Event::Purged);
            for event in later.iter().filter(|later| !known.0.contains(later)).chain([event]) {
                self.write(&format!("{account}/history/{}", event.file()), Bytes::new(), until).await?;
            }
        }
        Ok(())
    }
}
