//! Imports an account's restrictions (such as revocations and deletions) and bucket names from the backup target, after
//! a failover or recovery has lost recent changes to the account or the directory.
//!
//! A failover or the recovery of a cell also attempts this import, but continues without it if the backup target does
//! not respond, because the target may have been lost too. A recovered directory stays on hold (deletes nothing and
//! assigns no bucket names) until the backup target has been read or replaced.

use crate::{
    context::{Context, controller::Controller},
    directory::{
        change_tracking::{ChangeTracker, TableChange},
        format, keys, read,
        record::disaster_recovery::StoredRestrictions,
        rules::cell::is_routed,
    },
    limits::{RECONCILE_INTERVAL, RECOVERY_ENTRIES_PER_COMMAND},
    transfers::backups::{self, command::BackupCommand},
};
use bulkhead_model::{AccountId, Timestamp, restrictions::Restriction};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::jobs::Job;
use bulkhead_worker::backups::repository::{BackupError, BackupRepository};
use futures::FutureExt as _;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

pub struct RestrictionImporter {
    cx: Context,
    restrictions_tracker: ChangeTracker,
    /// For each account, the latest time at which a failover or recovery lost some of its changes.
    last_loss_times: BTreeMap<AccountId, Timestamp>,
    pending_accounts: VecDeque<AccountId>,
    recovery_stage: RecoveryStage,
    /// Whether the accounts in the backup target still have to be listed and added to `pending_accounts`.
    needs_account_listing: bool,
    /// The location of the backup target whose accounts were last listed. They are listed again when the target
    /// changes, because the new target may have the backups of another fleet's accounts.
    listed_target_location: Option<String>,
}

/// The progress of the directory's recovery.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RecoveryStage {
    Complete,
    ComparingWithCells,
    /// The directory has imported the contents of all cells that respond, and waits for the others.
    WaitingForCells,
}

impl RecoveryStage {
    fn load(view: &dyn StateReader) -> Result<Self, StoreError> {
        Ok(match read::directory_hold(view)? {
            Some(_) => Self::WaitingForCells,
            None if read::is_on_hold(view)? => Self::ComparingWithCells,
            None => Self::Complete,
        })
    }
}

impl RestrictionImporter {
    pub fn new(cx: Context) -> Self {
        let restrictions_tracker = ChangeTracker::new(keys::META, keys::ACCOUNT_RESTRICTIONS_PREFIX);
        Self {
            cx,
            restrictions_tracker,
            last_loss_times: BTreeMap::new(),
            pending_accounts: VecDeque::new(),
            recovery_stage: RecoveryStage::Complete,
            needs_account_listing: false,
            listed_target_location: None,
        }
    }

    fn queue_accounts_with_lost_changes(&mut self) -> Result<(), StoreError> {
        let view = self.cx.directory.local_view();
        self.restrictions_tracker.visit_changes(&self.cx.directory, |change| {
            let TableChange::Row { key, value: Some(value) } = change else { return Ok(()) };
            let account = read::parse_text_id("restrictions", key)?;
            let StoredRestrictions(restrictions) = format::decode(value)?;

            let losses = restrictions.entries().filter(|(restriction, _)| restriction.is_data_loss());
            if let Some(last_loss_at) = losses.map(|(_, entry)| entry.imposed_at).max()
                && self.last_loss_times.insert(account, last_loss_at) != Some(last_loss_at)
                && !self.pending_accounts.contains(&account)
            {
                // Skip the account if it has been backed up since the loss, because every backup imports the
                // restrictions itself.
                let last_backup = backups::read::backup(&view, account)?.and_then(|record| record.backup.last_backup);
                if last_backup.is_none_or(|last| last.at <= last_loss_at) {
                    self.pending_accounts.push_front(account);
                }
            }

            Ok(())
        })
    }

    async fn queue_accounts_not_in_directory(&mut self) -> Result<(), BackupError> {
        let Some(repository) = open_current_repository(&self.cx).await? else { return Ok(()) };
        for account in repository.list_accounts().await? {
            let view = self.cx.directory.local_view();
            if read::account(&view, account)?.is_none() && read::tombstones::purged_account(&view, account)?.is_none() {
                self.pending_accounts.push_back(account);
            }
        }
        Ok(())
    }

