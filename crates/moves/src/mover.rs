//! Performs the current step of a move and records the result in the directory. A worker copies the data: see [`crate::copier`].

use crate::{
    Event, Link, Move, Order, Pace, Presence, Step,
    call::{Call, Failure, Proof, Terms},
    copier::{CopyAccount, Progress, Stage},
    discard::{self, Verification},
    limits::{
        CUTOVER_TIMEOUT_MIN, CUTOVER_TIMEOUT_ROUNDS, ENDPOINT_UPLOADS_AWAITED, FENCES_MAX, LAST_ROUND_MAX,
        UPLOADS_AWAITED,
    },
    series::Series,
    undo::UndoCopier,
};
use bulkhead_model::{ClaimId, Epoch};
use bulkhead_service::fail_point::FailPoint;
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, try_join, try_join3},
    stream::BoxStream,
};
use std::time::Duration;
use tokio::time::Instant;

/// The directory of one account's move.
pub trait Directory: Send + Sync {
    /// Records an event if [`Move::after`] allows it, and returns the move as it is then. The account's cell and epoch follow [`Move::published`] in the same
    /// step, and routers are told.
    fn record(&self, seen: Epoch, event: Event) -> BoxFuture<'_, Result<Move, Failure>>;
}

/// The progress of a job, and finally its result. Dropping the stream stops the job, but not necessarily at once.
pub type Reports = BoxStream<'static, Result<Progress, Failure>>;

/// Carries the data of one account's move.
pub trait Workers: Send + Sync {
    /// # Errors
    /// When `now` is no longer the state of the move.
    fn start(&self, now: &Move, job: CopyAccount) -> Result<Reports, Failure>;

    /// Links to the source and the target that seal secrets to each other.
    fn paired<'a>(&'a self, now: &'a Move) -> BoxFuture<'a, Result<(Link, Link), Failure>>;

    /// Runs while the target already serves the account, and the source still has its feed.
    fn transfer_standbys<'a>(&'a self, _source: &'a Link, _target: &'a Link) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

/// Works on one move.
pub struct Mover {
    /// `None` for a cell that is written off.
    source: Option<Link>,
    target: Option<Link>,
    pace: Pace,
    workers: Box<dyn Workers>,
    /// The running job and its epoch. `None` until this mover has prepared both cells, and after a failure.
    job: Option<(Epoch, Reports)>,
    /// The last report of a job.
    progress: Progress,
    undo: UndoCopier,
    /// Whether the check that the account could be moved back has passed.
    is_rehearsed: bool,
    /// When this mover began to hold up the account's requests, starting with uploads through cell endpoints.
    held_since: Option<Instant>,
    /// How long requests were paused. Set once the target serves the account.
    pause: Option<Duration>,
    /// Reads the source before an earlier copy in the target is deleted.
    verification: Verification,
}

impl Mover {
    pub fn new(source: Option<Link>, target: Option<Link>, pace: Pace, workers: Box<dyn Workers>) -> Self {
        Self {
            source,
            target,
            pace,
            workers,
            job: None,
            progress: Progress::default(),
            undo: UndoCopier::default(),
            is_rehearsed: false,
            held_since: None,
            pause: None,
            verification: Verification::default(),
        }
    }

    /// How long the account would wait if it were fenced now; `None` until the copy has caught up once.
    pub fn expected_pause(&self) -> Option<Duration> {
        // One more round, and about as much again for the fence, the decision and the activation.
        self.progress.round.map(|round| round * 2)
    }

