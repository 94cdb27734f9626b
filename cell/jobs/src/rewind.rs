//! Advances running rewinds, which return an account's data to an earlier time. Accounts are served in round-robin
//! order, one page (batch of changes) per step. Runs only on the leader; the index stores the progress of each rewind.

use super::{IndexError, Job, execute, read_blocking};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    index::IndexHandle,
    keys::{self, entry_with_prefix},
    rewind::{self, PlannedRewindPage, Rewind, RewindPage, RewindPageAction, RewindPosition},
    undo::UndoCommand,
};
use bulkhead_cell_limits::{COMMIT_TIMEOUT, undo::REWIND_POLL_INTERVAL};
use bulkhead_cell_ops::control_plane_client::{ClaimError, ControlPlaneClient};
use bulkhead_model::{AccountId, Timestamp, api::cell::RewindEffect};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::Env;
use std::time::Duration;

pub struct RewindJob {
    index: IndexHandle,
    control_plane: ControlPlaneClient,
    env: Env,
    last_account: Option<AccountId>,
}

#[derive(Debug, thiserror::Error)]
pub enum RewindError {
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the name of a deleted bucket cannot be claimed again: {0}")]
    Claim(ClaimError),
}

/// Returns the next account after `last_account` that has a running rewind, with that rewind. Wraps around to the first
/// such account.
fn next_running_rewind(
    view: &dyn StateReader,
    last_account: Option<AccountId>,
) -> Result<Option<(AccountId, Rewind)>, StoreError> {
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    let after =
        last_account.map(|last_account| [keys::undo::running_rewind_marker(last_account).key, vec![0]].concat());
    for from in after.into_iter().chain([keys::undo::RUNNING_REWIND_PREFIX.into()]) {
        cursor.seek(&from)?;
        if let Some((key_suffix, _)) = entry_with_prefix(&*cursor, &keys::undo::RUNNING_REWIND_PREFIX) {
            let account = keys::undo::parse_account(key_suffix)?;
            return Ok(keys::undo::latest_rewind(account).get(view)?.map(|rewind| (account, rewind)));
        }
    }

    Ok(None)
}

/// Protects against data loss in rewinds that were started with data format 12, which cannot pause lifecycle rules or
/// preserve replication rules. If the page would revert the settings of an existing bucket whose lifecycle or
/// replication rules have changed, it is replaced with a page that reports a failure.
fn fail_page_if_rules_changed(
    view: &dyn StateReader,
    account: AccountId,
    target_time: Timestamp,
    planned_page: PlannedRewindPage,
) -> Result<PlannedRewindPage, StoreError> {
    let (RewindPageAction::Bucket { name, .. }, [RewindEffect::Revert]) =
        (&planned_page.page.action, &planned_page.effects[..])
    else {
        return Ok(planned_page);
    };
    let changes = rewind::rule_changes(view, account, name, target_time)?;
    if changes.reactivated_rule_ids.is_empty() && !changes.replication_differs {
        return Ok(planned_page);
    }

    let failure_action = RewindPageAction::RecordFailure(format!(
        "the settings of bucket {name}: its lifecycle or replication rules have changed; start a new rewind"
    ));
    Ok(PlannedRewindPage { page: RewindPage { action: failure_action, ..planned_page.page }, effects: Vec::new() })
}

impl RewindJob {
    pub fn new(index: IndexHandle, control_plane: ControlPlaneClient, env: Env) -> Self {
        Self { index, control_plane, env, last_account: None }
    }

    /// If the page recreates a deleted bucket, reserves (claims) the bucket's name with the control plane. The control
    /// plane later removes a claim for which no bucket was created.
    async fn claim_name_if_recreating_bucket(
        &self,
        account: AccountId,
        PlannedRewindPage { page, effects }: PlannedRewindPage,
    ) -> Result<RewindPage, RewindError> {
        let (RewindPageAction::Bucket { name, .. }, [RewindEffect::Recreate]) = (&page.action, &effects[..]) else {
            return Ok(page);
        };
        let reason =
            match self.control_plane.claim_bucket_name(name, account, self.env.clock.now() + COMMIT_TIMEOUT).await {
                Ok(claim) => {
                    return Ok(RewindPage {
                        action: RewindPageAction::Bucket { name: name.clone(), claim: Some(claim) },
                        ..page
                    });
                }
                Err(ClaimError::NameTaken) => {
                    "the name now belongs to another account, or this account is suspended".into()
                }
                Err(ClaimError::Invalid(reason)) => reason,
                Err(error @ ClaimError::Unavailable(_)) => return Err(RewindError::Claim(error)),
            };

        Ok(RewindPage {
            action: RewindPageAction::RecordFailure(format!("bucket {name}: {reason}")),
            next_position: RewindPosition::after_bucket(name),
            ..page
        })
    }
}

impl Job for RewindJob {
    const NAME: &'static str = "restore";
    type Error = RewindError;

    async fn step(&mut self) -> Result<Duration, RewindError> {
        let view = self.index.local_view();
        let running_rewind = if self.index.replica().is_leader() {
            next_running_rewind(view.reader(), self.last_account)?
        } else {
            None
        };

        let Some((account, Rewind { id, applied_page_count, scope, position, has_data_loss_safeguards, .. })) =
            running_rewind
        else {
            return Ok(REWIND_POLL_INTERVAL);
        };

        self.last_account = Some(account);
        let started_at = self.env.clock.now();
        let planned_page = read_blocking(&self.env.tasks, move || {
            let planned_page = rewind::plan_page(view.reader(), account, &scope, &position)?;
            if has_data_loss_safeguards {
                Ok(planned_page)
            } else {
                fail_page_if_rules_changed(view.reader(), account, scope.target_time, planned_page)
            }
        });

        let page = self.claim_name_if_recreating_bucket(account, planned_page.await?).await?;
        let execute_page = |page| {
            let command = Command::Undo(UndoCommand::ApplyRewindPage {
                account,
                id,
                expected_page_count: applied_page_count,
                page,
            });
            execute(&self.index, command, self.env.clock.now() + COMMIT_TIMEOUT)
        };

        match execute_page(page).await {
            // The bucket was deleted since the page was planned.
            Ok(_) | Err(IndexError::Rejected(Rejection::NoSuchBucket)) => {}
            Err(IndexError::Rejected(rejection)) if rejection.is_final() => {
                execute_page(RewindPage {
                    action: RewindPageAction::RecordFailure(format!("all remaining changes: {rejection}")),
                    compared_count: 0,
                    next_position: RewindPosition::Done,
                })
                .await?;
            }
            Err(error) => return Err(error.into()),
        }

        // Pause for as long as the step took, so that a rewind occupies the Raft log at most half of the time. Cap the
        // pause, so that a stalled step does not double the delay.
        Ok(REWIND_POLL_INTERVAL.min(self.env.clock.now() - started_at))
    }
}
