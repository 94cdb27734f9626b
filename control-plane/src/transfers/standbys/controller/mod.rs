//! Maintains a standby: prepares its cells, has a worker send the changes, and records the comparison of digests every minute.

mod deposed;
mod failovers;
mod following;
#[cfg(test)]
mod tests;
pub mod transfer;
pub mod workers;
pub mod written_off;

pub use deposed::copy_all as copy_unsent;

use super::{command::StandbyCommand, plan::returned_home};
use crate::{
    cell_client::CellError,
    context::{Context, workers::Failures},
    directory::{
        DirectoryError,
        format::V12,
        read,
        record::moves::{CopyRecord, CopyState, Phase},
    },
    limits::{POLL_PAUSE, TROUBLE_AFTER},
    transfers::moves::{
        self,
        command::MoveCommand,
        controller::discards::{self, Prover},
    },
};
use bulkhead_api::InSync;
use bulkhead_model::{AccountId, CellId, Epoch};
use bulkhead_moves::{
    Link,
    call::{self, Call, Failure},
    discard,
    series::Series,
    standby,
};
use bulkhead_service::fail_point::FailPoint;
use bulkhead_worker::limits::COPY_RETRY_PAUSE;
use following::Following;
use futures::FutureExt as _;
use tokio::sync::Semaphore;
use workers::Comparisons;

pub async fn propose(cx: &Context, command: StandbyCommand) -> Result<(), DirectoryError> {
    let is_step = !matches!(&command, StandbyCommand::NoteStandby { seen: (_, phase), to, .. } if phase == to);
    cx.directory.propose(command).await?;
    if is_step {
        FailPoint::MoveStep.pass();
    }
    Ok(())
}

/// A standby as the directory has it now.
#[derive(PartialEq)]
struct Seen {
    record: CopyRecord,
    /// The account's cell and epoch; `None` if the fleet does not have the account.
    home: Option<(CellId, Epoch)>,
    is_purged: bool,
    /// The account was lost and brought back after this standby was added.
    predates_loss: bool,
    is_moving: bool,
    awaits_transfer: bool,
}

fn look(cx: &Context, account: AccountId, cell: &CellId) -> Result<Option<Seen>, DirectoryError> {
    let view = cx.directory.local_view();
    let Some(record) = read::moves::copy(&view, account, cell)?.filter(|copy| copy.standby.is_some()) else {
        return Ok(None);
    };
    let home = read::account(&view, account)?.map(|known| (known.cell, known.epoch));
    let predates_loss = home.as_ref().is_some_and(|(_, epoch)| record.predates_loss(*epoch));
    let running = read::moves::running(&view, account)?;
    Ok(Some(Seen {
        record,
        home,
        predates_loss,
        is_purged: read::tombstones::purged(&view, account)?.is_some(),
        is_moving: running.is_some(),
        awaits_transfer: running.is_some_and(|running| transfer::is_expected(&running, cx.env.clock.wall())),
    }))
}

/// Waits until a standby's record or account changes, or one of its cells is written off.
async fn changed(cx: &Context, (home, copy): (&Link, &Link), seen: &Seen) -> Result<(), CellError> {
    let mut watch = cx.directory.watch(copy.account);
    while look(cx, copy.account, &copy.cell)?.as_ref() == Some(seen)
        && cx.cells.transfer_addresses(&home.cell)?.is_some()
        && cx.cells.addresses(&copy.cell)?.is_some()
    {
        watch.changed().await;
    }
    Ok(())
}

/// Works on a standby until it is gone, or a move has taken it over.
async fn keep(
    cx: &Context,
    (account, cell): (AccountId, &CellId),
    inspections: &Semaphore,
    comparisons: &Comparisons,
) -> Result<(), CellError> {
    let prover = Prover::new(cx, inspections);
    let mut keeper = Keeper { cx, account, cell, prover, comparisons, following: None, is_pinned: false };
    let mut failures = Failures::default();
    while let Some(seen) = look(cx, account, cell)? {
        let Err(failure) = keeper.step(&seen).await? else {
            failures.clear();
            continue;
        };
        // The first reason stays while the standby only waits. Later ones tell the operator why it is kept, and what to do.
        let is_news = match seen.record.phase().filter(|_| seen.home.is_some()) {
            Some(Phase::Clearing) | None => seen.record.trouble != Some(failure.to_string()),
            Some(Phase::Deposed | Phase::Copying | Phase::Following) => seen.record.trouble.is_none(),
        };
        if failures.persist(&cx.env.clock) && is_news {
            tracing::warn!(%account, %cell, %failure, "could not update or delete a standby");
            match seen.record.phase() {
                Some(phase) => keeper.note(&seen, phase, in_sync(&seen), Some(failure.to_string())).await?,
                None => keeper.give_up(&seen, Some(failure.to_string())).await?,
            }
        }
        tokio::time::sleep(COPY_RETRY_PAUSE).await;
    }
    Ok(())
}

