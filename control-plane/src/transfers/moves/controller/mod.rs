//! Runs a mover for every move that is under way, and looks after the copies that moves leave. On the leader only.
//!
//! Nothing here is needed to go on after a crash: the directory has each move's step, and the cells have the rest.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

mod copies;
pub mod discards;
mod drains;

use super::{
    command::MoveCommand,
    plan::{pace, propose, record, tell},
};
use crate::{
    cell_client::CellError,
    context::{Context, leader::LeaderSchedule},
    directory::{
        DirectoryError, read,
        record::moves::{MoveRecord, Phase, Purpose},
    },
    limits::{MOVE_CHANGE_LOOK, MOVE_RETRY_PAUSE, RECONCILE_INTERVAL, TROUBLE_AFTER},
    transfers::standbys::{self, controller::failovers},
};
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_moves::{Event, Move, Mover, Step, call::Failure};
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use std::collections::BTreeSet;
use tokio::sync::Semaphore;

/// A piece of work, done by a future of its own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Move(AccountId),
    Copy(AccountId, CellId),
    Standby(AccountId, CellId),
    Failover(AccountId),
    Drain(CellId),
    /// Forgets old moves, and begins those that are proposed.
    Upkeep,
}

/// Works until the process stops.
pub async fn run(mut schedule: LeaderSchedule, api: Context) {
    let stopping = api.env.tasks.stopping();
    while schedule.next().await.is_some() {
        if let Some(Some(Err(error))) = stopping.run_until_cancelled(schedule.led(work(&api))).await {
            tracing::warn!(%error, "the moves of accounts could not be read");
        }
    }
}

/// Starts a future for each piece of work that has none, until the directory is in doubt.
async fn work(api: &Context) -> Result<(), DirectoryError> {
    let inspections = Semaphore::new(api.moves.at_once);
    let (mut begun, mut running) = (BTreeSet::new(), FuturesUnordered::new());
    while api.standing.doubt(&api.directory)?.is_none() {
        for work in due(api)?.into_iter().filter(|work| begun.insert(work.clone())) {
            let inspections = &inspections;
            running.push(async move {
                let ended = match &work {
                    Work::Move(account) => drive(api, *account).boxed().await,
                    Work::Copy(account, cell) => copies::keep(api, (*account, cell), inspections).boxed().await,
                    Work::Standby(account, cell) => {
                        standbys::controller::keep(api, (*account, cell), inspections).boxed().await
                    }
                    Work::Failover(account) => failovers::finish(api, *account).boxed().await,
                    Work::Drain(cell) => drains::drain(api, cell).boxed().await,
                    Work::Upkeep => drains::upkeep(api).boxed().await,
                };
                if let Err(error) = ended {
                    tracing::warn!(?work, %error, "will be tried again");
                    tokio::time::sleep(RECONCILE_INTERVAL).await;
                }
                work
            });
        }
        tokio::select! {
            Some(work) = running.next() => drop(begun.remove(&work)),
            () = api.wake.notified() => {}
            () = api.env.clock.pause(RECONCILE_INTERVAL) => {}
        }
    }
    Ok(())
}

fn due(api: &Context) -> Result<Vec<Work>, DirectoryError> {
    let view = api.directory.local_view();
    if crate::recovery::is_on_hold(&view)? {
        return due_on_hold(&view);
    }
    let moves = super::read::all_running(&view)?.into_iter().map(|(account, record)| match record.purpose {
        Purpose::Move | Purpose::Switchover => Work::Move(account),
        Purpose::Failover => Work::Failover(account),
    });
    let copies = read::moves::all_copies(&view)?.into_iter().map(|((account, cell), copy)| match copy.standby {
        Some(_) => Work::Standby(account, cell),
        None => Work::Copy(account, cell),
    });
    let drains = read::moves::drains(&view)?.into_iter().map(|(cell, _)| Work::Drain(cell));
    Ok(moves.chain(copies).chain(drains).chain([Work::Upkeep]).collect())
}

/// While a recovery waits for cells, accounts only fail over, and standbys only follow.
fn due_on_hold(view: &dyn bulkhead_replica::Reader) -> Result<Vec<Work>, DirectoryError> {
    let failovers =
        super::read::all_running(view)?.into_iter().filter(|(_, record)| record.purpose == Purpose::Failover);
    let mut due: Vec<Work> = failovers.map(|(account, _)| Work::Failover(account)).collect();
    for ((account, cell), copy) in read::moves::all_copies(view)? {
        if matches!(copy.phase(), Some(Phase::Copying | Phase::Following)) && read::account(view, account)?.is_some() {
            due.push(Work::Standby(account, cell));
        }
    }
    Ok(due)
}

/// Advances a move until it has ended, or one of its cells has other nodes.
async fn drive(api: &Context, account: AccountId) -> Result<(), CellError> {
    let stored = || {
        let record = read::moves::running(&api.directory.local_view(), account)?;
        Ok::<_, DirectoryError>(record.filter(|record| record.purpose != Purpose::Failover))
    };
    let Some(MoveRecord { state: Move { from, to, began, .. }, .. }) = stored()? else { return Ok(()) };
    let addresses = || Ok::<_, CellError>([api.cells.addresses(&from)?, api.cells.addresses(&to)?]);
    let first = addresses()?;
    let mut mover = Mover::new(api.cells.link(&from, account).await?, api.cells.link(&to, account).await?, pace(api));
    let (directory, mut failing) = (MoveDirectory { api, account }, None);
    while let Some(record) = stored()?.filter(|record| record.state.began == began)
        && addresses()? == first
    {
        // A page may take long, and the move may be cancelled meanwhile. The fence is this mover's own step.
        let goes_on = |now: MoveRecord| now.state == record.state || now.state.step == Step::Fencing;
        let cancelled = async {
            while record.state.step != Step::Copying || stored()?.is_some_and(goes_on) {
                tokio::time::sleep(MOVE_CHANGE_LOOK).await;
            }
            Ok::<_, DirectoryError>(())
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
                failing = None;
                None
            }
            Err(failure) => {
                let since = *failing.get_or_insert(api.env.clock.now());
                tracing::debug!(%account, %failure, "a step of a move will be tried again");
                tokio::time::sleep(MOVE_RETRY_PAUSE).await;
                (api.env.clock.now() >= since + TROUBLE_AFTER).then(|| failure.to_string())
            }
        };
        let expected = mover.expected_pause().map(|pause| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
        if trouble.is_some() != record.trouble.is_some() || expected.is_some() && record.expected_pause_ms.is_none() {
            if let Some(trouble) = &trouble {
                tracing::warn!(%account, %from, %to, trouble, "a move cannot go on at the moment");
            }
            propose(api, MoveCommand::NoteMove { account, trouble, expected_pause_ms: expected }).await?;
        }
    }
    Ok(())
}

struct MoveDirectory<'a> {
    pub api: &'a Context,
    pub account: AccountId,
}

impl bulkhead_moves::Directory for MoveDirectory<'_> {
    fn record(&self, seen: Epoch, event: Event) -> BoxFuture<'_, Result<Move, Failure>> {
        let recorded = async move {
            let now = record(self.api, self.account, seen, event).await;
            let now = now.map_err(|error| Failure::Transient(error.to_string()))?;
            now.map(|record| record.state).ok_or_else(|| Failure::Transient("the directory has no such move".into()))
        };
        recorded.boxed()
    }
}
