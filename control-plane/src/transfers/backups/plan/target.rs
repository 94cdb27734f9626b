//! Updates the backup target from the directory: claims ownership, marks damaged chains and records purged accounts.

use super::propose;
use crate::{
    context::Context,
    directory::{
        changes::{Change, Tracker},
        format::V12,
        keys, read,
    },
    limits::backups::{PURGE_REPEATED_AFTER, PURGES_WITHOUT_LISTING_MAX},
    transfers::backups::{
        archive::{Archive, BackupError, Note},
        command::BackupCommand,
    },
};
use bulkhead_model::{AccountId, FleetId, Timestamp};
use bulkhead_replica::Reader;
use std::collections::{BTreeMap, BTreeSet};

/// # Errors
/// When the directory cannot be read, or has no fleet id yet.
pub fn fleet(view: &dyn Reader) -> Result<FleetId, BackupError> {
    let fleet = read::fleet(view)?.map(|fleet| fleet.id);
    fleet.ok_or_else(|| BackupError::Unavailable("the fleet id has not been created yet; try again in a moment".into()))
}

/// Makes the archive writable.
///
/// # Errors
/// [`BackupError::ReadOnly`] if the target belongs to another fleet.
pub async fn claim(cx: &Context, archive: &mut Archive) -> Result<(), BackupError> {
    let view = cx.directory.view().await?;
    let (fleet, since) = (fleet(&view)?, read::backups::plan(&view)?.since);
    drop(view);
    let has_backups = || {
        let all = crate::transfers::backups::read::all(&cx.directory.local_view())?;
        Ok(all.iter().any(|(_, record)| record.backup.last.as_ref().is_some_and(|last| last.at >= since)))
    };
    archive.claim(fleet, since, has_backups).await
}

/// Marks a chain as damaged, and has a full backup made. Does nothing in the target of another fleet.
pub async fn end_chain(
    cx: &Context,
    archive: &mut Archive,
    account: AccountId,
    chain: &str,
) -> Result<(), BackupError> {
    let marked = match claim(cx, archive).await {
        Err(BackupError::ReadOnly(_)) => return Ok(()),
        Err(error) => Err(error),
        Ok(()) => archive.note(account, chain, Note::Damaged).await,
    };
    back_up_now(cx, account).await.and(marked)
}

/// Marks the backup of an account as unusable and makes the next one due now, if the account is backed up.
///
/// # Errors
/// When the directory cannot be read or changed.
pub async fn back_up_now(cx: &Context, account: AccountId) -> Result<(), BackupError> {
    let view = cx.directory.view().await?;
    let is_backed_up = crate::transfers::backups::read::backup(&view, account)?
        .is_some_and(|record| !record.is_stopped)
        && read::account(&view, account)?.is_some();
    drop(view);
    if is_backed_up {
        let command = if cx.directory.replica().version() >= V12 {
            BackupCommand::ReplaceBackup { account }
        } else {
            BackupCommand::StartBackups { accounts: vec![account] }
        };
        propose(cx, command).await?;
    }
    Ok(())
}

/// The tombstones that this leader has yet to record in the target.
pub struct Purges {
    tombstones: Tracker,
    pending: BTreeSet<AccountId>,
    /// When to record each purge once more. An unreachable worker may still add a chain, which would hide the first record.
    repeats: BTreeMap<AccountId, Timestamp>,
    target: String,
}

impl Default for Purges {
    fn default() -> Self {
        Self {
            tombstones: Tracker::new(keys::META, keys::TOMBSTONES),
            pending: BTreeSet::new(),
            repeats: BTreeMap::new(),
            target: String::new(),
        }
    }
}

impl Purges {
    /// Copies the tombstones of accounts to their backups, so that a fleet that is rebuilt from the target alone does not revive them.
    pub async fn record(&mut self, cx: &Context) -> Result<(), BackupError> {
        let Some(target) = read::backups::plan(&cx.directory.local_view())?.target else { return Ok(()) };
        if std::mem::replace(&mut self.target, target.to.clone()) != target.to {
            self.tombstones.reset();
        }
        let now = cx.env.clock.wall();
        self.pending.extend(self.repeats.iter().filter(|(_, due)| **due <= now).map(|(account, _)| *account));
        self.repeats.retain(|_, due| *due > now);
        self.tombstones.update(&cx.directory, |change| {
            // The other tombstones are those of buckets and keys.
            if let Change::Row { key, value: Some(_) } = change
                && !key.contains(&b'/')
            {
                let account = read::text_id("a tombstone", key)?;
                self.pending.insert(account);
                self.repeats.insert(account, now.plus(PURGE_REPEATED_AFTER));
            }
            Ok(())
        })?;
        let mut archive = Archive::open(target, &cx.env).await?;
        match claim(cx, &mut archive).await {
            Err(BackupError::ReadOnly(_)) => return Ok(()),
            claimed => claimed?,
        }
        if self.pending.len() > PURGES_WITHOUT_LISTING_MAX {
            self.pending = &self.pending & &archive.accounts().await?.into_iter().collect();
        }
        for account in self.pending.clone() {
            if read::tombstones::purged(&cx.directory.local_view(), account)?.is_some() {
                archive.note_purge(account).await?;
                self.pending.remove(&account);
            }
        }
        Ok(())
    }
}