    /// Does the next piece of work, and returns the move as it is then. Called until the move has ended.
    ///
    /// # Errors
    /// When the step should be retried. A permanent failure is recorded in the directory instead of being returned.
    pub async fn advance(&mut self, now: &Move, directory: &dyn Directory) -> Result<Move, Failure> {
        self.job.take_if(|(epoch, _)| *epoch != now.epoch);
        let retreat = |gives_up| directory.record(now.epoch, Event::Retreat { gives_up });
        let next = match &now.step {
            Step::Copying => match self.copy(now).await {
                Ok(false) => return Ok(now.clone()),
                Ok(true) => directory.record(now.epoch, Event::Fence).await,
                Err(Failure::Permanent(why)) => retreat(Some(why)).await,
                Err(transient) => Err(transient),
            },
            Step::Fencing => {
                let timeout = cutover_timeout(self.progress.round);
                let slow =
                    || Failure::Transient(format!("the copy did not catch up within {} ms", timeout.as_millis()));
                match tokio::time::timeout(timeout, self.fence(now)).await.unwrap_or_else(|_| Err(slow())) {
                    Ok(()) => directory.record(now.epoch, Event::Switch).await,
                    Err(Failure::Permanent(why)) => retreat(Some(why)).await,
                    Err(Failure::Transient(why)) => {
                        tracing::warn!(from = %now.from, to = %now.to, why, "cutover failed and will be retried; the source cell resumes serving the account");
                        let is_last = now.retreats() + 1 >= FENCES_MAX;
                        retreat(
                            is_last.then(|| format!("cutover failed after {FENCES_MAX} attempts; last error: {why}")),
                        )
                        .await
                    }
                }
            }
            Step::Switched { claims } => {
                self.hand_over(now, *claims).await?;
                let pause_ms = self.pause.map(|pause| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
                directory.record(now.epoch, Event::Finish { pause_ms }).await
            }
            Step::Resuming { .. } => {
                self.held_since = None;
                if let Some(source) = &self.source {
                    source.order(Order::Resume { epoch: now.epoch }, Terms::default()).await?;
                }
                FailPoint::MoveStep.pass();
                directory.record(now.epoch, Event::Resumed).await
            }
            Step::Done { .. } | Step::Failed { .. } => return Ok(now.clone()),
        }?;
        FailPoint::MoveStep.pass();
        Ok(next)
    }

    fn cells(&self, now: &Move) -> Result<(Link, Link), Failure> {
        let link = |link: &Option<Link>, cell| {
            link.clone().ok_or_else(|| Failure::Permanent("the cell has been written off".into()).of(cell))
        };
        Ok((link(&self.source, &now.from)?, link(&self.target, &now.to)?))
    }

    /// Works on deleting an earlier copy in the target that this move cannot continue from. Returns true once there is none.
    async fn clear_target(&mut self, source: &Link, target: &Link, now: &Move) -> Result<bool, Failure> {
        let Presence::Copy { began } = target.status().await?.presence else { return Ok(true) };
        if began >= now.began || now.keeps == Some(began) {
            return Ok(true);
        }
        let Some(proof) = self.verification.advance(source, target, &self.pace).await? else { return Ok(false) };
        discard::up_to(target, began, proof).await?;
        Ok(true)
    }

    fn start(&mut self, now: &Move, series: Series) -> Result<Reports, Failure> {
        self.progress.stage = Stage::Copying;
        self.workers.start(now, CopyAccount { series, epoch: now.epoch, has_rows: self.progress.has_rows })
    }

    /// The copy can be complete already if the directory was restored to a state before the fence.
    fn is_ready(&self) -> bool {
        matches!(self.progress.stage, Stage::Ready | Stage::Complete)
    }

    /// Waits for the job's next report. Cancel-safe.
    async fn receive(&mut self, job: &mut Reports) -> Result<(), Failure> {
        let ended = || Err(Failure::Transient("the worker's job ended unexpectedly".into()));
        let report = job.next().await.unwrap_or_else(ended)?;
        self.progress = Progress { round: report.round.or(self.progress.round), ..report };
        match &self.progress.stage {
            Stage::Stalled(why) => Err(Failure::Transient(why.clone())),
            Stage::Copying | Stage::Ready | Stage::Complete => Ok(()),
        }
    }

    /// Starts the job if necessary, and handles one report. Returns whether the source can be fenced.
    async fn copy(&mut self, now: &Move) -> Result<bool, Failure> {
        let (source, target) = self.cells(now)?;
        let mut job = match self.job.take() {
            Some((_, job)) => job,
            None => {
                if !self.clear_target(&source, &target, now).await? {
                    return Ok(false);
                }
                let series = prepare(&source, &target, now).await?;
                self.start(now, series)?
            }
        };
        let mut can_fence = false;
        if self.is_ready() {
            if !self.is_rehearsed {
                rehearse(self.workers.paired(now).await?).await?;
                self.is_rehearsed = true;
            }
            // These links were idle during the copy, and the cutover has no time to pass over a hung node.
            try_join(source.status(), target.status()).await?;
            can_fence = self.drain_endpoints(&source, now.epoch).await;
            if self.progress.stage == Stage::Ready {
                self.receive(&mut job).now_or_never().transpose()?;
            }
        } else {
            self.receive(&mut job).await?;
        }
        self.job = Some((now.epoch, job));
        Ok(can_fence && self.is_ready())
    }

    /// Holds back new uploads through cell endpoints. Returns true once the others have finished, or have had their time.
    async fn drain_endpoints(&mut self, source: &Link, epoch: Epoch) -> bool {
        let since = *self.held_since.get_or_insert(self.pace.clock.now());
        let mut has_uploads = false;
        for reply in source.call_all::<bool>(&Call::AwaitEndpointUploads { epoch }, UPLOADS_AWAITED * 4).await {
            match reply {
                Ok(is_uploading) => has_uploads |= is_uploading,
                // The node is down or has an older build. The fence is safe without this wait.
                Err(error) => tracing::debug!(%error, "a node did not wait for uploads through its endpoint"),
            }
        }
        !has_uploads || self.pace.clock.now() >= since + ENDPOINT_UPLOADS_AWAITED
    }

    /// Fences the source, waits for the last changes, and proves that the copy equals the account.
    async fn fence(&mut self, now: &Move) -> Result<(), Failure> {
        let (source, target) = self.cells(now)?;
        let mut job = match self.job.take() {
            Some((_, job)) => job,
            None => {
                let status = target.status().await?;
                self.start(now, Series::of(now.began, &status))?
            }
        };
        self.held_since.get_or_insert(self.pace.clock.now());
        for failure in source.call_all::<()>(&Call::AwaitUploads { epoch: now.epoch }, UPLOADS_AWAITED * 2).await {
            // The fence ends the uploads on that node, and their clients repeat them.
            if let Err(error) = failure {
                tracing::info!(%error, "a node did not wait for uploads in progress before the cutover");
            }
        }
        source.order(Order::Fence { epoch: now.epoch }, Terms::default()).await?;
        FailPoint::MoveFenced.pass();
        while self.progress.stage != Stage::Complete {
            self.receive(&mut job).await?;
        }
        // Concurrent calls on one link would go to different nodes.
        let forks = (source.fork(), target.fork());
        let (own, copy, ()): (Proof, Proof, ()) =
            try_join3(source.call(&Call::Prove), target.call(&Call::Prove), self.undo.verify(&forks.0, &forks.1))
                .await?;
        if (own.presence, copy.presence) != (Presence::Fenced { epoch: now.epoch }, Presence::Copy { began: now.began })
        {
            return Err(Failure::Transient(format!(
                "unexpected state during cutover (source: {}; target: {})",
                own.presence, copy.presence
            )));
        }
        FailPoint::MoveStep.pass();
        own.difference(&copy).map_or(Ok(()), |difference| Err(Failure::Permanent(difference)))
    }

    /// Activates the target. Only then the source's account becomes a copy.
    async fn hand_over(&mut self, now: &Move, claims: ClaimId) -> Result<(), Failure> {
        let mut served_from = 0;
        if let Some(target) = &self.target {
            let activate = Order::Activate { began: now.began, epoch: now.home().1 };
            served_from = target.order(activate, Terms { claims, ..Terms::default() }).await?.served_from;
        }
        self.pause = self.pause.or(self.held_since.map(|since| self.pace.clock.now() - since));
        FailPoint::MoveStep.pass();
        if let Some((source, target)) = self.source.as_ref().zip(self.target.as_ref()) {
            self.workers.transfer_standbys(source, target).await;
        }
        if let Some(source) = &self.source {
            let keep = async {
                self.undo.keep(source).await?;
                source.order(Order::Keep { epoch: now.epoch }, Terms { served_from, ..Terms::default() }).await
            };
            if let Err(failure) = keep.await {
                if let Presence::Serving { .. } | Presence::Fenced { .. } = source.status().await?.presence {
                    return Err(failure);
                }
                // A source that was recovered from an older index may never have served the account.
                tracing::warn!(account = %source.account, %failure, "the source of a move may have kept no copy");
            }
        }
        FailPoint::MoveStep.pass();
        Ok(())
    }
}

/// The timeout of a cutover, given the duration of the last round of catching up. With a fixed timeout, an account
/// could never leave a distant cell.
fn cutover_timeout(round: Option<Duration>) -> Duration {
    let round = round.unwrap_or_default().min(LAST_ROUND_MAX);
    CUTOVER_TIMEOUT_MIN.max(round * CUTOVER_TIMEOUT_ROUNDS)
}

/// Creates the copy in the target, and enables the source's change feed before the first page is read.
async fn prepare(source: &Link, target: &Link, now: &Move) -> Result<Series, Failure> {
    let order = Order::Prepare { began: now.began, keeps: now.keeps };
    let status = target.order(order, Terms { follower: source.follower(), ..Terms::default() }).await?;
    // Do not register the follower again once it has read the feed. If it has expired, that would hide missing entries.
    if status.read_to.is_none() {
        source.call::<()>(&Call::Follow { follower: target.follower() }).await?;
    }
    FailPoint::MoveStep.pass();
    Series::begin(target, now.began).await
}

/// Checks that the account could be moved back.
async fn rehearse((source, target): (Link, Link)) -> Result<(), Failure> {
    let page: Bytes = target.call(&Call::Sample).await?;
    source.call(&Call::Try { page }).await
}

#[cfg(test)]
mod tests {
    use super::cutover_timeout;
    use std::time::Duration;

    #[test]
    fn cutover_timeout_grows_with_the_distance_to_the_source_within_bounds() {
        let timeout_ms = |round_ms| cutover_timeout(Some(Duration::from_millis(round_ms))).as_millis();

        assert_eq!(cutover_timeout(None).as_millis(), 1_500);
        assert_eq!(timeout_ms(50), 1_500);
        // With a round trip of 200 ms, a round takes 400 ms and a cutover 1,600 ms.
        assert_eq!(timeout_ms(400), 2_400);
        assert_eq!(timeout_ms(60_000), 6_000);
    }
}
