//! Purges accounts: asks the cell to delete an account's data, then deletes the account. A purge resumes after a crash.

mod due;
mod through_s3;

use crate::{
    accounts::plan::deliver,
    cell_client::{CellError, Cells},
    context::rounds::{PerCell, Round},
    directory::{
        Directory, DirectoryError,
        command::{Command, DisasterCommand},
        format,
        keys::Unsettled,
        read,
        record::Account,
    },
    limits::PURGE_LOCKED_PAUSE,
    s3::Signer,
};
use bulkhead_api::OperationState;
use bulkhead_model::{
    AccountId,
    api::{cell::AccountPurge, control_plane::AccountState},
    text,
};
use bulkhead_service::{Env, client::Client};
use due::Deletions;
use futures::FutureExt as _;
use http::StatusCode;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};
use tokio::time::Instant;

/// Why a purge is interrupted.
#[derive(Debug, thiserror::Error)]
enum PurgeError {
    #[error(transparent)]
    Cell(#[from] CellError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("the cell returned {0} for {1}")]
    Answer(StatusCode, String),
    #[error("the cell returned an invalid listing for {0}")]
    InvalidListing(String),
    #[error("the purge is blocked by a version under object lock: {0}")]
    Locked(String),
    #[error("{0}")]
    Client(#[from] bulkhead_service::client::ClientError),
}

/// The controller of purges.
pub struct Purger {
    directory: Directory,
    cells: Cells,
    env: Env,
    client: Client,
    deletions: Mutex<Deletions>,
    /// For cells of older builds.
    signers: Mutex<HashMap<AccountId, Signer>>,
    /// When to continue purges that met a locked version, or to look again whether one can begin.
    paused: Mutex<HashMap<AccountId, Instant>>,
}

impl PerCell for Arc<Purger> {
    const NAME: &'static str = "purges";

    fn round(&mut self) -> Result<Round, DirectoryError> {
        let now = self.env.clock.now();
        self.paused.lock().retain(|_, until| *until > now);
        let mut accounts = self.deletions.lock().due(&self.directory, self.env.clock.wall())?;
        for thing in self.directory.local_unsettled()? {
            if let Unsettled::Account(id) = thing {
                accounts.insert(id);
            }
        }
        let view = self.directory.local_view();
        let mut due = BTreeMap::<_, Vec<_>>::new();
        for id in accounts.into_iter().filter(|id| !self.paused.lock().contains_key(id)) {
            if let Some(record) = read::account(&view, id)? {
                due.entry(record.cell).or_default().push(id);
            }
        }
        Ok(due.into_iter().map(|(cell, accounts)| (cell, Self::clone(self).advance(accounts).boxed())).collect())
    }
}

impl Purger {
    pub fn new(directory: Directory, cells: Cells, env: Env) -> Arc<Self> {
        let client = cells.s3_client();
        let deletions = Mutex::new(Deletions::new());
        Arc::new(Self { directory, cells, env, client, deletions, signers: Mutex::default(), paused: Mutex::default() })
    }

    /// Begins the purges of these accounts that are due, and advances those that have begun.
    async fn advance(self: Arc<Self>, accounts: Vec<AccountId>) -> Result<(), DirectoryError> {
        for id in accounts {
            self.begin_if_due(id).await?;
            let record = read::account(&self.directory.view().await?, id)?;
            let Some(record) = record.filter(|record| record.state == AccountState::Purging) else { continue };
            if let Err(error) = self.purge(id, &record).await {
                tracing::info!(account = %id, %error, "purge interrupted, will be retried");
                self.interrupted(id, &record, &error).await?;
            }
        }
        Ok(())
    }

    async fn interrupted(&self, id: AccountId, record: &Account, error: &PurgeError) -> Result<(), DirectoryError> {
        match error {
            // Another node of the control plane led in between and replaced the key.
            PurgeError::Answer(StatusCode::FORBIDDEN, _) => {
                self.signers.lock().remove(&id);
                Ok(())
            }
            // Retention ends with time. Only the tenant can remove a legal hold, and a purge has locked the tenant out.
            PurgeError::Locked(_)
                if self.directory.replica().version() >= format::V12
                    && self.cells.all_locks(&record.cell, id).await.is_ok_and(|locks| locks.legal_holds > 0) =>
            {
                let why = format!(
                    "the remaining versions include some under a legal hold, so the account is suspended instead. Run `bulkhead account resume {id}`, \
                     merge any versions that `bulkhead account unsent {id}` lists, have the tenant remove the holds, and delete the account again"
                );
                self.directory.propose(DisasterCommand::FailPurge { account: id, why }).await.map(drop)
            }
            PurgeError::Locked(_) => {
                self.paused.lock().insert(id, self.env.clock.now() + PURGE_LOCKED_PAUSE);
                self.note(record, error.to_string()).await
            }
            PurgeError::Cell(_)
            | PurgeError::Directory(_)
            | PurgeError::Answer(..)
            | PurgeError::InvalidListing(_)
            | PurgeError::Client(_) => Ok(()),
        }
    }

    async fn purge(&self, id: AccountId, record: &Account) -> Result<(), PurgeError> {
        if record.settings_in_cell < record.settings_version {
            // The account's own keys must be disabled first.
            return Ok(deliver::deliver(&self.directory, &self.cells, id, None).await?);
        }
        let is_empty = match self.cells.purge(&record.cell, id, record.epoch).await {
            Ok(purge) => self.purged(record, &purge).await?,
            // A node of an older build does not know the call, or has not told the cell that the account is suspended.
            Err(CellError::Refused { .. }) => self.purge_through_s3(id, record).await?,
            Err(error) => return Err(error.into()),
        };
        if is_empty && record.buckets == 0 {
            self.note(record, "deleted all of the account's data".into()).await?;
            self.directory.propose(Command::BeginDeleteAccount { account: id }).await?;
            self.signers.lock().remove(&id);
            deliver::deliver(&self.directory, &self.cells, id, None).await?;
        }
        Ok(())
    }

    /// Notes how far the cell is. Returns whether the account holds nothing any more.
    async fn purged(&self, record: &Account, purge: &AccountPurge) -> Result<bool, PurgeError> {
        let AccountPurge { deleted, last_bucket, buckets, locked } = purge;
        if *locked > 0 {
            return Err(PurgeError::Locked(format!("{} remaining", text::count(locked, "version"))));
        }
        if let Some(bucket) = last_bucket {
            self.note(record, format!("deleted bucket {bucket}")).await?;
        }
        if *deleted > 0 && *buckets > 0 {
            self.note(
                record,
                format!(
                    "deleted {}; {} remaining",
                    text::count(deleted, "object version"),
                    text::count(buckets, "bucket")
                ),
            )
            .await?;
        }
        Ok(*buckets == 0)
    }

    async fn note(&self, record: &Account, what: String) -> Result<(), DirectoryError> {
        if let Some(operation) = record.operation {
            let step = Some(what);
            let state = OperationState::Running;
            self.directory.propose(Command::NoteOperation { operation, step, state }).await?;
        }
        Ok(())
    }
}
