//! Finishes creations and deletions of accounts and keys that were interrupted, and brings changed accounts to their cells.
//!
//! An interrupted creation is undone: its secret was only in the memory of a process that has ended, so nobody has it.

use crate::{
    cell_client::{CellError, Cells},
    context::leader::LeaderSchedule,
    directory::{
        Directory, DirectoryError,
        command::Command,
        keys::Unsettled,
        read,
        record::{Account, KeyState},
    },
    limits::{CREATION_GRACE, RECONCILE_BATCH},
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId, Timestamp,
    api::{
        cell::{AccountDocument, AccountVersion, NewKey},
        control_plane::AccountState,
    },
    tombstone::{Deleted, Tombstone},
};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::Env;
use std::collections::BTreeSet;

/// Runs passes until the process stops.
pub async fn run(mut schedule: LeaderSchedule, directory: Directory, cells: Cells, env: Env) {
    while schedule.next().await.is_some() {
        if let Some(Err(error)) = schedule.led(pass(&directory, &cells, env.clock.wall())).await {
            tracing::warn!(%error, "unsettled accounts could not be read");
        }
    }
}

/// Works on every unsettled account and key once. Failures are left for the next pass. If a cell does not answer, its other items are skipped: waiting for
/// it again would delay those of other cells.
///
/// # Errors
/// When the directory cannot be read.
pub async fn pass(directory: &Directory, cells: &Cells, now: Timestamp) -> Result<(), DirectoryError> {
    let (mut after, mut silent) = (Vec::new(), BTreeSet::new());
    loop {
        let batch = read::unsettled(&directory.view().await?, &after, RECONCILE_BATCH)?;
        let Some(last) = batch.last() else { return Ok(()) };
        after = last.encode();
        for thing in batch {
            if !silent.is_empty() && home(&directory.local_view(), &thing)?.is_some_and(|cell| silent.contains(&cell)) {
                continue;
            }
            let settled = match &thing {
                Unsettled::Account(account) => settle_account(directory, cells, *account, now).await,
                Unsettled::Key(key) => settle_key(directory, cells, key, now).await,
                Unsettled::Limits(account) | Unsettled::Settings(account) => {
                    deliver(directory, cells, *account, None).await
                }
                Unsettled::Bucket(_) => Ok(()),
            };
            if let Err(error) = settled {
                tracing::warn!(?thing, %error, "could not be settled, will be retried");
                silent.extend(error.silent_cell().cloned());
            }
        }
    }
}

/// The cell that the item belongs to.
fn home(view: &dyn Reader, thing: &Unsettled) -> Result<Option<CellId>, DirectoryError> {
    let account = match thing {
        Unsettled::Account(account) | Unsettled::Limits(account) | Unsettled::Settings(account) => Some(*account),
        Unsettled::Key(key) => read::key(view, key)?.map(|key| key.account),
        Unsettled::Bucket(_) => None,
    };
    let account = account.map(|account| read::account(view, account)).transpose()?.flatten();
    Ok(account.map(|account| account.cell))
}

async fn settle_account(
    directory: &Directory,
    cells: &Cells,
    account: AccountId,
    now: Timestamp,
) -> Result<(), CellError> {
    let record = read::account(&directory.view().await?, account).map_err(DirectoryError::from)?;
    let Some(record) = record else { return Ok(()) };
    match record.state {
        // The purge reconciler handles accounts that are being purged.
        AccountState::Active | AccountState::Suspended | AccountState::Purging | AccountState::Deleted => Ok(()),
        AccountState::Creating if now < record.since.plus(CREATION_GRACE) => Ok(()),
        AccountState::Creating => {
            tracing::info!(%account, "undoing an unfinished account creation");
            directory.propose(Command::BeginDeleteAccount { account }).await?;
            deliver(directory, cells, account, None).await
        }
        AccountState::Deleting => deliver(directory, cells, account, None).await,
    }
}

async fn settle_key(directory: &Directory, cells: &Cells, key: &AccessKeyId, now: Timestamp) -> Result<(), CellError> {
    let record = read::key(&directory.view().await?, key).map_err(DirectoryError::from)?;
    let Some(record) = record else { return Ok(()) };
    match record.state {
        KeyState::Active => Ok(()),
        KeyState::Creating if now < record.created.plus(CREATION_GRACE) => Ok(()),
        KeyState::Creating => {
            directory.propose(Command::BeginDeleteKey { account: record.account, key: key.clone() }).await?;
            deliver(directory, cells, record.account, None).await
        }
        KeyState::Deleting => deliver(directory, cells, record.account, None).await,
    }
}

/// Brings an account to its cell as the directory has it now, or deletes it there, and records what the cell has confirmed.
///
/// # Errors
/// When the cell or the directory does not confirm. The next pass tries again, without `new_key`.
pub async fn deliver(
    directory: &Directory,
    cells: &Cells,
    account: AccountId,
    new_key: Option<NewKey>,
) -> Result<(), CellError> {
    let view = directory.view().await?;
    let record = read::account(&view, account).map_err(DirectoryError::from)?;
    let Some(record) = record else { return Ok(()) };
    let document = document(&view, &record, new_key).map_err(DirectoryError::from)?;
    let mut confirmations = confirmations(&view, account, &document).map_err(DirectoryError::from)?;
    drop(view);
    let tombstone = |what| Tombstone { account, what, epoch: record.epoch };
    if record.state == AccountState::Deleting {
        cells.delete_account(&record.cell, account).await?;
        directory.add_tombstones(vec![tombstone(Deleted::Account)]).await?;
        confirmations = vec![Command::ForgetAccount { account }];
    } else {
        cells.put_account(&record.cell, account, &document).await?;
        directory
            .add_tombstones(document.deleted_keys.iter().cloned().map(Deleted::Key).map(tombstone).collect())
            .await?;
    }
    for command in confirmations {
        directory.propose(command).await?;
    }
    tracing::info!(%account, cell = %record.cell, state = ?record.state, version = ?document.version, "the cell has confirmed a change of the account");
    Ok(())
}

fn document(view: &dyn Reader, record: &Account, new_key: Option<NewKey>) -> Result<AccountDocument, StoreError> {
    let (mut disabled_keys, mut deleted_keys) = (Vec::new(), Vec::new());
    for id in &record.keys {
        let Some(key) = read::key(view, id)? else { continue };
        // While an account is purged, all its keys are disabled. The key that the purge itself uses is not in this list.
        if key.disabled || record.state == AccountState::Purging {
            disabled_keys.push(id.clone());
        }
        if key.state == KeyState::Deleting {
            deleted_keys.push(id.clone());
        }
    }
    Ok(AccountDocument {
        version: AccountVersion { limits: record.limits_version, settings: record.settings_version },
        state: record.state,
        display_name: record.display_name.clone(),
        email: record.email.clone(),
        epoch: record.epoch,
        limits: record.limits,
        quota: record.quota,
        reserved: record.reserved,
        new_key,
        disabled_keys,
        deleted_keys,
    })
}

/// The commands that settle what waited for this document.
fn confirmations(
    view: &dyn Reader,
    account: AccountId,
    document: &AccountDocument,
) -> Result<Vec<Command>, StoreError> {
    let mut commands: Vec<_> =
        document.deleted_keys.iter().map(|key| Command::ForgetKey { key: key.clone() }).collect();
    if read::is_unsettled(view, &Unsettled::Limits(account))? {
        commands.push(Command::LimitsInForce { account, version: document.version.limits });
    }
    if read::is_unsettled(view, &Unsettled::Settings(account))? {
        commands.push(Command::SettingsInForce { account, version: document.version.settings });
    }
    Ok(commands)
}
