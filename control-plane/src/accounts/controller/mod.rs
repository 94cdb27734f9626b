//! Cleans up after interrupted creations and deletions of accounts and access keys, and sends account changes to cells.
//!
//! An interrupted creation is rolled back, because the new secret access key was lost before the caller received it.

pub mod purge;
pub mod restrictions;
#[cfg(test)]
mod tests;

use super::plan::account_sync::{deliver_account_state, owning_cell};
use crate::{
    cell_client::{CellAdminClient, CellError},
    context::{
        Context,
        per_cell_controller::{CellSteps, PerCellController},
    },
    directory::{Directory, DirectoryError, command::Command, keys::PendingItem, read, record::KeyState},
    limits::CREATION_TIMEOUT,
};
use bulkhead_model::{AccessKeyId, AccountId, Timestamp, api::control_plane::AccountState};
use futures::FutureExt as _;
use std::collections::BTreeMap;

/// The background job that finishes or rolls back pending changes to accounts and their keys.
pub struct AccountReconciler(pub Context);

impl PerCellController for AccountReconciler {
    const NAME: &'static str = "accounts";

    fn plan_round(&mut self) -> Result<CellSteps, DirectoryError> {
        let pending_items = self.0.directory.local_pending_items()?;
        let view = self.0.directory.local_view();
        let mut items_by_cell = BTreeMap::<_, Vec<_>>::new();
        for item in pending_items {
            if let Some(cell) = owning_cell(&view, &item)? {
                items_by_cell.entry(cell).or_default().push(item);
            }
        }

        Ok(items_by_cell
            .into_iter()
            .map(|(cell, pending_items)| (cell, reconcile(self.0.clone(), pending_items).map(Ok).boxed()))
            .collect())
    }
}

/// Processes the pending accounts and keys of one cell. Failed items are retried in the next round, as are all
/// remaining items if the cell does not respond.
async fn reconcile(cx: Context, pending_items: Vec<PendingItem>) {
    let directory = &cx.directory;
    let cell_admin = &cx.cell_admin;
    let now = cx.env.clock.wall_time();
    for item in pending_items {
        let result = match &item {
            PendingItem::Account(account) => reconcile_account(directory, cell_admin, *account, now).await,
            PendingItem::AccessKey(key) => reconcile_key(directory, cell_admin, key, now).await,
            PendingItem::Limits(account) | PendingItem::Settings(account) => {
                deliver_account_state(directory, cell_admin, *account, None).await
            }
            PendingItem::BucketClaim(_) => Ok(()),
        };

        if let Err(error) = result {
            tracing::warn!(?item, %error, "failed to finish a pending change; will retry");
            if error.unresponsive_cell().is_some() {
                return;
            }
        }
    }
}

async fn reconcile_account(
    directory: &Directory,
    cell_admin: &CellAdminClient,
    account: AccountId,
    now: Timestamp,
) -> Result<(), CellError> {
    let record = read::account(&directory.linearizable_view().await?, account).map_err(DirectoryError::from)?;
    let Some(record) = record else { return Ok(()) };
    match record.state {
        // The purge controller handles accounts that are being purged.
        AccountState::Active | AccountState::Suspended | AccountState::Purging | AccountState::Deleted => Ok(()),
        AccountState::Creating if now < record.state_entered_at.plus(CREATION_TIMEOUT) => Ok(()),
        AccountState::Creating => {
            tracing::info!(%account, "undoing an unfinished account creation");
            directory.propose(Command::BeginDeleteAccount { account }).await?;
            deliver_account_state(directory, cell_admin, account, None).await
        }
        AccountState::Deleting => deliver_account_state(directory, cell_admin, account, None).await,
    }
}

async fn reconcile_key(
    directory: &Directory,
    cell_admin: &CellAdminClient,
    key: &AccessKeyId,
    now: Timestamp,
) -> Result<(), CellError> {
    let record = read::access_key(&directory.linearizable_view().await?, key).map_err(DirectoryError::from)?;
    let Some(record) = record else { return Ok(()) };
    match record.state {
        KeyState::Active => Ok(()),
        KeyState::Creating if now < record.created_at.plus(CREATION_TIMEOUT) => Ok(()),
        KeyState::Creating => {
            directory.propose(Command::BeginDeleteKey { account: record.account, key: key.clone() }).await?;
            deliver_account_state(directory, cell_admin, record.account, None).await
        }
        KeyState::Deleting => deliver_account_state(directory, cell_admin, record.account, None).await,
    }
}
