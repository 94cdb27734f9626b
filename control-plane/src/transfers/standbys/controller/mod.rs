//! Maintains a standby: makes the initial copy, sends new changes, and compares digests every minute.

mod deposed;
mod failovers;
#[cfg(test)]
mod tests;
pub mod workers;

use super::command::StandbyCommand;
use crate::{
    cell_client::CellError,
    context::{Context, workers::Failures},
    directory::{
        DirectoryError, read,
        record::moves::{CopyRecord, CopyState, Phase},
    },
    limits::{
        COPY_RETRY_PAUSE, TROUBLE_AFTER,
        standbys::{CANARY_BYTES, COMPARE_EVERY, FOLLOW_PAUSE_MAX, FOLLOW_PAUSE_MIN},
    },
    transfers::moves::{
        self,
        command::MoveCommand,
        controller::discards::{self, Prover},
        plan::pace,
    },
};
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::InSync};
use bulkhead_moves::{
    Link,
    call::{self, Call, Chunk, Failure, Status},
    discard, standby,
};
use bulkhead_service::fail_point::FailPoint;
use std::time::Duration;
use tokio::{sync::Semaphore, time::Instant};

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
}

fn look(cx: &Context, account: AccountId, cell: &CellId) -> Result<Option<Seen>, DirectoryError> {
    let view = cx.directory.local_view();
    let Some(record) = read::moves::copy(&view, account, cell)?.filter(|copy| copy.standby.is_some()) else {
        return Ok(None);
    };
    let home = read::account(&view, account)?.map(|known| (known.cell, known.epoch));
    let predates_loss = home.as_ref().is_some_and(|(_, epoch)| record.predates_loss(*epoch));
    Ok(Some(Seen {
        record,
        home,
        predates_loss,
        is_purged: read::tombstones::purged(&view, account)?.is_some(),
        is_moving: read::moves::running(&view, account)?.is_some(),
    }))
}

/// Works on a standby until it is gone, or a move has taken it over.
pub async fn keep(
    cx: &Context,
    (account, cell): (AccountId, &CellId),
    inspections: &Semaphore,
) -> Result<(), CellError> {
    let prover = Prover::new(cx, inspections);
    let mut keeper = Keeper { cx, account, cell, prover, prepared: None, compared: None, pause: FOLLOW_PAUSE_MIN };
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

struct Keeper<'a> {
    cx: &'a Context,
    account: AccountId,
    cell: &'a CellId,
    prover: Prover<'a>,
    /// The links to account and copy, and the copy as it was last seen. `None` after a failure.
    prepared: Option<(Link, Link, Status)>,
    /// When the digests were last equal.
    compared: Option<Instant>,
    pause: Duration,
}

type Stepped = Result<Result<(), Failure>, CellError>;

