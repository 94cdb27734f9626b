//! Advances each active move of an account, and maintains the copies that moves leave in their source cells. Runs only
//! on the leader.
//!
//! Keeps no durable state. After a crash, each move resumes from the state in the directory and the cells.

pub mod discard_proofs;
mod drains;
pub mod jobs;
mod kept_copies;
#[cfg(test)]
mod tests;

use super::{
    command::MoveCommand,
    plan::{log_move_result, move_throttle, record_move_event},
};
use crate::{
    cell_client::CellError,
    context::{
        Context,
        task_pool::{FailureStreak, TaskPool},
    },
    directory::{
        DirectoryError, read,
        record::moves::{MovePurpose, MoveRecord},
    },
    limits::MOVE_RETRY_PAUSE,
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_transfer::{
    Move, MoveEvent, MoveStep, Mover,
    call::{self, Call, TransferFailure},
};
use futures::{FutureExt as _, future::BoxFuture};
use jobs::{ChangeStandbySourceFn, DueCopies, MoveWorkers};
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::Semaphore;

/// A unit of work that runs as its own future.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Move(AccountId),
    MaintainKeptCopy(AccountId, CellId),
    Drain(CellId),
    /// Deletes the records of old moves, and starts moves that rebalance the fleet.
    Maintenance,
}

/// The controller of moves, drains and kept copies.
pub struct MoveController {
    /// Limits the number of accounts whose data is verified at the same time.
    verification_permits: Arc<Semaphore>,
    due_copies: DueCopies,
    change_standby_source: ChangeStandbySourceFn,
}

impl MoveController {
    pub fn new(verification_permits: Arc<Semaphore>, change_standby_source: ChangeStandbySourceFn) -> Self {
        Self { verification_permits, due_copies: DueCopies::default(), change_standby_source }
    }
}

impl TaskPool for MoveController {
    const NAME: &'static str = "moves";
    type Work = Work;
    type Error = CellError;

    fn due_work(&mut self, cx: &Context, running: &BTreeSet<Work>) -> Result<Vec<Work>, DirectoryError> {
        let view = &cx.directory.local_view();
        let moves =
            super::read::running_moves(view)?.into_iter().filter(|(_, record)| record.purpose != MovePurpose::Failover);
        let moves = moves.map(|(account, _)| Work::Move(account));
        let drains = read::moves::drains(view)?.into_iter().map(|(cell, _)| Work::Drain(cell));
        let copy_work = |(account, cell)| Work::MaintainKeptCopy(account, cell);
        let due_copies = self.due_copies.take_not_running(cx, |id| running.contains(&copy_work(id)))?;
        let due_copies = due_copies.into_iter().filter(|(_, copy)| copy.standby.is_none()).map(|(id, _)| copy_work(id));
        Ok(moves.chain(due_copies).chain(drains).chain([Work::Maintenance]).collect())
    }

    fn create_task(&self, cx: Context, work: Work) -> BoxFuture<'static, Result<(), CellError>> {
        let verification_permits = Arc::clone(&self.verification_permits);
        let change_standby_source = self.change_standby_source;
        match work {
            Work::Move(account) => async move { run_move(&cx, account, change_standby_source).boxed().await }.boxed(),
            Work::MaintainKeptCopy(account, cell) => {
                self.due_copies.requeue_when_done((account, cell.clone()), async move {
                    kept_copies::maintain_copy(&cx, (account, &cell), &verification_permits).boxed().await
                })
            }
            Work::Drain(cell) => async move { drains::drain(&cx, &cell).boxed().await }.boxed(),
            Work::Maintenance => async move { drains::run_maintenance(&cx).boxed().await }.boxed(),
        }
    }

    fn reset(&mut self) {
        self.due_copies.mark_all_due();
    }
}

