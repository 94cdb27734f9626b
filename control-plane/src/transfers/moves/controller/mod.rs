//! Runs a mover for each active move, and maintains kept copies. Runs only on the leader.
//!
//! Keeps no durable state. After a crash, each move resumes from the state in the directory and the cells.

mod copies;
pub mod discards;
mod drains;
pub mod jobs;
#[cfg(test)]
mod tests;

use super::{
    command::MoveCommand,
    plan::{pace, propose, record, tell},
};
use crate::{
    cell_client::CellError,
    context::{
        Context,
        workers::{Failures, Pool},
    },
    directory::{
        DirectoryError, read,
        record::moves::{MoveRecord, Purpose},
    },
    limits::MOVE_RETRY_PAUSE,
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_moves::{
    Event, Move, Mover, Step,
    call::{self, Call, Failure},
};
use futures::{FutureExt as _, future::BoxFuture};
use jobs::{DueCopies, MoveWorkers, TransferStandbys};
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::Semaphore;

/// A piece of work, done by a future of its own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Move(AccountId),
    Copy(AccountId, CellId),
    Drain(CellId),
    /// Forgets old moves, and begins those that are proposed.
    Upkeep,
}

/// The controller of moves, drains and kept copies.
pub struct Movers {
    /// Bounds how many accounts are read in full at a time.
    inspections: Arc<Semaphore>,
    copies: DueCopies,
    transfer_standbys: TransferStandbys,
}

impl Movers {
    pub fn new(inspections: Arc<Semaphore>, transfer_standbys: TransferStandbys) -> Self {
        Self { inspections, copies: DueCopies::default(), transfer_standbys }
    }
}

impl Pool for Movers {
    const NAME: &'static str = "moves";
    type Work = Work;
    type Error = CellError;

    fn due(&mut self, cx: &Context, running: &BTreeSet<Work>) -> Result<Vec<Work>, DirectoryError> {
        let view = &cx.directory.local_view();
        let moves =
            super::read::all_running(view)?.into_iter().filter(|(_, record)| record.purpose != Purpose::Failover);
        let moves = moves.map(|(account, _)| Work::Move(account));
        let drains = read::moves::drains(view)?.into_iter().map(|(cell, _)| Work::Drain(cell));
        let work = |(account, cell)| Work::Copy(account, cell);
        let copies = self.copies.take(cx, |id| running.contains(&work(id)))?;
        let copies = copies.into_iter().filter(|(_, copy)| copy.standby.is_none()).map(|(id, _)| work(id));
        Ok(moves.chain(copies).chain(drains).chain([Work::Upkeep]).collect())
    }

    fn worker(&self, cx: Context, work: Work) -> BoxFuture<'static, Result<(), CellError>> {
        let inspections = Arc::clone(&self.inspections);
        let transfer_standbys = self.transfer_standbys;
        match work {
            Work::Move(account) => async move { drive(&cx, account, transfer_standbys).boxed().await }.boxed(),
            Work::Copy(account, cell) => self.copies.run((account, cell.clone()), async move {
                copies::keep(&cx, (account, &cell), &inspections).boxed().await
            }),
            Work::Drain(cell) => async move { drains::drain(&cx, &cell).boxed().await }.boxed(),
            Work::Upkeep => async move { drains::upkeep(&cx).boxed().await }.boxed(),
        }
    }

    fn reset(&mut self) {
        self.copies.reset();
    }
}

/// Advances a move until it finishes or the membership of either cell changes.
async fn drive(cx: &Context, account: AccountId, transfer_standbys: TransferStandbys) -> Result<(), CellError> {
    let stored = || {
        let record = read::moves::running(&cx.directory.local_view(), account)?;
        Ok::<_, DirectoryError>(record.filter(|record| record.purpose != Purpose::Failover))
    };
    let Some(MoveRecord { state: Move { from, to, began, .. }, .. }) = stored()? else { return Ok(()) };
    let addresses = || Ok::<_, CellError>([cx.cells.addresses(&from)?, cx.cells.addresses(&to)?]);
    let first = addresses()?;
    let source = cx.cells.link(&from, account).await?;
    let target = cx.cells.link(&to, account).await?;
    let mut mover =
        Mover::new(source, target, pace(cx), Box::new(MoveWorkers { cx: cx.clone(), account, transfer_standbys }));
    let mut watch = cx.directory.watch(account);
    let directory = MoveDirectory { cx, account };
    let mut failures = Failures::default();
    while let Some(record) = stored()?.filter(|record| record.state.began == began)
        && addresses()? == first
    {
        // Watch for cancellation, because the next report can take a long time. The transition to `Fencing` is made by this mover itself.
        let goes_on = |now: MoveRecord| now.state == record.state || now.state.step == Step::Fencing;
        let cancelled = async {
            while record.state.step != Step::Copying || stored()?.is_some_and(goes_on) && addresses()? == first {
                watch.changed().await;
            }
            Ok::<_, CellError>(())
        };
        let advanced = tokio::select! {
            advanced = mover.advance(&record.state, &directory) => advanced,
            cancelled = cancelled => cancelled.map(|()| Ok(record.state.clone()))?,
        };
        let trouble = match advanced {
            Ok(state) if state != record.state => {
                tell(account, &state);
                continue;
            }
            Ok(_) => {
                failures.clear();
                None
            }
            Err(failure) => {
                tracing::debug!(%account, %failure, "a move step failed and will be retried");
                tokio::time::sleep(MOVE_RETRY_PAUSE).await;
                failures.persist(&cx.env.clock).then(|| failure.to_string())
            }
        };
        let expected = mover.expected_pause().map(|pause| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
        if trouble.is_some() != record.trouble.is_some() || expected.is_some() && record.expected_pause_ms.is_none() {
            if let Some(trouble) = &trouble {
                tracing::warn!(%account, %from, %to, trouble, "a move is stalled");
            }
            propose(cx, MoveCommand::NoteMove { account, trouble, expected_pause_ms: expected }).await?;
        }
    }
    Ok(())
}

/// Tells the source of a switchover that its copy is a standby, so that a recovery of the directory finds it.
async fn mark_standby(cx: &Context, account: AccountId) -> anyhow::Result<()> {
    let running = read::moves::running(&cx.directory.local_view(), account)?;
    if let Some(MoveRecord { state, purpose: Purpose::Switchover, .. }) = running
        && let Some(source) = cx.cells.link(&state.from, account).await?
    {
        source.call::<()>(&Call::Pin { follower: call::follower(&state.to) }).await?;
    }
    Ok(())
}

struct MoveDirectory<'a> {
    cx: &'a Context,
    account: AccountId,
}

impl bulkhead_moves::Directory for MoveDirectory<'_> {
    fn record(&self, seen: Epoch, event: Event) -> BoxFuture<'_, Result<Move, Failure>> {
        let recorded = async move {
            if let Event::Finish { .. } = event
                && let Err(error) = mark_standby(self.cx, self.account).await
            {
                tracing::warn!(account = %self.account, %error, "the source of a switchover will become a standby later");
            }
            let now = record(self.cx, self.account, seen, event).await;
            let now = now.map_err(|error| Failure::Transient(error.to_string()))?;
            now.map(|record| record.state)
                .ok_or_else(|| Failure::Transient("the move was not found in the directory".into()))
        };
        recorded.boxed()
    }
}