fn in_sync(seen: &Seen) -> Option<InSync> {
    seen.record.standby?.in_sync
}

/// Prepares both cells for a new job, and stops earlier ones.
async fn prepare(cx: &Context, seen: &Seen, home: &Link, copy: &Link) -> Result<Series, Failure> {
    let transient = |failure: Failure| Failure::Transient(failure.to_string());
    if let Some(other) =
        other_source(cx, seen, home, copy).await.map_err(|error| Failure::Transient(error.to_string()))?
    {
        return Err(Failure::Permanent(format!("the standby has been following cell {other}")));
    }

    let status = standby::prepare(home, copy, seen.record.began).await.map_err(transient)?;
    if status.read_to.is_none() && seen.record.phase() == Some(Phase::Following) {
        return Err(Failure::Permanent("the standby's cell has lost its copy".into()).of(&copy.cell));
    }
    Series::begin(copy, seen.record.began).await.map_err(transient)
}

/// A recovered directory may not know that the account had left for a cell that is now silent or has lost changes.
async fn other_source(cx: &Context, seen: &Seen, home: &Link, copy: &Link) -> Result<Option<CellId>, CellError> {
    let is_on_hold = read::is_on_hold(&cx.directory.local_view()).map_err(DirectoryError::from)?;
    let is_doubtful = is_on_hold || seen.record.trouble.is_some() || in_sync(seen).is_none();
    if is_doubtful
        && seen.record.phase() == Some(Phase::Following)
        && let Some(source) = cx.cells.source_of_copy(&copy.cell, copy.account).await?
        && source != home.cell
        && !matches!(cx.cells.latest_recovery(&source).await, Ok(None))
    {
        return Ok(Some(source));
    }
    Ok(None)
}

struct Keeper<'a> {
    cx: &'a Context,
    account: AccountId,
    cell: &'a CellId,
    prover: Prover<'a>,
    comparisons: &'a Comparisons,
    /// `None` after a failure.
    following: Option<Following>,
    /// Whether the account's cell has confirmed the pin since the job began.
    is_pinned: bool,
}

type Stepped = Result<Result<(), Failure>, CellError>;

