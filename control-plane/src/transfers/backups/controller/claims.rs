//! Compares the fleet with its backup target at the start and every minute, and recovers an older copy.

use crate::{
    context::{Context, controller::Controller, target_claims::is_sole_voter},
    directory::{read, record::target_claims::MissedPeriod},
    limits::{
        POLL_INTERVAL, RECONCILE_INTERVAL,
        backups::{PAUSE_CHECK_INTERVAL, TARGET_CHECK_INTERVAL, TARGET_CHECK_RETRY_PAUSE_MAX},
    },
    transfers::backups::{
        command::ClaimChange,
        plan::{
            claims::{self, Purpose},
            older_copy,
        },
    },
};
use bulkhead_api::BackupTarget;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;
use bulkhead_service::jobs::Job;
use bulkhead_worker::backups::repository::{BackupError, BackupRepository};
use futures::FutureExt as _;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

pub struct ClaimController {
    cx: Context,
    /// When the compared target was set, and when the next comparison is due.
    next_comparison: Option<(Timestamp, Instant)>,
    recovery: Option<Recovery>,
}

/// The accounts for which each step remains to be done.
struct Recovery {
    period: MissedPeriod,
    to_pause: BTreeSet<AccountId>,
    to_catch_up: BTreeSet<AccountId>,
    /// Their revocations cannot be read. They are tried again with the next comparison.
    unreadable: BTreeSet<AccountId>,
}

impl ClaimController {
    pub fn new(cx: Context) -> Self {
        Self { cx, next_comparison: None, recovery: None }
    }

    async fn compare_if_due(&mut self, target: BackupTarget) -> Result<(), BackupError> {
        let cx = &self.cx;
        let changed_at = read::backups::target_changed_at(&cx.directory.local_view())?;
        let now = cx.env.clock.now();
        if self.next_comparison.is_some_and(|(compared, due_at)| compared == changed_at && now < due_at) {
            return Ok(());
        }

        if let Some(recovery) = &mut self.recovery {
            recovery.to_catch_up.append(&mut recovery.unreadable);
        }

        let comparison = async {
            let mut repository = BackupRepository::open(target, &cx.env).await?;
            claims::claim(cx, &mut repository, Purpose::Start).await
        };
        let (pause, result) = match comparison.boxed().await {
            Ok(()) | Err(BackupError::NotOwner(_)) => (TARGET_CHECK_INTERVAL, Ok(())),
            Err(error) if cx.target_claims.is_start_waiting() => (Duration::ZERO, Err(error)),
            Err(error) => (TARGET_CHECK_RETRY_PAUSE_MAX, Err(error)),
        };

        self.next_comparison = Some((changed_at, cx.env.clock.now() + pause));
        result
    }

    /// Returns the first failure, after it has tried all accounts.
    async fn recover(&mut self, target: Option<BackupTarget>) -> Result<(), BackupError> {
        let cx = &self.cx;
        // The change that made this an older copy may not have reached the local replica yet.
        let claims = match cx.target_claims.is_start_waiting() {
            true => claims::load(cx).await?,
            false => cx.target_claims.local_claims(&cx.directory)?,
        };
        let Some(period) = claims.missed_period else { return Ok(()) };

        let recovery = match self.recovery.take().filter(|recovery| recovery.period == period) {
            Some(recovery) => recovery,
            None => {
                let accounts = BTreeSet::from_iter(older_copy::settled_accounts(cx)?);
                Recovery { period, to_pause: accounts.clone(), to_catch_up: accounts, unreadable: BTreeSet::new() }
            }
        };
        let recovery = self.recovery.insert(recovery);

        let mut result = Ok(());
        for account in recovery.to_pause.clone() {
            let account_result = older_copy::pause(cx, account, period).boxed().await;
            if account_result.is_ok() {
                recovery.to_pause.remove(&account);
                cx.target_claims.record_start_progress(&cx.env.clock);
            }
            result = result.and(account_result);
        }

        if let Some(target) = target.filter(|_| !recovery.to_catch_up.is_empty()) {
            let repository = BackupRepository::open(target, &cx.env).await?;
            for account in &recovery.to_catch_up - &recovery.to_pause {
                let mut account_result = older_copy::catch_up(cx, &repository, account, Some(period)).boxed().await;
                if account_result.is_ok() {
                    account_result = older_copy::send_to_cell(cx, account).await.and(account_result);
                }
                if let Ok(is_readable) = account_result {
                    recovery.to_catch_up.remove(&account);
                    recovery.unreadable.extend((!is_readable).then_some(account));
                    cx.target_claims.record_start_progress(&cx.env.clock);
                }
                result = result.and(account_result.map(drop));
            }
        }

        if recovery.unreadable.is_empty() {
            result?;
            return claims::record(cx, ClaimChange::FinishMissedPeriod(period)).await;
        }
        if !claims.has_unreadable_revocations {
            claims::record(cx, ClaimChange::ReportUnreadableRevocations).await?;
        }
        result
    }
}

impl Job for ClaimController {
    const NAME: &'static str = "backup target claims";
    type Error = BackupError;

    async fn step(&mut self) -> Result<Duration, BackupError> {
        if self.next_comparison.is_none() {
            self.cx.target_claims.record_start_progress(&self.cx.env.clock);
        }
        claims::move_file_to_directory(&self.cx).boxed().await?;

        let target = read::backups::backup_config(&self.cx.directory.local_view())?.target;
        let comparison_result = match target.clone() {
            Some(target) => self.compare_if_due(target).boxed().await,
            None => Ok(()),
        };
        self.recover(target).boxed().await?;
        comparison_result?;

        end_start_wait(&self.cx);
        Ok(RECONCILE_INTERVAL)
    }
}

impl Controller for ClaimController {
    const RUNS_ON_HOLD: bool = true;

    fn start_term(&mut self) {
        self.next_comparison = None;
    }
}

fn end_start_wait(cx: &Context) {
    if cx.target_claims.is_start_waiting() {
        cx.target_claims.end_start_wait();
        cx.controller_wakeup.notify_waiters();
    }
}

/// Notices when this process stands still, and bounds the wait at the start. It never uses the target, which may hang.
pub struct PauseDetectionJob(pub Context);

impl Job for PauseDetectionJob {
    const NAME: &'static str = "pause detection";
    type Error = StoreError;

    async fn step(&mut self) -> Result<Duration, StoreError> {
        let Self(cx) = self;
        cx.target_claims.current_run(&cx.env.clock);
        if !cx.target_claims.is_start_waiting() {
            return Ok(PAUSE_CHECK_INTERVAL);
        }

        let has_no_target = cx.directory.raft_replica().status().is_ready
            && read::backups::backup_config(&cx.directory.local_view())?.target.is_none();
        if has_no_target || !is_sole_voter(&cx.directory) {
            end_start_wait(cx);
        } else if cx.target_claims.is_start_overdue(&cx.env.clock) {
            tracing::warn!("starting before the comparison with the backup target has finished");
            end_start_wait(cx);
        }
        Ok(POLL_INTERVAL)
    }
}
