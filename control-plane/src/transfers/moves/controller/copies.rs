//! Keeps the copy left by a move up to date, and deletes it when it expires.
//!
//! Deleting a copy requires a proof from [`super::discards`].

use super::{discards::Prover, jobs};
use crate::{
    accounts::plan::lost_changes,
    cell_client::CellError,
    context::{Context, workers::Failures},
    directory::{
        DirectoryError, read,
        record::moves::{CopyRecord, CopyState},
    },
    dispatch::Job,
    limits::COPY_EXPIRY_LOOK,
    transfers::moves::{command::MoveCommand, plan::propose},
};
use bulkhead_model::{
    AccountId, CellId, Epoch,
    error_text::{self, DECISION_NEEDED},
};
use bulkhead_moves::{
    Link,
    call::{self, Call, Failure},
    discard::{self, DiscardProof},
    series::Series,
};
use bulkhead_worker::{limits::COPY_RETRY_PAUSE, moves::task::UpdateKeptCopy};
use futures::FutureExt as _;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The next thing to do with a copy.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    Follow,
    DiscardIfProven,
    /// The account was lost and restored after this copy was made, so the copy may have data that the account lacks.
    AwaitRelease,
    /// The copy no longer follows the account, which may have lost changes that the copy has.
    Compare,
    Nothing,
}

/// A copy as the directory has it now.
#[derive(PartialEq)]
struct Seen {
    record: CopyRecord,
    /// The account's cell.
    home: Option<CellId>,
    need: Need,
}

fn look(cx: &Context, account: AccountId, cell: &CellId) -> Result<Option<Seen>, DirectoryError> {
    let view = cx.directory.local_view();
    let Some(record) = read::moves::copy(&view, account, cell)?.filter(|copy| copy.standby.is_none()) else {
        return Ok(None);
    };
    let (home, epoch) = read::account(&view, account)?.map(|known| (known.cell, known.epoch)).unzip();
    let is_lost = |id| {
        Ok::<_, DirectoryError>(
            !read::cell(&view, id)?.is_some_and(|known| crate::directory::rules::cell::runs(&known.state)),
        )
    };
    let is_due = record.until <= cx.env.clock.wall() || read::moves::drain(&view, cell)?.is_some();
    let need = match &home {
        _ if record.state == CopyState::Unwanted || is_lost(cell)? => Need::DiscardIfProven,
        None => Need::DiscardIfProven,
        Some(home) if is_lost(home)? => Need::DiscardIfProven,
        Some(_) if read::moves::running(&view, account)?.is_some() => Need::Nothing,
        Some(_) if is_due && epoch.is_some_and(|epoch| record.predates_loss(epoch)) => Need::AwaitRelease,
        Some(_) if is_due => Need::DiscardIfProven,
        Some(_) if record.state == CopyState::Following => Need::Follow,
        Some(_) => Need::Compare,
    };
    Ok(Some(Seen { record, home, need }))
}

/// Waits until a copy's record changes or the copy needs something else.
async fn changed(cx: &Context, account: AccountId, cell: &CellId, seen: &Seen) -> Result<(), DirectoryError> {
    let mut watch = cx.directory.watch(account);
    loop {
        let left = seen.record.until.0.checked_sub(cx.env.clock.wall().0).map(|ms| Duration::from_millis(ms.max(1)));
        if look(cx, account, cell)?.as_ref() != Some(seen) {
            return Ok(());
        }
        tokio::select! {
            biased;
            () = watch.changed() => {}
            () = tokio::time::sleep(left.unwrap_or(Duration::MAX).min(COPY_EXPIRY_LOOK)) => {}
        }
    }
}

/// Works on a copy until it is gone.
pub(super) async fn keep(
    cx: &Context,
    (account, cell): (AccountId, &CellId),
    inspections: &Semaphore,
) -> Result<(), CellError> {
    let mut keeper = Keeper { cx, account, cell, prover: Prover::new(cx, inspections), job: None };
    let mut failures = Failures::default();
    while let Some(seen) = look(cx, account, cell)? {
        let began = seen.record.began;
        let note =
            |state, trouble| propose(cx, MoveCommand::NoteCopy { account, cell: cell.clone(), began, state, trouble });
        match keeper.step(&seen).await? {
            Ok(()) if failures.clear() && seen.record.trouble.is_some() => note(seen.record.state, None).await?,
            Ok(()) => {}
            // A cell also rejects the call briefly when the account starts another move.
            Err(Failure::Permanent(why))
                if seen.need == Need::Follow
                    && look(cx, account, cell)?.is_some_and(|now| now.need == Need::Follow) =>
            {
                note(CopyState::Stale, Some(why)).await?;
            }
            Err(failure) => {
                let is_due = failures.persist(&cx.env.clock) || error_text::needs_decision(&failure.to_string());
                if is_due && seen.record.trouble != Some(failure.to_string()) {
                    tracing::warn!(%account, %cell, %failure, "could not update or delete a kept copy");
                    note(seen.record.state, Some(failure.to_string())).await?;
                }
                tokio::time::sleep(COPY_RETRY_PAUSE).await;
            }
        }
    }
    Ok(())
}

struct Keeper<'a> {
    cx: &'a Context,
    account: AccountId,
    cell: &'a CellId,
    prover: Prover<'a>,
    /// The job that updates the copy, and the epoch at which that copy began. `None` after a failure.
    job: Option<(Epoch, Job<UpdateKeptCopy>)>,
}