    async fn import_next(&mut self) -> Result<Duration, BackupError> {
        self.queue_accounts_with_lost_changes()?;
        let recovery_stage = RecoveryStage::load(&self.cx.directory.local_view())?;
        self.needs_account_listing |=
            recovery_stage != self.recovery_stage && recovery_stage != RecoveryStage::Complete;
        self.recovery_stage = recovery_stage;

        let target_location =
            read::backups::backup_config(&self.cx.directory.local_view())?.target.map(|target| target.location);
        if !self.needs_account_listing
            && self.pending_accounts.is_empty()
            && target_location != self.listed_target_location
        {
            self.queue_accounts_not_in_directory().boxed().await?;
            self.listed_target_location = target_location;
        }

        if self.needs_account_listing {
            let repository = open_current_repository(&self.cx).boxed().await?;
            if let Some(repository) = &repository {
                let queued = BTreeSet::from_iter(self.pending_accounts.clone());
                self.pending_accounts
                    .extend(repository.list_accounts().await?.into_iter().filter(|account| !queued.contains(account)));
            }
            // If no backup target is known yet, list the accounts again later, because the recovery may still learn of
            // a target from a cell.
            self.needs_account_listing = repository.is_none() && recovery_stage != RecoveryStage::Complete;
        }

        let Some(&account) = self.pending_accounts.front() else { return Ok(RECONCILE_INTERVAL) };

        // Move the account to the back of the queue first, so that a failure does not block the other accounts.
        self.pending_accounts.rotate_left(1);
        if let Some(repository) = open_current_repository(&self.cx).boxed().await? {
            let stored_restrictions =
                backups::plan::target::import_restrictions(&self.cx, &repository, account).boxed().await?;
            backups::plan::target::retain_backup_if_ahead_of_account(&self.cx, &repository, account).boxed().await?;
            if recovery_stage != RecoveryStage::ComparingWithCells
                && stored_restrictions.is_imposed(&Restriction::AccountDeletion) != Some(true)
            {
                reserve_bucket_names(&self.cx, &repository, account).boxed().await?;
            }
        }

        self.pending_accounts.pop_back();
        Ok(Duration::ZERO)
    }
}

impl Job for RestrictionImporter {
    const NAME: &'static str = backups::plan::IMPORT_RESTRICTIONS_JOB_NAME;
    type Error = BackupError;

    async fn step(&mut self) -> Result<Duration, BackupError> {
        let result = self.import_next().await;
        let has_read_all = result.is_ok() && self.pending_accounts.is_empty();
        self.cx
            .directory_verification
            .set_has_imported_from_backups(self.recovery_stage == RecoveryStage::WaitingForCells && has_read_all);
        result
    }
}

impl Controller for RestrictionImporter {
    const RUNS_ON_HOLD: bool = true;
    const WAKES_ON_CHANGE: bool = false;
}

/// Reserves the bucket names in the last backup of an account whose cell is lost or does not respond.
async fn reserve_bucket_names(
    cx: &Context,
    repository: &BackupRepository,
    account: AccountId,
) -> Result<(), BackupError> {
    let view = cx.directory.linearizable_view().await?;
    let unresponsive_cells = read::directory_hold(&view)?.map(|hold| hold.awaited_cells).unwrap_or_default();
    let is_served = match read::account(&view, account)? {
        Some(record) if !unresponsive_cells.contains(&record.cell) => {
            read::cell(&view, &record.cell)?.is_some_and(|cell| is_routed(&cell.state))
        }
        Some(_) | None => false,
    };

    if is_served || read::tombstones::purged_account(&view, account)?.is_some() {
        return Ok(());
    }

    drop(view);

    let backup_point =
        repository.last_backup(account).await?.newest_readable.and_then(|(_, summary)| summary.backup_point);
    let mut names = Vec::new();
    for name in backup_point.into_iter().flat_map(|backup_point| backup_point.digests.buckets.into_keys()) {
        if read::bucket(&cx.directory.local_view(), &name)?.is_none() {
            names.push(name);
        }
    }

    for batch in names.chunks(RECOVERY_ENTRIES_PER_COMMAND) {
        cx.propose(BackupCommand::ReserveBucketNames { account, names: batch.to_vec() }).await?;
    }
    Ok(())
}

async fn open_current_repository(cx: &Context) -> Result<Option<BackupRepository>, BackupError> {
    let cells = cx.directory.local_cells()?;
    let serving_cell = cells.iter().find(|(id, cell)| is_routed(&cell.state) && cx.cell_monitor.outage(id).is_none());
    let target = match serving_cell {
        Some((cell, _)) => backups::plan::target::current_target(cx, cell).await?,
        None if cells.values().any(|cell| is_routed(&cell.state)) => {
            return Err(BackupError::Unavailable("waiting for the accounts to be served".into()));
        }
        // Use the backup target that the directory records. No cell remains that could know of a newer one, and no cell
        // can be added during a hold.
        None => read::backups::backup_config(&cx.directory.local_view())?.target,
    };

    match target {
        Some(target) => BackupRepository::open(target, &cx.env).await.map(Some),
        None => Ok(None),
    }
}
