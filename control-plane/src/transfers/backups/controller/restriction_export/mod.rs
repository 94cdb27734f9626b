//! Writes an account's restrictions (records of revoked access) to the backup target when they change, so that a
//! restore into a new fleet applies them.
//!
//! Keeps no durable state. A new leader compares the restrictions of all accounts with the target once, and afterwards
//! uses the target only for those that change.

mod queue;

use crate::{
    context::{Context, controller::Controller},
    directory::{
        change_tracking::{ChangeTracker, TableChange},
        format, keys, read,
        record::{backups::TargetJob, disaster_recovery::StoredRestrictions, target_claims::TargetRole},
    },
    limits::{
        RECONCILE_INTERVAL,
        backups::{READ_ONLY_TARGET_CHECK_INTERVAL, RESTRICTION_EXPORT_TIMEOUT},
    },
    transfers::backups::{
        self,
        plan::{claims, target},
    },
};
use bulkhead_api::BackupTarget;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;
use bulkhead_service::jobs::Job;
use bulkhead_worker::backups::repository::{BackupError, BackupRepository};
use futures::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};
use queue::{ExportQueue, Failure};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// For each account, whether a file was written. The outer error is a failure of the whole target.
type BatchResult = Result<Vec<(AccountId, Result<bool, BackupError>)>, BackupError>;

pub struct RestrictionExporter {
    cx: Context,
    state: ExportState,
}

struct ExportState {
    /// When the target was set, and whether the directory is on hold. The export starts again if either changes.
    target_and_hold: (Timestamp, bool),
    tracker: ChangeTracker,
    queue: ExportQueue,
    /// The running batch, and when it started.
    batch: Option<(BoxFuture<'static, BatchResult>, Instant)>,
    target_failure: Option<Failure>,
}

impl ExportState {
    fn new(target_and_hold: (Timestamp, bool)) -> Self {
        let tracker = ChangeTracker::new(keys::META, keys::ACCOUNT_RESTRICTIONS_PREFIX);
        Self { target_and_hold, tracker, queue: ExportQueue::default(), batch: None, target_failure: None }
    }
}

impl RestrictionExporter {
    pub fn new(cx: Context) -> Self {
        Self { cx, state: ExportState::new(Default::default()) }
    }

    /// Changes are collected only between batches, so that the result of a batch cannot cancel a later change.
    fn start_due_batch(&mut self, backup_target: BackupTarget) -> Result<(), StoreError> {
        let ExportState { tracker, queue, batch, target_failure, .. } = &mut self.state;
        let now = self.cx.env.clock.now();
        if batch.is_some() || target_failure.as_ref().is_some_and(|failure| now < failure.retry_at) {
            return Ok(());
        }

        tracker.visit_changes(&self.cx.directory, |change| {
            if let TableChange::Row { key, value: Some(value) } = change {
                let StoredRestrictions(restrictions) = format::decode(value)?;
                queue.add(read::parse_text_id("restrictions", key)?, restrictions.last_revocation_at());
            }
            Ok(())
        })?;

        let accounts = queue.due_accounts(now);
        if accounts.is_empty() {
            return Ok(());
        }

        // A request to a bucket may have been lost. A directory has no time limit, because on a hung mount each further
        // attempt would block another thread.
        let is_bucket = backup_target.location.contains("://");
        let export = export_batch(self.cx.clone(), backup_target, accounts).boxed();
        let with_time_limit = |export| {
            let limited = timeout(RESTRICTION_EXPORT_TIMEOUT, export);
            limited.map(|result| result.unwrap_or_else(|_| Err(no_response_error()))).boxed()
        };
        *batch = Some((if is_bucket { with_time_limit(export) } else { export }, now));
        Ok(())
    }

