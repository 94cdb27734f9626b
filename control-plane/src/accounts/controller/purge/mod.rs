//! Purges accounts: has the cell delete an account's data, then deletes the account. A purge resumes after a crash.

mod undelete_expiry;

use crate::{
    accounts::plan::{account_sync, bucket_claims},
    cell_client::{CellAdminClient, CellError},
    context::per_cell_controller::{CellSteps, PerCellController},
    directory::{
        Directory, DirectoryError,
        command::{Command, DisasterRecoveryCommand},
        keys::PendingItem,
        read,
        record::Account,
    },
    limits::{PENDING_CLAIM_TIMEOUT, PURGE_OBJECT_LOCK_RETRY_PAUSE},
};
use bulkhead_api::OperationState;
use bulkhead_model::{
    AccountId,
    api::{
        cell::{AccountPurgeStatus, PURGE_ACCOUNT},
        control_plane::AccountState,
    },
    text,
};
use bulkhead_service::Env;
use futures::FutureExt as _;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};
use tokio::time::Instant;
use undelete_expiry::UndeleteDeadlines;

/// The reasons that a purge can be interrupted.
#[derive(Debug, thiserror::Error)]
enum PurgeError {
    #[error(transparent)]
    Cell(#[from] CellError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("the purge is blocked by a version under object lock: {0}")]
    ObjectLocked(String),
}

/// The background job that starts and advances purges.
pub struct Purger {
    directory: Directory,
    cell_admin: CellAdminClient,
    env: Env,
    undelete_deadlines: Mutex<UndeleteDeadlines>,
    /// The time at which to retry each purge that was blocked by a locked version or could not start.
    retry_times: Mutex<HashMap<AccountId, Instant>>,
}

impl PerCellController for Arc<Purger> {
    const NAME: &'static str = "purges";

    fn plan_round(&mut self) -> Result<CellSteps, DirectoryError> {
        let now = self.env.clock.now();
        self.retry_times.lock().retain(|_, retry_at| *retry_at > now);
        let mut accounts =
            self.undelete_deadlines.lock().due_accounts(&self.directory, self.env.clock.expiry_time())?;
        for item in self.directory.local_pending_items()? {
            if let PendingItem::Account(id) = item {
                accounts.insert(id);
            }
        }

        let view = self.directory.local_view();
        let mut accounts_by_cell = BTreeMap::<_, Vec<_>>::new();
        for id in accounts.into_iter().filter(|id| !self.retry_times.lock().contains_key(id)) {
            if let Some(record) = read::account(&view, id)? {
                accounts_by_cell.entry(record.cell).or_default().push(id);
            }
        }

        Ok(accounts_by_cell
            .into_iter()
            .map(|(cell, accounts)| (cell, Self::clone(self).advance_purges(accounts).boxed()))
            .collect())
    }
}

impl Purger {
    pub fn new(directory: Directory, cell_admin: CellAdminClient, env: Env) -> Arc<Self> {
        let undelete_deadlines = Mutex::new(UndeleteDeadlines::new());
        Arc::new(Self { directory, cell_admin, env, undelete_deadlines, retry_times: Mutex::default() })
    }

    /// Starts the purges of these accounts that are due, and advances those that are already running.
    async fn advance_purges(self: Arc<Self>, accounts: Vec<AccountId>) -> Result<(), DirectoryError> {
        for id in accounts {
            self.start_if_due(id).await?;
            let record = read::account(&self.directory.linearizable_view().await?, id)?;
            let Some(record) = record.filter(|record| record.state == AccountState::Purging) else { continue };
            if let Err(error) = self.run_purge_step(id, &record).await {
                tracing::info!(account = %id, %error, "purge interrupted, will be retried");
                self.handle_interruption(id, &record, &error).await?;
            }
        }

        Ok(())
    }