impl Keeper<'_> {
    async fn note(
        &self,
        seen: &Seen,
        to: Phase,
        in_sync: Option<InSync>,
        trouble: Option<String>,
    ) -> Result<(), DirectoryError> {
        let Some(phase) = seen.record.phase() else { return Ok(()) };
        let (account, cell, seen) = (self.account, self.cell.clone(), (seen.record.began, phase));
        propose(self.cx, StandbyCommand::NoteStandby { account, cell, seen, to, in_sync, trouble }).await
    }

    async fn step(&mut self, seen: &Seen) -> Stepped {
        let (cx, account, phase) = (self.cx, self.account, seen.record.phase());
        let home = match &seen.home {
            Some((home, _)) => cx.cells.link(home, account).await?,
            None => None,
        };
        let (copy, prepared) = (cx.cells.link(self.cell, account).await?, self.prepared.take());
        let (Some(phase), Some(copy)) = (phase, &copy) else { return self.delete(seen, home, copy).await };
        let home = match home {
            _ if phase == Phase::Deposed => {
                return match deposed::depose(cx, copy, home.as_ref()).await? {
                    Ok(next) => Ok(Ok(self.note(seen, next, None, None).await?)),
                    Err(failure) => Ok(Err(failure)),
                };
            }
            Some(home) => home,
            // The copy's key must not outlive a deleted account.
            None if seen.is_purged => {
                return self.delete(seen, None, Some(copy.clone())).await;
            }
            None => return Ok(Err(discards::last_copy(account, self.cell))),
        };
        if seen.predates_loss {
            if phase != Phase::Clearing {
                return Ok(Ok(self.note(seen, Phase::Clearing, None, None).await?));
            }
            return Ok(Err(discards::predates_loss(copy, &home.cell)));
        }
        if phase == Phase::Clearing {
            self.compared = None;
            return match self.clear(seen, Some(&home), Some(copy)).await? {
                Ok(true) => Ok(Ok(self.note(seen, Phase::Copying, None, None).await?)),
                unfinished => Ok(unfinished.map(drop)),
            };
        }
        match self.follow(seen, prepared.filter(|(of, ..)| of.cell == home.cell), (home.clone(), copy.clone())).await {
            Ok(Some(in_sync)) => self.note(seen, Phase::Following, Some(in_sync), None).await?,
            Ok(None) if seen.record.trouble.is_some() => self.note(seen, phase, in_sync(seen), None).await?,
            Ok(None) => {}
            // The only copy of an account must not be deleted because its cell has lost it, or because it is leaving.
            Err(Failure::Permanent(why))
                if discard::served_epoch(&home).await.is_ok()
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

    /// Transfers one page. Returns the position if the digests were compared.
    async fn follow(
        &mut self,
        seen: &Seen,
        prepared: Option<(Link, Link, Status)>,
        links: (Link, Link),
    ) -> Result<Option<InSync>, Failure> {
        let (clock, began) = (&self.cx.env.clock, seen.record.began);
        // Reuse the previous links, which remember the responsive nodes.
        let (home, copy, status) = match prepared {
            Some(prepared) => prepared,
            None => {
                let prepared = standby::prepare(&links.0, &links.1, began).await;
                let status = prepared.map_err(|failure| Failure::Transient(failure.to_string()))?;
                if status.read_to.is_none() && seen.record.phase() == Some(Phase::Following) {
                    return Err(Failure::Permanent("the standby's cell has lost its copy".into()).of(self.cell));
                }
                (links.0, links.1, status)
            }
        };
        let (at, step) = (clock.wall(), status.step);
        let proves = self.compared.is_none_or(|compared| clock.now() >= compared + COMPARE_EVERY);
        let followed = standby::follow((&home, &copy), began, status, proves, &pace(self.cx)).await?;
        let in_sync = InSync { position: followed.status.read_to.unwrap_or(0), at };
        if followed.is_proven {
            if self.compared.is_none() {
                // The pin keeps the account off its cell's endpoint. A copy that a switchover left behind may lack one.
                let pinned = home.call::<()>(&Call::Pin { follower: copy.follower() }).await;
                pinned.map_err(|why| Failure::Transient(why.to_string()))?;
            }
            let mut bytes = vec![0; CANARY_BYTES];
            self.cx.env.rng.fill(&mut bytes);
            standby::canary(&copy, Chunk::new(bytes.into()))
                .await
                .map_err(|why| Failure::Transient(why.to_string()))?;
            self.compared = Some(clock.now());
        } else if followed.has_caught_up {
            let is_idle = followed.status.step == step && !proves;
            self.pause = if is_idle { (self.pause * 2).min(FOLLOW_PAUSE_MAX) } else { FOLLOW_PAUSE_MIN };
            tokio::time::sleep(self.pause).await;
        }
        self.prepared = Some((home, copy, followed.status));
        Ok(followed.is_proven.then_some(in_sync))
    }

    async fn give_up(&self, seen: &Seen, trouble: Option<String>) -> Result<(), DirectoryError> {
        let (account, cell, began, state) = (self.account, self.cell.clone(), seen.record.began, CopyState::Unwanted);
        moves::plan::propose(self.cx, MoveCommand::NoteCopy { account, cell, began, state, trouble }).await
    }

    async fn delete(&mut self, seen: &Seen, home: Option<Link>, copy: Option<Link>) -> Stepped {
        let (account, cell, began) = (self.account, self.cell.clone(), seen.record.began);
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
            Some(copy) => match self.prover.advance(copy).await? {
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
