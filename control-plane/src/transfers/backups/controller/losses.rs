//! Imports an account's restrictions and bucket names from the backup target after the account or the directory has
//! lost changes.
//!
//! A failover or the recovery of a cell tries that first, but does not wait for a target that may be lost as well. The
//! directory stays on hold until the target has been read or replaced.

use crate::{
    context::{Context, controller::Controller},
    directory::{
        changes::{Change, Tracker},
        format, keys, read,
        record::gone::StoredRestrictions,
        rules::cell::is_routed,
    },
    limits::{ADOPTED_BUCKETS, RECONCILE_INTERVAL},
    transfers::backups::{self, command::BackupCommand},
};
use bulkhead_model::{AccountId, Timestamp, restrictions::Subject};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::jobs::Job;
use bulkhead_worker::backups::archive::{Archive, BackupError};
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
    stage: Stage,
    /// Whether all accounts in the target have yet to be queued.
    needs_listing: bool,
    /// The target that was last listed. A new one may have the backups of another fleet's accounts.
    target: Option<String>,
}

/// The progress of the directory's recovery.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Complete,
    Comparing,
    /// All cells that answer have been imported.
    WaitingForCells,
}

impl Stage {
    fn of(view: &dyn Reader) -> Result<Self, StoreError> {
        Ok(match read::hold(view)? {
            Some(_) => Self::WaitingForCells,
            None if read::is_on_hold(view)? => Self::Comparing,
            None => Self::Complete,
        })
    }
}

impl ImportRestrictions {
    pub fn new(cx: Context) -> Self {
        let records = Tracker::new(keys::META, keys::ACCOUNT_RESTRICTIONS);
        Self {
            cx,
            records,
            losses: BTreeMap::new(),
            pending: VecDeque::new(),
            stage: Stage::Complete,
            needs_listing: false,
            target: None,
        }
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

    async fn queue_foreign_accounts(&mut self) -> Result<(), BackupError> {
        let Some(archive) = open_target(&self.cx).await? else { return Ok(()) };
        for account in archive.accounts().await? {
            let view = self.cx.directory.local_view();
            if read::account(&view, account)?.is_none() && read::tombstones::purged(&view, account)?.is_none() {
                self.pending.push_back(account);
            }
        }
        Ok(())
    }

    async fn import_next(&mut self) -> Result<Duration, BackupError> {
        self.find_new_losses()?;
        let stage = Stage::of(&self.cx.directory.local_view())?;
        self.needs_listing |= stage != self.stage && stage != Stage::Complete;
        self.stage = stage;

        let target = read::backups::plan(&self.cx.directory.local_view())?.target.map(|target| target.to);
        if !self.needs_listing && self.pending.is_empty() && target != self.target {
            self.queue_foreign_accounts().boxed().await?;
            self.target = target;
        }
        if self.needs_listing {
            let archive = open_target(&self.cx).boxed().await?;
            if let Some(archive) = &archive {
                let queued = BTreeSet::from_iter(self.pending.clone());
                self.pending.extend(archive.accounts().await?.into_iter().filter(|account| !queued.contains(account)));
            }
            // The recovery may still find a target.
            self.needs_listing = archive.is_none() && stage != Stage::Complete;
        }

        let Some(&account) = self.pending.front() else { return Ok(RECONCILE_INTERVAL) };

        // An account that fails must not hold up the others.
        self.pending.rotate_left(1);
        if let Some(archive) = open_target(&self.cx).boxed().await? {
            let stored = backups::plan::target::import_restrictions(&self.cx, &archive, account).boxed().await?;
            backups::plan::target::keep_newer_backup(&self.cx, &archive, account).boxed().await?;
            if stage != Stage::Comparing && stored.is_imposed(&Subject::Deletion) != Some(true) {
                reserve_names(&self.cx, &archive, account).boxed().await?;
            }
        }
        self.pending.pop_back();
        Ok(Duration::ZERO)
    }
}

impl Job for ImportRestrictions {
    const NAME: &'static str = backups::plan::IMPORT_RESTRICTIONS_JOB;
    type Error = BackupError;

    async fn step(&mut self) -> Result<Duration, BackupError> {
        let result = self.import_next().await;
        let has_read_all = result.is_ok() && self.pending.is_empty();
        self.cx.trust.set_has_read_backups(self.stage == Stage::WaitingForCells && has_read_all);
        result
    }
}

impl Controller for ImportRestrictions {
    const RUNS_ON_HOLD: bool = true;
    const IS_WOKEN: bool = false;
}

/// Reserves the bucket names in the last backup of an account whose cell is lost or does not answer.
async fn reserve_names(cx: &Context, archive: &Archive, account: AccountId) -> Result<(), BackupError> {
    let view = cx.directory.view().await?;
    let unheard = read::hold(&view)?.map(|hold| hold.unheard).unwrap_or_default();
    let is_served = match read::account(&view, account)? {
        Some(record) if !unheard.contains(&record.cell) => {
            read::cell(&view, &record.cell)?.is_some_and(|cell| is_routed(&cell.state))
        }
        Some(_) | None => false,
    };
    if is_served
        || read::tombstones::purged(&view, account)?.is_some()
        || cx.directory.replica().version() < format::V13
    {
        return Ok(());
    }
    drop(view);

    let point = archive.last_backup(account).await?.readable.and_then(|(_, summary)| summary.point);
    let mut names = Vec::new();
    for name in point.into_iter().flat_map(|point| point.proof.buckets.into_keys()) {
        if read::bucket(&cx.directory.local_view(), &name)?.is_none() {
            names.push(name);
        }
    }

    for some in names.chunks(ADOPTED_BUCKETS) {
        backups::plan::propose(cx, BackupCommand::ReserveNames { account, names: some.to_vec() }).await?;
    }
    Ok(())
}

async fn open_target(cx: &Context) -> Result<Option<Archive>, BackupError> {
    let cells = cx.directory.local_cells()?;
    let serving = cells.iter().find(|(id, cell)| is_routed(&cell.state) && cx.watch.outage(id).is_none());
    let target = match serving {
        Some((cell, _)) => backups::plan::target::current(cx, cell).await?,
        None if cells.values().any(|cell| is_routed(&cell.state)) => {
            return Err(BackupError::Unavailable("no cell is serving requests".into()));
        }
        // No cell is left that could know of a later target, and none can be added during a hold.
        None => read::backups::plan(&cx.directory.local_view())?.target,
    };

    match target {
        Some(target) => Archive::open(target, &cx.env).await.map(Some),
        None => Ok(None),
    }
}