/// Advances a move until it finishes or the node addresses of either cell change.
async fn run_move(
    cx: &Context,
    account: AccountId,
    change_standby_source: ChangeStandbySourceFn,
) -> Result<(), CellError> {
    let load_record = || {
        let record = read::moves::running_move(&cx.directory.local_view(), account)?;
        Ok::<_, DirectoryError>(record.filter(|record| record.purpose != MovePurpose::Failover))
    };

    let Some(MoveRecord { state: Move { from, to, start_epoch: copy_epoch, .. }, .. }) = load_record()? else {
        return Ok(());
    };
    let addresses = || Ok::<_, CellError>([cx.cell_admin.admin_addresses(&from)?, cx.cell_admin.admin_addresses(&to)?]);
    let initial_addresses = addresses()?;
    let source = cx.cell_admin.transfer_client(&from, account).await?;
    let target = cx.cell_admin.transfer_client(&to, account).await?;

    let mut mover = Mover::new(
        source,
        target,
        move_throttle(cx),
        Box::new(MoveWorkers { cx: cx.clone(), account, change_standby_source }),
    );

    let mut account_watch = cx.directory.watch_account(account);
    let directory = MoveDirectory { cx, account };
    let mut failure_streak = FailureStreak::default();
    while let Some(record) = load_record()?.filter(|record| record.state.start_epoch == copy_epoch)
        && addresses()? == initial_addresses
    {
        // Watch the directory for a cancellation of the move, because the transfer worker's next report can take a long
        // time. A change of the step to `Fencing` is not a cancellation, because `mover` records that change itself.
        let is_still_current =
            |current: MoveRecord| current.state == record.state || current.state.step == MoveStep::Fencing;
        let cancelled = async {
            while record.state.step != MoveStep::Copying
                || load_record()?.is_some_and(is_still_current) && addresses()? == initial_addresses
            {
                account_watch.changed().await;
            }
            Ok::<_, CellError>(())
        };

        let result = tokio::select! {
            result = mover.advance(&record.state, &directory) => result,
            cancelled = cancelled => cancelled.map(|()| Ok(record.state.clone()))?,
        };

        let stall_reason = match result {
            Ok(state) if state != record.state => {
                log_move_result(account, &state);
                continue;
            }
            Ok(_) => {
                failure_streak.record_success();
                None
            }
            Err(failure) => {
                tracing::debug!(%account, %failure, "a move step failed and will be retried");
                tokio::time::sleep(MOVE_RETRY_PAUSE).await;
                failure_streak.record_failure(&cx.env.clock).then(|| failure.to_string())
            }
        };

        let expected_pause_ms =
            mover.expected_pause().map(|pause| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
        if stall_reason.is_some() != record.last_error.is_some()
            || expected_pause_ms.is_some() && record.expected_pause_ms.is_none()
        {
            if let Some(stall_reason) = &stall_reason {
                tracing::warn!(%account, %from, %to, trouble = stall_reason, "a move is stalled");
            }
            cx.propose(MoveCommand::RecordMoveProgress { account, last_error: stall_reason, expected_pause_ms })
                .await?;
        }
    }

    Ok(())
}

/// Registers a permanent change feed consumer in the source cell of a switchover (a planned move to a standby). This
/// marks the cell's copy as a standby, so that a recovery of the directory finds it.
async fn mark_source_as_standby(cx: &Context, account: AccountId) -> anyhow::Result<()> {
    let running_move = read::moves::running_move(&cx.directory.local_view(), account)?;
    if let Some(MoveRecord { state, purpose: MovePurpose::Switchover, .. }) = running_move
        && let Some(source) = cx.cell_admin.transfer_client(&state.from, account).await?
    {
        source
            .call::<()>(&Call::AddPermanentFeedConsumer { feed_consumer: call::feed_consumer_name(&state.to) })
            .await?;
    }
    Ok(())
}

struct MoveDirectory<'a> {
    cx: &'a Context,
    account: AccountId,
}

impl bulkhead_transfer::MoveDirectory for MoveDirectory<'_> {
    fn record(&self, expected_epoch: Epoch, event: MoveEvent) -> BoxFuture<'_, Result<Move, TransferFailure>> {
        let record_future = async move {
            if let MoveEvent::Finish { .. } = event
                && let Err(error) = mark_source_as_standby(self.cx, self.account).await
            {
                tracing::warn!(account = %self.account, %error, "the source of a switchover will become a standby \
                    later");
            }

            let updated_move = record_move_event(self.cx, self.account, expected_epoch, event).await;
            let updated_move = updated_move.map_err(|error| TransferFailure::Transient(error.to_string()))?;
            updated_move
                .map(|record| record.state)
                .ok_or_else(|| TransferFailure::Transient("the move was not found in the directory".into()))
        };

        record_future.boxed()
    }
}