impl Keeper<'_> {
    async fn step(&mut self, seen: &Seen) -> Result<Result<(), Failure>, CellError> {
        let cx = self.cx;
        let account = self.account;
        let began = seen.record.began;
        let copy = cx.cells.link(self.cell, account).await?;
        let home = match &seen.home {
            Some(home) => cx.cells.link(home, account).await?,
            None => None,
        };
        // The proof for a deletion may take long, and a failover needs a recent copy until then.
        let follows =
            seen.record.state == CopyState::Following && matches!(seen.need, Need::Follow | Need::DiscardIfProven);
        let links = home.as_ref().zip(copy.as_ref()).filter(|_| follows);
        self.job.take_if(|(of, _)| links.is_none() || *of != began);
        let started = match links {
            Some(links) if self.job.is_none() => self.start(seen, links).boxed().await?,
            Some(_) | None => Ok(()),
        };
        match (&seen.need, &home, &copy) {
            (Need::Follow, ..) if started.is_err() => return Ok(started),
            (Need::DiscardIfProven, _, Some(copy)) => {
                let following = async {
                    let mut outcome = started;
                    loop {
                        if let Err(failure) = outcome {
                            tracing::debug!(%account, %failure, "could not update a copy that is due for deletion");
                        }
                        outcome = report(&mut self.job).await;
                    }
                };
                let proven = tokio::select! {
                    biased;
                    proven = self.prover.advance(copy).boxed() => proven?,
                    never = following.boxed() => never,
                };
                return match proven {
                    Ok(Some(proof)) => self.discard(seen, home.as_ref(), Some((copy, proof))).await,
                    unproven => Ok(unproven.map(drop)),
                };
            }
            // The copy's cell is written off, so only the record is left.
            (Need::DiscardIfProven, _, None) => return self.discard(seen, home.as_ref(), None).await,
            (Need::AwaitRelease, ..) => {
                return Ok(Err(Failure::Transient(format!(
                    "{DECISION_NEEDED}: this copy may have data that was lost when the account was written off and \
                     restored; to delete the copy, run `bulkhead account moves release {account}`"
                ))));
            }
            (Need::Compare, Some(home), Some(copy)) => return compare(cx, seen, home, copy).boxed().await,
            (Need::Follow | Need::Compare | Need::Nothing, ..) => tokio::select! {
                biased;
                changed = changed(cx, account, self.cell, seen) => changed?,
                outcome = report(&mut self.job) => return Ok(outcome),
            },
        }
        Ok(Ok(()))
    }

    async fn start(&mut self, seen: &Seen, (home, copy): (&Link, &Link)) -> Result<Result<(), Failure>, CellError> {
        let cx = self.cx;
        let account = self.account;
        let began = seen.record.began;
        let task = match Series::begin(copy, began).await {
            Ok(series) => UpdateKeptCopy { series },
            Err(failure) => return Ok(Err(failure)),
        };
        if look(cx, account, self.cell)?.as_ref() != Some(seen) {
            return Ok(Err(Failure::Transient("the copy's record has changed".into())));
        }
        self.job = Some((began, jobs::to_copy(cx, account, (&home.cell, self.cell), began, task)));
        Ok(Ok(()))
    }

    async fn discard(
        &mut self,
        seen: &Seen,
        home: Option<&Link>,
        copy: Option<(&Link, DiscardProof)>,
    ) -> Result<Result<(), Failure>, CellError> {
        let account = self.account;
        let cell = self.cell.clone();
        let began = seen.record.began;
        self.job = None;
        // From here on no move continues from this copy. A move or failover that has begun meanwhile has taken it over.
        let state = CopyState::Unwanted;
        let trouble = seen.record.trouble.clone();
        propose(self.cx, MoveCommand::NoteCopy { account, cell: cell.clone(), began, state, trouble }).await?;
        let now = read::moves::copy(&self.cx.directory.view().await?, account, &cell).map_err(DirectoryError::from)?;
        if now.is_none_or(|now| now.began != began) {
            return Ok(Ok(()));
        }
        let deleted = async {
            if let Some(home) = home {
                home.call::<()>(&Call::Unfollow { follower: call::follower(&cell) }).await?;
            }
            match copy {
                Some((copy, proof)) => discard::up_to(copy, began, proof).await,
                None => Ok(()),
            }
        };
        if let Err(failure) = deleted.await {
            return Ok(Err(failure));
        }
        tracing::info!(%account, %cell, "a copy of an account was deleted");
        propose(self.cx, MoveCommand::ForgetCopy { account, cell, began }).await?;
        Ok(Ok(()))
    }
}

/// Fails for as long as a stale copy has changes that its account lacks.
async fn compare(cx: &Context, seen: &Seen, home: &Link, copy: &Link) -> Result<Result<(), Failure>, CellError> {
    let CopyRecord { began, state, .. } = seen.record;
    let compared = lost_changes::check(cx, copy, home).await;

    if compared.is_ok() && seen.record.needs_decision() {
        let cell = copy.cell.clone();
        propose(cx, MoveCommand::NoteCopy { account: copy.account, cell, began, state, trouble: None }).await?;
    } else if compared.is_ok() {
        changed(cx, copy.account, &copy.cell, seen).await?;
    }
    Ok(compared)
}

/// Waits for the next report, if there is a job. Drops the job after a failure. Cancel-safe.
async fn report(slot: &mut Option<(Epoch, Job<UpdateKeptCopy>)>) -> Result<(), Failure> {
    let Some((_, job)) = slot else { return std::future::pending().await };
    let outcome = jobs::report(job).await.and_then(|round| round.map_err(Failure::Transient));
    outcome.inspect_err(|_| *slot = None)
}