    async fn handle_interruption(
        &self,
        id: AccountId,
        record: &Account,
        error: &PurgeError,
    ) -> Result<(), DirectoryError> {
        match error {
            // Fail the purge if a legal hold blocks it. Unlike retention, a legal hold never expires, and the tenant
            // cannot remove it while the purge blocks the tenant's access.
            PurgeError::ObjectLocked(_)
                if self
                    .cell_admin
                    .find_object_locks(&record.cell, id)
                    .await
                    .is_ok_and(|locks| locks.legal_holds > 0) =>
            {
                let reason = format!(
                    "the remaining versions include some under a legal hold, so the account is suspended instead. Run \
                     `bulkhead account resume {id}`, merge any versions that `bulkhead account unsent {id}` lists, \
                     have the tenant remove the holds, and delete the account again"
                );
                self.directory.propose(DisasterRecoveryCommand::FailPurge { account: id, reason }).await.map(drop)
            }
            PurgeError::ObjectLocked(_) => {
                self.retry_times.lock().insert(id, self.env.clock.now() + PURGE_OBJECT_LOCK_RETRY_PAUSE);
                self.record_step(record, error.to_string()).await
            }
            PurgeError::Cell(_) | PurgeError::Directory(_) => Ok(()),
        }
    }

    async fn run_purge_step(&self, id: AccountId, record: &Account) -> Result<(), PurgeError> {
        if record.confirmed_settings_version < record.settings_version {
            // Send the account's pending settings to the cell first, so that the tenant's keys are disabled before any
            // data is deleted. The purge continues in the controller's next round.
            return Ok(account_sync::deliver_account_state(&self.directory, &self.cell_admin, id, None).await?);
        }

        let is_account_empty = match self
            .cell_admin
            .call(&record.cell, PURGE_ACCOUNT.with_ids(&id).with_query("epoch", Some(record.epoch)), &())
            .await
        {
            Ok(progress) => self.record_progress(record, &progress).await?,
            // The cell purges only suspended accounts. It may have confirmed the settings without recording the
            // suspension, if the purge was started before an upgrade, so send them again.
            Err(error @ CellError::Rejected { .. }) => {
                account_sync::deliver_account_state(&self.directory, &self.cell_admin, id, None).await?;
                return Err(error.into());
            }
            Err(error) => return Err(error.into()),
        };

        if is_account_empty && record.bucket_count == 0 {
            self.record_step(record, "deleted all of the account's data".into()).await?;
            self.directory.propose(Command::BeginDeleteAccount { account: id }).await?;
            account_sync::deliver_account_state(&self.directory, &self.cell_admin, id, None).await?;
        } else if is_account_empty && record.state_entered_at.plus(PENDING_CLAIM_TIMEOUT) <= self.env.clock.wall_time()
        {
            // The cell releases the name of each bucket that it deletes, but only once, and a recovered directory may
            // have lost that release. Finding the names requires a scan, so give the cell time to release them first.
            bucket_claims::resolve_all(&self.directory, &self.cell_admin, id, record).await?;
        }

        Ok(())
    }

    /// Records the cell's progress as steps of the purge's operation record. Returns whether the account is now empty.
    async fn record_progress(&self, record: &Account, progress: &AccountPurgeStatus) -> Result<bool, PurgeError> {
        let AccountPurgeStatus { deleted_versions, last_bucket, remaining_buckets, locked_versions } = progress;

        if *locked_versions > 0 {
            return Err(PurgeError::ObjectLocked(format!(
                "{} remaining",
                text::format_count(locked_versions, "version")
            )));
        }
        if let Some(bucket) = last_bucket {
            self.record_step(record, format!("deleted bucket {bucket}")).await?;
        }

        if *deleted_versions > 0 && *remaining_buckets > 0 {
            self.record_step(
                record,
                format!(
                    "deleted {}; {} remaining",
                    text::format_count(deleted_versions, "object version"),
                    text::format_count(remaining_buckets, "bucket")
                ),
            )
            .await?;
        }

        Ok(*remaining_buckets == 0)
    }

    async fn record_step(&self, record: &Account, description: String) -> Result<(), DirectoryError> {
        if let Some(operation) = record.last_operation_id {
            let step = Some(description.into());
            let state = OperationState::Running;
            self.directory.propose(Command::RecordOperationProgress { operation, step, state }).await?;
        }
        Ok(())
    }
}
