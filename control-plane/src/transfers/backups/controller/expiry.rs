//! Removes the backups of purged accounts once they have [expired](expiry).

use crate::{
    context::{Context, controller::Controller},
    directory::{
        read,
        record::{
            backups::{ExpiringBackups, TargetJob},
            target_claims::TargetRole,
        },
    },
    limits::backups::EXPIRY_CHECK_INTERVAL,
    transfers::backups::{
        command::TargetJobCommand,
        plan::{expiry, target},
    },
};
use bulkhead_api::BackupTarget;
use bulkhead_model::AccountId;
use bulkhead_service::jobs::Job;
use bulkhead_worker::backups::repository::{BackupError, BackupRepository};
use futures::FutureExt as _;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

pub struct BackupExpiryController {
    cx: Context,
    next_step_at: Instant,
    has_last_step_failed: bool,
}

impl BackupExpiryController {
    pub fn new(cx: Context) -> Self {
        Self { next_step_at: cx.env.clock.now(), has_last_step_failed: false, cx }
    }
}

impl Job for BackupExpiryController {
    const NAME: &'static str = "backup expiry";
    type Error = BackupError;

    async fn step(&mut self) -> Result<Duration, BackupError> {
        // The job runner would retry a failed step sooner.
        sleep_until(self.next_step_at).await;
        let result = remove_expired_backups(&self.cx).boxed().await;
        self.next_step_at = self.cx.env.clock.now() + EXPIRY_CHECK_INTERVAL;

        // A single failure is not reported.
        if std::mem::replace(&mut self.has_last_step_failed, result.is_err()) || result.is_ok() {
            target::record_job_error(&self.cx, TargetJob::Expiry, result.as_ref().err()).await?;
        }
        result.map(|()| EXPIRY_CHECK_INTERVAL)
    }
}

impl Controller for BackupExpiryController {
    const WAKES_ON_CHANGE: bool = false;
}

/// Removes all backups that have expired. Uses the target only if some are due.
///
/// # Errors
/// Returns the first failure, after it has tried all accounts.
pub async fn remove_expired_backups(cx: &Context) -> Result<(), BackupError> {
    let view = cx.directory.local_view();
    let Some(target) = read::backups::backup_config(&view)?.target else { return Ok(()) };
    let mut due_accounts = read::backups::all_expiring_backups(&view)?;
    drop(view);

    let now = cx.env.clock.expiry_time();
    due_accounts.retain(|(_, record)| expiry::earliest_expiry(&target, *record) <= now);
    if due_accounts.is_empty() || cx.target_claims.local_claims(&cx.directory)?.role != TargetRole::Writer {
        return Ok(());
    }

    let mut repository = BackupRepository::open(target, &cx.env).await?;
    let mut result = Ok(());
    for (account, record) in due_accounts {
        let account_result = remove_if_expired(cx, &mut repository, account, record).boxed().await;
        result = result.and(account_result);
    }
    result
}

async fn remove_if_expired(
    cx: &Context,
    repository: &mut BackupRepository,
    account: AccountId,
    record: ExpiringBackups,
) -> Result<(), BackupError> {
    match expiry::expires_at(cx, repository, account).await? {
        Some(expires_at) if expires_at > cx.env.clock.expiry_time() => return Ok(()),
        Some(_) => {
            target::claim_ownership(cx, repository).await?;
            // A removal can take long, and a restore may start at any time.
            for (chain, _) in repository.list_chains(account).await? {
                if !may_remove(cx, &repository.target, account, record).await? {
                    return Ok(());
                }
                repository.remove_chain(account, &chain).await?;
            }

            if !may_remove(cx, &repository.target, account, record).await? {
                return Ok(());
            }
            repository.remove_account(account).await?;
            tracing::info!(%account, "removed the expired backups of a purged account");
        }
        None => tracing::info!(%account, "any backups of the purged account are kept until an operator removes them"),
    }

    Ok(cx.propose(TargetJobCommand::EndBackupExpiry { account, purged_at: record.purged_at }).await?)
}

/// Returns whether the directory still allows the removal.
async fn may_remove(
    cx: &Context,
    target: &BackupTarget,
    account: AccountId,
    record: ExpiringBackups,
) -> Result<bool, BackupError> {
    let view = cx.directory.linearizable_view().await?;
    Ok(read::backups::expiring_backups(&view, account)? == Some(record)
        && read::backups::running_restore(&view, account)?.is_none()
        && read::backups::backup_config(&view)?.target.as_ref() == Some(target)
        && !read::is_on_hold(&view)?)
}
