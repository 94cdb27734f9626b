//! Imports an account's restrictions from the backup target after the account or the directory has lost changes.
//!
//! A failover or a recovery tries that first, but does not wait for a target that may be lost as well.

use crate::{
    accounts::plan::restrictions,
    context::{Context, controller::Controller},
    directory::{
        changes::{Change, Tracker},
        format, keys, read,
        record::gone::StoredRestrictions,
        rules::cell::is_routed,
    },
    limits::RECONCILE_INTERVAL,
    transfers::backups::{
        self,
        archive::{Archive, BackupError},
    },
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::StoreError;
use bulkhead_service::jobs::Job;
use futures::FutureExt as _;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

pub struct ImportRestrictions {
    cx: Context,
    records: Tracker,
    /// The time of each account's latest loss.
    losses: BTreeMap<AccountId, Timestamp>,
    pending: VecDeque<AccountId>,
    /// Whether all accounts in the target were queued during the current hold.
    has_listed: bool,
}

impl ImportRestrictions {
    pub fn new(cx: Context) -> Self {
        let records = Tracker::new(keys::META, keys::ACCOUNT_RESTRICTIONS);
        Self { cx, records, losses: BTreeMap::new(), pending: VecDeque::new(), has_listed: false }
    }

    fn find_new_losses(&mut self) -> Result<(), StoreError> {
        let view = self.cx.directory.local_view();
        self.records.update(&self.cx.directory, |change| {
            let Change::Row { key, value: Some(value) } = change else { return Ok(()) };
            let account = read::text_id("restrictions", key)?;
            let StoredRestrictions(restrictions) = format::decode(value)?;

            let losses = restrictions.entries().filter(|(subject, _)| subject.is_loss());
            if let Some(latest) = losses.map(|(_, entry)| entry.imposed).max()
                && self.losses.insert(account, latest) != Some(latest)
                && !self.pending.contains(&account)
            {
                // Every backup imports the restrictions itself.
                let last_backup = backups::read::backup(&view, account)?.and_then(|record| record.backup.last);
                if last_backup.is_none_or(|last| last.at <= latest) {
                    self.pending.push_front(account);
                }
            }
            Ok(())
        })
    }
}

impl Job for ImportRestrictions {
    const NAME: &'static str = backups::plan::IMPORT_RESTRICTIONS_JOB;
    type Error = BackupError;

    async fn step(&mut self) -> Result<Duration, BackupError> {
        self.find_new_losses()?;
        let is_on_hold = read::is_on_hold(&self.cx.directory.local_view())?;
        self.has_listed &= is_on_hold;
        if is_on_hold
            && !self.has_listed
            && let Some(archive) = open_target(&self.cx).boxed().await?
        {
            let queued = BTreeSet::from_iter(self.pending.clone());
            self.pending.extend(archive.accounts().await?.into_iter().filter(|account| !queued.contains(account)));
            self.has_listed = true;
        }

        let Some(&account) = self.pending.front() else { return Ok(RECONCILE_INTERVAL) };

        // An account that fails must not hold up the others.
        self.pending.rotate_left(1);
        if let Some(archive) = open_target(&self.cx).boxed().await? {
            let stored = archive.restrictions(account, true).await?;
            restrictions::import(&self.cx.directory, account, None, &stored).await?;
        }
        self.pending.pop_back();
        Ok(Duration::ZERO)
    }
}

impl Controller for ImportRestrictions {
    const RUNS_ON_HOLD: bool = true;
    const IS_WOKEN: bool = false;
}

async fn open_target(cx: &Context) -> Result<Option<Archive>, BackupError> {
    let cells = cx.directory.local_cells()?;
    let serving = cells.iter().find(|(id, cell)| is_routed(&cell.state) && cx.watch.outage(id).is_none());
    let (cell, _) = serving.ok_or_else(|| BackupError::Unavailable("no cell is serving requests".into()))?;

    match backups::plan::target::current(cx, cell).await? {
        Some(target) => Archive::open(target, &cx.env).await.map(Some),
        None => Ok(None),
    }
}
