//! Copies purges, failovers and write-offs from the directory to the backup target, for a fleet that is rebuilt from the target alone.

use super::target;
use crate::{
    context::Context,
    directory::{
        Directory,
        changes::{Change, Tracker},
        keys, read,
    },
    limits::backups::HISTORIES_WITHOUT_LISTING_MAX,
};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_worker::backups::archive::{Archive, BackupError, Event};
use std::collections::BTreeSet;

/// The events of an account that the directory has.
///
/// # Errors
/// When the directory cannot be read.
pub fn events(view: &dyn Reader, account: AccountId) -> Result<Vec<Event>, StoreError> {
    let mut events = Vec::new();
    events.extend(read::tombstones::purged_at(view, account)?.map(Event::Purged));
    for (cell, failover) in read::moves::failovers(view, account)? {
        events.push(Event::Left { cell, epoch: failover.epoch, at: failover.at });
    }
    if let Some(lost) = read::written_off(view, account)? {
        events.extend(read::tombstones::was_deleted_when_lost(view, account)?.then_some(Event::Purged(lost.at)));
        events.push(Event::Left { cell: lost.cell, epoch: Epoch(u64::MAX), at: lost.at });
    }
    Ok(events)
}

/// Finds the account in the key of a row. Returns `None` for the rows of buckets and access keys.
type AccountOf = fn(&[u8]) -> Option<Result<AccountId, StoreError>>;

pub struct Recorder {
    tables: [(Tracker, AccountOf); 3],
    /// The accounts whose events this leader has yet to record.
    pending: BTreeSet<AccountId>,
    target: String,
}

impl Default for Recorder {
    fn default() -> Self {
        let purged: AccountOf = |key| (!key.contains(&b'/')).then(|| read::text_id("a tombstone", key));
        let failed_over: AccountOf = |key| Some(read::text_id("a failover", key.split(|byte| *byte == b'/').next()?));
        let written_off: AccountOf = |key| (key.len() == size_of::<u64>()).then(|| read::account_key(key));
        let tables = [
            (Tracker::new(keys::META, keys::TOMBSTONES), purged),
            (Tracker::new(keys::META, keys::FAILOVERS), failed_over),
            (Tracker::new(keys::WRITTEN_OFF, ""), written_off),
        ];
        Self { tables, pending: BTreeSet::new(), target: String::new() }
    }
}

impl Recorder {
    /// Reads the directory's changes, and returns whether more accounts are pending now.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn update(&mut self, directory: &Directory) -> Result<bool, StoreError> {
        let before = self.pending.len();
        for (table, account_of) in &mut self.tables {
            table.update(directory, |change| {
                if let Change::Row { key, value: Some(_) } = change {
                    self.pending.extend(account_of(key).transpose()?);
                }
                Ok(())
            })?;
        }
        Ok(self.pending.len() > before)
    }

    /// # Errors
    /// When the directory or the target fails. An account that fails stays pending, and does not hold up the others.
    pub async fn record(&mut self, cx: &Context) -> Result<(), BackupError> {
        let Some(target) = read::backups::plan(&cx.directory.local_view())?.target else { return Ok(()) };
        if std::mem::replace(&mut self.target, target.to.clone()) != target.to {
            self.tables.iter_mut().for_each(|(table, _)| table.reset());
        }
        self.update(&cx.directory)?;
        let mut archive = Archive::open(target, &cx.env).await?;
        match target::claim(cx, &mut archive).await {
            Err(BackupError::ReadOnly(_)) => return Ok(()),
            claimed => claimed?,
        }
        if self.pending.len() > HISTORIES_WITHOUT_LISTING_MAX {
            self.pending = &self.pending & &archive.accounts().await?.into_iter().collect();
        }
        let mut result = Ok(());
        for account in self.pending.clone() {
            let events = events(&cx.directory.local_view(), account)?;
            let recorded = save_restrictions(cx, &archive, account).await.and(archive.record(account, &events).await);
            if recorded.is_ok() {
                self.pending.remove(&account);
            }
            result = result.and(recorded);
        }
        result
    }
}

/// No cell has the restrictions of a written-off or purged account, and no further backup will save them.
async fn save_restrictions(cx: &Context, archive: &Archive, account: AccountId) -> Result<(), BackupError> {
    let view = cx.directory.local_view();
    let known = read::restrictions(&view, Some(account))?;
    let is_lost = read::written_off(&view, account)?.is_some() && read::account(&view, account)?.is_none();
    let is_purged = read::tombstones::purged_at(&view, account)?.is_some();
    drop(view);

    if (is_lost || is_purged)
        && let Some((chain, _)) = archive.chains(account).await?.pop()
    {
        let all = archive.restrictions(account, false).await?.merge(&known);
        archive.save_restrictions(account, &chain, &all).await?;
    }
    Ok(())
}
