//! Sends the directory's state of an account to its cell.

use super::restrictions;
use crate::{
    cell_client::{CellError, Cells},
    directory::{
        Directory, DirectoryError,
        command::{Command, DisasterCommand},
        format,
        keys::Unsettled,
        read,
        record::{Account, KeyState},
    },
};
use bulkhead_model::{
    AccountId, CellId,
    api::{
        cell::{AccountDocument, AccountVersion, NewKey},
        control_plane::AccountState,
    },
    tombstone::{Deleted, Tombstone},
};
use bulkhead_replica::{Reader, StoreError};
use futures::FutureExt as _;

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
    // A recovered directory must not lift what only the cell remembers.
    let record = read::account(&directory.view().await?, account).map_err(DirectoryError::from)?;
    if let Some(record) = record.filter(|record| record.state != AccountState::Creating) {
        restrictions::synchronize(directory, cells, account, &record.cell).boxed().await?;
    }

    let view = directory.view().await?;
    let record = read::account(&view, account).map_err(DirectoryError::from)?;
    let Some(record) = record else { return Ok(()) };
    let document = document(&view, &record, new_key).map_err(DirectoryError::from)?;
    let mut confirmations = confirmations(&view, account, &document).map_err(DirectoryError::from)?;
    drop(view);
    let tombstone = |what| Tombstone { account, what, epoch: record.epoch };
    if record.state == AccountState::Deleting {
        delete(directory, cells, &record.cell, account).await?;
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
    tracing::info!(%account, cell = %record.cell, state = ?record.state, version = ?document.version, "the cell confirmed an account change");
    Ok(())
}

/// Cancels the deletion if the cell still has messages, because nobody can receive or purge them while the account is being deleted.
async fn delete(directory: &Directory, cells: &Cells, cell: &CellId, account: AccountId) -> Result<(), CellError> {
    let mut outcome = cells.delete_account(cell, account).await;
    if let Err(CellError::Refused { code, why, .. }) = &mut outcome
        && code == "has_messages"
        && directory.replica().version() >= format::V12
    {
        directory.propose(DisasterCommand::CancelDeletion { account }).await?;
        why.push_str(", so it is suspended instead of deleted; resume it and empty its queues, or add --purge");
    }
    outcome
}

pub(crate) fn document(
    view: &dyn Reader,
    record: &Account,
    new_key: Option<NewKey>,
) -> Result<AccountDocument, StoreError> {
    let mut disabled_keys = Vec::new();
    let mut deleted_keys = Vec::new();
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

/// The cell that the item belongs to.
pub fn home(view: &dyn Reader, thing: &Unsettled) -> Result<Option<CellId>, DirectoryError> {
    let account = match thing {
        Unsettled::Account(account) | Unsettled::Limits(account) | Unsettled::Settings(account) => Some(*account),
        Unsettled::Key(key) => read::key(view, key)?.map(|key| key.account),
        Unsettled::Bucket(_) => None,
    };
    let account = account.map(|account| read::account(view, account)).transpose()?.flatten();
    Ok(account.map(|account| account.cell))
}
