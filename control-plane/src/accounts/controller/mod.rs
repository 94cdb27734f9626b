//! Cleans up after interrupted creations and deletions of accounts and keys, and sends account changes to cells.
//!
//! An interrupted creation is rolled back, because its secret was lost before the caller received it.

pub mod purge;
#[cfg(test)]
mod tests;

use super::plan::deliver::{deliver, home};
use crate::{
    cell_client::{CellError, Cells},
    context::{Context, controller::Controller},
    directory::{Directory, DirectoryError, command::Command, keys::Unsettled, read, record::KeyState},
    limits::{CREATION_GRACE, RECONCILE_BATCH, RECONCILE_INTERVAL},
};
use bulkhead_model::{AccessKeyId, AccountId, Timestamp, api::control_plane::AccountState};
use bulkhead_service::jobs::Job;
use std::{collections::BTreeSet, time::Duration};

/// The controller of accounts and their keys.
pub struct SettleAccounts(pub Context);

impl Job for SettleAccounts {
    const NAME: &'static str = "accounts";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let cx = &self.0;
        pass(&cx.directory, &cx.cells, cx.env.clock.wall()).await.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for SettleAccounts {}

/// Works on every unsettled account and key once. Failures are left for the next pass. If a cell does not answer, its other items are skipped: waiting for
/// it again would delay those of other cells.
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
                tracing::warn!(?thing, %error, "failed to finish a pending change; will retry");
                silent.extend(error.silent_cell().cloned());
            }
        }
    }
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
        // The purge controller handles accounts that are being purged.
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