impl Keeper<'_> {
    async fn note(
        &mut self,
        seen: &Seen,
        to: Phase,
        in_sync: Option<InSync>,
        trouble: Option<String>,
    ) -> Result<(), DirectoryError> {
        let Some(phase) = seen.record.phase() else { return Ok(()) };
        let account = self.account;
        let cell = self.cell.clone();
        let seen = (seen.record.began, phase);
        propose(self.cx, StandbyCommand::NoteStandby { account, cell, seen, to, in_sync, trouble }).await
    }

    async fn step(&mut self, seen: &Seen) -> Stepped {
        let cx = self.cx;
        let account = self.account;
        let phase = seen.record.phase();
        let home = match &seen.home {
            Some((home, _)) => cx.cells.link(home, account).await?,
            None => None,
        };
        let copy = cx.cells.link(self.cell, account).await?;
        let following = self.following.take().filter(|_| matches!(phase, Some(Phase::Copying | Phase::Following)));
        let (Some(phase), Some(copy)) = (phase, &copy) else { return self.delete(seen, home, copy).await };
        let home = match home {
            _ if phase == Phase::Deposed => {
                return match deposed::depose(cx, copy, home.as_ref()).boxed().await? {
                    Ok(next) => Ok(Ok(self.note(seen, next, None, None).await?)),
                    Err(failure) => Ok(Err(failure)),
                };
            }
            Some(home) => home,
            None => match returned_home(cx, account).boxed().await {
                Ok(Some(returned)) if phase == Phase::Copying => returned,
                Ok(Some(_)) if seen.is_purged => return Ok(Err(discards::locked_copy(copy))),
                // The copy's key must not outlive a deleted account.
                Ok(None) if seen.is_purged => return self.delete(seen, None, Some(copy.clone())).await,
                Ok(_) => return Ok(Err(discards::last_copy(account, self.cell))),
                Err(failure) => return Ok(Err(failure)),
            },
        };
        if seen.predates_loss {
            if phase != Phase::Clearing {
                return Ok(Ok(self.note(seen, Phase::Clearing, None, None).await?));
            }
            return Ok(Err(discards::predates_loss(copy, &home.cell)));
        }
        if phase == Phase::Clearing && seen.awaits_transfer {
            tokio::time::sleep(POLL_PAUSE).await;
            return Ok(Ok(()));
        }
        if phase == Phase::Clearing {
            return match self.clear(seen, Some(&home), Some(copy)).await? {
                Ok(true) => Ok(Ok(self.note(seen, Phase::Copying, None, None).await?)),
                unfinished => Ok(unfinished.map(drop)),
            };
        }
        let mut following = match following.filter(|job| job.can_continue(&home.cell, seen.record.began)) {
            Some(following) => following,
            None => match prepare(cx, seen, &home, copy).boxed().await {
                Ok(_) if look(cx, account, self.cell)?.as_ref() != Some(seen) => return Ok(Ok(())),
                Ok(series) => {
                    self.is_pinned = false;
                    Following::start(cx, (&home, copy), series)
                }
                Err(failure) => return self.record(seen, phase, (&home, copy), Err(failure)).boxed().await,
            },
        };
        let outcome = tokio::select! {
            biased;
            changed = changed(cx, (&home, copy), seen) => changed.map(|()| None)?,
            outcome = following.next(&cx.env.clock) => Some(outcome),
        };
        self.following = outcome.as_ref().is_none_or(Result::is_ok).then_some(following);
        let Some(outcome) = outcome else { return Ok(Ok(())) };
        self.record(seen, phase, (&home, copy), outcome).boxed().await
    }

    /// Records the job's progress or failure.
    async fn record(
        &mut self,
        seen: &Seen,
        phase: Phase,
        (home, copy): (&Link, &Link),
        outcome: Result<Option<InSync>, Failure>,
    ) -> Stepped {
        let cx = self.cx;
        let account = self.account;
        if matches!(outcome, Ok(Some(_))) && !self.is_pinned {
            // The pin keeps the account off its cell's endpoint. A copy that a switchover left behind may lack one.
            if let Err(why) = home.call::<()>(&Call::Pin { follower: copy.follower() }).await {
                self.following = None;
                return Ok(Err(Failure::Transient(why.to_string())));
            }
            self.is_pinned = true;
        }
        let is_routine = phase == Phase::Following && in_sync(seen).is_some() && seen.record.trouble.is_none();
        match outcome {
            Ok(Some(in_sync)) if is_routine && cx.directory.replica().version() >= V12 => {
                self.comparisons.lock().insert((account, self.cell.clone()), (seen.record.began, in_sync));
            }
            Ok(Some(in_sync)) => self.note(seen, Phase::Following, Some(in_sync), None).await?,
            Ok(None) if seen.record.trouble.is_some() => self.note(seen, phase, in_sync(seen), None).await?,
            Ok(None) => {}
            // The only copy of an account must not be deleted because its cell has lost it, or because it is leaving.
            Err(Failure::Permanent(why))
                if discard::served_epoch(home).await.is_ok()
                    && look(cx, account, self.cell)?.as_ref() == Some(seen)
                    && !seen.is_moving =>
            {
                tracing::warn!(%account, cell = %self.cell, why, "a standby cannot be updated and will be rebuilt");
                self.note(seen, Phase::Clearing, None, Some(why)).await?;
                tokio::time::sleep(TROUBLE_AFTER).await;
            }
            Err(failure) => return Ok(Err(failure)),
        }
        Ok(Ok(()))
    }

    async fn give_up(&mut self, seen: &Seen, trouble: Option<String>) -> Result<(), DirectoryError> {
        let account = self.account;
        let cell = self.cell.clone();
        let began = seen.record.began;
        let state = CopyState::Unwanted;
        moves::plan::propose(self.cx, MoveCommand::NoteCopy { account, cell, began, state, trouble }).await
    }

    async fn delete(&mut self, seen: &Seen, home: Option<Link>, copy: Option<Link>) -> Stepped {
        let account = self.account;
        let cell = self.cell.clone();
        let began = seen.record.began;
        if seen.record.state != CopyState::Unwanted {
            tracing::warn!(%account, %cell, "removing a standby, because its cell was written off or its account was deleted");
            return Ok(Ok(self.give_up(seen, None).await?));
        }
        match self.clear(seen, home.as_ref(), copy.as_ref()).await? {
            Ok(true) => Ok(Ok(moves::plan::propose(self.cx, MoveCommand::ForgetCopy { account, cell, began }).await?)),
            unfinished => Ok(unfinished.map(drop)),
        }
    }

    /// Works on the proof for deleting the copy, and deletes it then. Returns whether it is gone. A cell that is written off is `None`.
    async fn clear(
        &mut self,
        seen: &Seen,
        home: Option<&Link>,
        copy: Option<&Link>,
    ) -> Result<Result<bool, Failure>, CellError> {
        let proven = match copy {
            Some(copy) => match self.prover.advance(copy).boxed().await? {
                Ok(Some(proof)) => Some((copy, proof)),
                unproven => return Ok(unproven.map(|_| false)),
            },
            None => None,
        };
        // A move or a failover may have taken over the copy meanwhile.
        if look(self.cx, self.account, self.cell)?.as_ref() != Some(seen) {
            return Ok(Ok(false));
        }
        let cell = self.cell;
        let deleted = async {
            if let Some(home) = home {
                home.call::<()>(&Call::Unfollow { follower: call::follower(cell) }).await?;
            }
            match proven {
                Some((copy, proof)) => discard::forget(copy, proof).await,
                None => Ok(()),
            }
        };
        Ok(deleted.await.map(|()| true))
    }
}
