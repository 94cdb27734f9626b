//! Sends an account's state, as recorded in the directory (the control plane's database), to the account's cell.

use super::restrictions;
use crate::{
    cell_client::{CellAdminClient, CellError},
    directory::{
        Directory, DirectoryError,
        command::{Command, DisasterRecoveryCommand},
        keys::PendingItem,
        read,
        record::{Account, KeyState},
    },
};
use bulkhead_model::{
    AccountId, CellId,
    api::{
        cell::{AccountDocument, AccountVersions, NewKey, PUT_ACCOUNT},
        control_plane::AccountState,
    },
    tombstone::{DeletedResource, Tombstone},
};
use bulkhead_raft_store::{StateReader, StoreError};
use futures::FutureExt as _;

/// Sends the directory's current state of an account to its cell, or deletes the account there, and records the changes
/// that the cell has confirmed. `new_key` is an access key that the cell must also store.
///
/// # Errors
/// Fails if the cell or the directory does not confirm. The account controller then retries, but without `new_key`,
/// whose secret is not stored.
pub async fn deliver_account_state(
    directory: &Directory,
    cell_admin: &CellAdminClient,
    account: AccountId,
    new_key: Option<NewKey>,
) -> Result<(), CellError> {
    // Exchange restrictions (records of withdrawn access) with the cell first. A recovered directory may be missing a
    // suspension or a disabled key, and sending its state would otherwise grant that access again.
    let record = read::account(&directory.linearizable_view().await?, account).map_err(DirectoryError::from)?;
    if let Some(record) = record.filter(|record| record.state != AccountState::Creating) {
        restrictions::synchronize(directory, cell_admin, account, &record.cell).boxed().await?;
    }

    let view = directory.linearizable_view().await?;
    let record = read::account(&view, account).map_err(DirectoryError::from)?;
    let Some(record) = record else { return Ok(()) };
    let document = account_document(&view, &record, new_key).map_err(DirectoryError::from)?;
    let mut confirmations = confirmation_commands(&view, account, &document).map_err(DirectoryError::from)?;
    drop(view);

    let tombstone = |resource| Tombstone { account, resource, epoch: record.epoch };
    if record.state == AccountState::Deleting {
        delete_account_in_cell(directory, cell_admin, &record.cell, account).await?;
        directory.add_tombstones(vec![tombstone(DeletedResource::Account)]).await?;
        confirmations = vec![Command::RemoveAccountRecord { account }];
    } else {
        cell_admin.call(&record.cell, PUT_ACCOUNT.with_ids(&account), &document).await?;
        directory
            .add_tombstones(
                document.deleted_keys.iter().cloned().map(DeletedResource::AccessKey).map(tombstone).collect(),
            )
            .await?;
    }

    for command in confirmations {
        directory.propose(command).await?;
    }

    tracing::info!(%account, cell = %record.cell, state = ?record.state, version = ?document.version, "the cell confirmed an account change");
    Ok(())
}

/// Deletes the account in its cell. If the cell rejects that because the account still has queued messages, the
/// deletion is cancelled, since the messages cannot be received or purged while the account is being deleted.
async fn delete_account_in_cell(
    directory: &Directory,
    cell_admin: &CellAdminClient,
    cell: &CellId,
    account: AccountId,
) -> Result<(), CellError> {
    let mut outcome = cell_admin.delete_account(cell, account).await;
    if let Err(CellError::Rejected { code, reason, .. }) = &mut outcome
        && code == "has_messages"
    {
        directory.propose(DisasterRecoveryCommand::CancelDeletion { account }).await?;
        reason.push_str(", so it is suspended instead of deleted; resume it and empty its queues, or add --purge");
    }

    outcome
}

pub(crate) fn account_document(
    view: &dyn StateReader,
    record: &Account,
    new_key: Option<NewKey>,
) -> Result<AccountDocument, StoreError> {
    let mut disabled_keys = Vec::new();
    let mut deleted_keys = Vec::new();
    for id in &record.keys {
        let Some(key) = read::access_key(view, id)? else { continue };
        // While an account is purged, all its keys are disabled.
        if key.disabled || record.state == AccountState::Purging {
            disabled_keys.push(id.clone());
        }
        if key.state == KeyState::Deleting {
            deleted_keys.push(id.clone());
        }
    }

    Ok(AccountDocument {
        version: AccountVersions { limits: record.limits_version, settings: record.settings_version },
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

/// Returns the commands that mark the account's pending changes as complete. They are proposed once the cell has
/// accepted `document`, the account's complete desired state.
fn confirmation_commands(
    view: &dyn StateReader,
    account: AccountId,
    document: &AccountDocument,
) -> Result<Vec<Command>, StoreError> {
    let mut commands: Vec<_> =
        document.deleted_keys.iter().map(|key| Command::RemoveKeyRecord { key: key.clone() }).collect();
    if read::is_pending(view, &PendingItem::Limits(account))? {
        commands.push(Command::ConfirmLimitsApplied { account, version: document.version.limits });
    }
    if read::is_pending(view, &PendingItem::Settings(account))? {
        commands.push(Command::ConfirmSettingsApplied { account, version: document.version.settings });
    }
    Ok(commands)
}

/// Returns the cell of the account that a pending item belongs to. Returns `None` for a pending bucket name claim.
pub fn owning_cell(view: &dyn StateReader, item: &PendingItem) -> Result<Option<CellId>, DirectoryError> {
    let account = match item {
        PendingItem::Account(account) | PendingItem::Limits(account) | PendingItem::Settings(account) => Some(*account),
        PendingItem::AccessKey(key) => read::access_key(view, key)?.map(|key| key.account),
        PendingItem::BucketClaim(_) => None,
    };
    let account = account.map(|account| read::account(view, account)).transpose()?.flatten();
    Ok(account.map(|account| account.cell))
}
