//! Cleans up after interrupted creations and deletions of accounts and keys, and sends account changes to cells.
//!
//! An interrupted creation is rolled back, because its secret was lost before the caller received it.

pub mod purge;
pub mod restrictions;
#[cfg(test)]
mod tests;

use super::plan::deliver::{deliver, home};
use crate::{
    cell_client::{CellError, Cells},
    context::{
        Context,
        rounds::{PerCell, Round},
    },
    directory::{Directory, DirectoryError, command::Command, keys::Unsettled, read, record::KeyState},
    limits::CREATION_GRACE,
};
use bulkhead_model::{AccessKeyId, AccountId, Timestamp, api::control_plane::AccountState};
use futures::FutureExt as _;
use std::collections::BTreeMap;

/// The controller of accounts and their keys.
pub struct SettleAccounts(pub Context);

impl PerCell for SettleAccounts {
    const NAME: &'static str = "accounts";

    fn round(&mut self) -> Result<Round, DirectoryError> {
        let things = self.0.directory.local_unsettled()?;
        let view = self.0.directory.local_view();
        let mut due = BTreeMap::<_, Vec<_>>::new();
        for thing in things {
            if let Some(cell) = home(&view, &thing)? {
                due.entry(cell).or_default().push(thing);
            }
        }
        Ok(due.into_iter().map(|(cell, things)| (cell, settle(self.0.clone(), things).map(Ok).boxed())).collect())
    }
}

/// Works on the unsettled accounts and keys of one cell. Failures are left for the next round, as are all further items if the cell does not answer.
async fn settle(cx: Context, things: Vec<Unsettled>) {
    let directory = &cx.directory;
    let cells = &cx.cells;
    let now = cx.env.clock.wall();
    for thing in things {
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
            if error.silent_cell().is_some() {
                return;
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