    /// Runs the batch for a moment, and records its results if it finishes.
    async fn advance_batch(&mut self) {
        let ExportState { queue, batch, target_failure, .. } = &mut self.state;
        let Some((export, _)) = batch else { return };
        let Ok(batch_result) = timeout(RECONCILE_INTERVAL, export).await else { return };
        *batch = None;

        let now = self.cx.env.clock.now();
        let previous_failure = target_failure.take();
        match batch_result {
            Ok(results) => results.into_iter().for_each(|(account, result)| queue.record_result(account, result, now)),
            Err(error @ BackupError::NotOwner(_)) => {
                let retry_at = now + READ_ONLY_TARGET_CHECK_INTERVAL;
                *target_failure = Some(Failure { retry_at, ..Failure::after(previous_failure, now, error) });
            }
            Err(error) => *target_failure = Some(Failure::after(previous_failure, now, error)),
        }
    }

    /// Fails if restrictions have not reached the target for some time.
    fn check_progress(&self) -> Result<(), BackupError> {
        let ExportState { queue, batch, target_failure, .. } = &self.state;
        let now = self.cx.env.clock.now();
        if batch.as_ref().is_some_and(|(_, started_at)| now > *started_at + RESTRICTION_EXPORT_TIMEOUT) {
            return Err(no_response_error());
        }

        let target_error = target_failure.as_ref().and_then(|failure| failure.persistent_error(now));
        match target_error.or_else(|| queue.persistent_error(now)) {
            // A fleet that only restores from another fleet's target has nowhere to write.
            Some(BackupError::NotOwner(_))
                if backups::read::backups_up_to(&self.cx.directory.local_view(), 1)?.is_empty() =>
            {
                Ok(())
            }
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }
}

impl Job for RestrictionExporter {
    const NAME: &'static str = "restrictions backup";
    type Error = BackupError;

    async fn step(&mut self) -> Result<Duration, BackupError> {
        let view = self.cx.directory.local_view();
        let Some(target) = read::backups::backup_config(&view)?.target else { return Ok(RECONCILE_INTERVAL) };
        let target_and_hold = (read::backups::target_changed_at(&view)?, read::is_on_hold(&view)?);
        drop(view);

        if self.state.target_and_hold != target_and_hold {
            self.state = ExportState::new(target_and_hold);
        }

        // An older copy is reported as such.
        if claims::role(&self.cx)? != TargetRole::Writer {
            self.state = ExportState::new(target_and_hold);
            target::record_job_error(&self.cx, TargetJob::RestrictionExport, None).await?;
            return Ok(RECONCILE_INTERVAL);
        }

        self.start_due_batch(target)?;
        let pause = if self.state.batch.is_some() { Duration::ZERO } else { RECONCILE_INTERVAL };
        self.advance_batch().await;

        let result = self.check_progress();
        target::record_job_error(&self.cx, TargetJob::RestrictionExport, result.as_ref().err()).await?;
        result.map(|()| pause)
    }
}

impl Controller for RestrictionExporter {
    const RUNS_ON_HOLD: bool = true;
    const WAKES_ON_CHANGE: bool = false;

    fn suspend(&mut self) {
        self.state = ExportState::new(Default::default());
    }
}

fn no_response_error() -> BackupError {
    BackupError::Unavailable("the backup target does not respond".into())
}

async fn export_batch(cx: Context, backup_target: BackupTarget, accounts: Vec<AccountId>) -> BatchResult {
    let mut repository = BackupRepository::open(backup_target, &cx.env).await?;
    target::claim_for_new_files(&cx, &mut repository).await?;

    let results = join_all(accounts.iter().map(|account| export_account(&cx, &repository, *account).boxed())).await;
    Ok(accounts.into_iter().zip(results).collect())
}

async fn export_account(cx: &Context, repository: &BackupRepository, account: AccountId) -> Result<bool, BackupError> {
    // Read the directory before the target. A backup whose chain is not there yet then saves these restrictions itself.
    let view = cx.directory.local_view();
    let is_on_hold = read::is_on_hold(&view)?;
    // During a hold, a revoked token may have lifted restrictions.
    let restrictions = read::restrictions(&view, Some(account))?.filter(|_, entry| !(is_on_hold && entry.is_lifted));
    // Otherwise, a damaged file in the target may have been the only record of a revocation.
    let knows_all_restrictions = !is_on_hold && read::account(&view, account)?.is_some();
    drop(view);

    repository.update_restrictions(account, &restrictions, knows_all_restrictions).await
}
