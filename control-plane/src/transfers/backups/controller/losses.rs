//! Imports an account's restrictions from the backup target after the account has lost changes.
//!
//! A failover or a recovery tries that first, but does not wait for a target that may be lost as well.

use crate::{
    accounts::plan::restrictions,
    context::{Context, controller::Controller},
    directory::{
        changes::{Change, Tracker},
        format, keys, read,
        record::gone::StoredRestrictions,
    },
    limits::RECONCILE_INTERVAL,
    recovery::plan::notes,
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
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

pub struct ImportRestrictions {
    cx: Context,
    records: Tracker,
    /// The time of each account's latest loss.
    losses: BTreeMap<AccountId, Timestamp>,
    pending: VecDeque<AccountId>,
}

impl ImportRestrictions {
    pub fn new(cx: Context) -> Self {
        let records = Tracker::new(keys::META, keys::ACCOUNT_RESTRICTIONS);
        Self { cx, records, losses: BTreeMap::new(), pending: VecDeque::new() }
    }

    fn find_new_losses(&mut self) -> Result<(), StoreError> {
        self.records.update(&self.cx.directory, |change| {
            let Change::Row { key, value: Some(value) } = change else { return Ok(()) };
            let account = read::text_id("restrictions", key)?;
            let StoredRestrictions(restrictions) = format::decode(value)?;

            let losses = restrictions.entries().filter(|(subject, _)| subject.is_loss());
            if let Some(latest) = losses.map(|(_, entry)| entry.imposed).max()
                && self.losses.insert(account, latest) != Some(latest)
                && !self.pending.contains(&account)
            {
                self.pending.push_back(account);
            }
            Ok(())
        })
    }
}

impl Job for ImportRestrictions {
    const NAME: &'static str = "restrictions in backups";
    type Error = BackupError;

    async fn step(&mut self) -> Result<Duration, BackupError> {
        self.find_new_losses()?;
        let Some(&account) = self.pending.front() else { return Ok(RECONCILE_INTERVAL) };

        // An account that fails must not hold up the others.
        self.pending.rotate_left(1);
        import(&self.cx, account, self.losses[&account]).boxed().await?;
        self.pending.pop_back();
        Ok(Duration::ZERO)
    }
}

impl Controller for ImportRestrictions {
    const RUNS_ON_HOLD: bool = true;
    const IS_WOKEN: bool = false;
}

async fn import(cx: &Context, account: AccountId, lost_at: Timestamp) -> Result<(), BackupError> {
    let view = cx.directory.view().await?;
    let last_backup = backups::read::backup(&view, account)?.and_then(|record| record.backup.last);
    let record = read::account(&view, account)?;
    drop(view);

    // Every backup and restore imports the restrictions itself.
    if last_backup.is_none_or(|last| last.at <= lost_at)
        && let Some(record) = record
        && let Some(target) = notes::backup_target(cx, &record.cell).await?
    {
        let stored = Archive::open(target, &cx.env).await?.restrictions(account, true).await?;
        restrictions::import(&cx.directory, account, None, &stored).await?;
    }
    Ok(())
}
