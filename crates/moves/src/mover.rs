//! Performs the current step of a move and records the result in the directory.

use crate::{
    Event, Link, Move, Order, Pace, Presence, Step,
    call::{Call, Failure, Proof, Status, Terms},
    discard::{self, Verification},
    limits::{ENDPOINT_UPLOADS_AWAITED, FENCE_PATIENCE, FENCES_MAX, LAST_ROUND_FIRST, LAST_ROUND_MAX, UPLOADS_AWAITED},
    transfer,
    undo::UndoCopier,
};
use bulkhead_model::{ClaimId, Epoch};
use bulkhead_service::fail_point::FailPoint;
use bytes::Bytes;
use futures::future::{BoxFuture, try_join};
use std::time::Duration;
use tokio::time::Instant;

/// The directory of one account's move.
pub trait Directory: Send + Sync {
    /// Records an event if [`Move::after`] allows it, and returns the move as it is then. The account's cell and epoch follow [`Move::published`] in the same
    /// step, and routers are told.
    fn record(&self, seen: Epoch, event: Event) -> BoxFuture<'_, Result<Move, Failure>>;
}

/// Works on one move.
pub struct Mover {
    /// `None` for a cell that is written off.
    source: Option<Link>,
    target: Option<Link>,
    pace: Pace,
    /// The copy as it was last seen. `None` until this mover has prepared both cells, and after a failure.
    copy: Option<Status>,
    undo: UndoCopier,
    /// Whether the initial copy of the rows is complete.
    has_rows: bool,
    /// Whether tenants kept one of the cells busy during the last page.
    is_busy: bool,
    /// Whether the digests are complete and the check that the account could be moved back has passed.
    is_rehearsed: bool,
    /// The longest round of catching up after which the source is fenced.
    last_round: Duration,
    /// When this mover began to hold up the account's requests, starting with uploads through cell endpoints.
    held_since: Option<Instant>,
    /// How long requests were paused. Set once the target serves the account.
    pause: Option<Duration>,
    /// How long the last round of catching up took.
    round: Option<Duration>,
    /// Reads the source before an earlier copy in the target is deleted.
    verification: Verification,
}

impl Mover {
    pub fn new(source: Option<Link>, target: Option<Link>, pace: Pace) -> Self {
        let last_round = LAST_ROUND_FIRST;
        Self {
            source,
            target,
            pace,
            copy: None,
            undo: UndoCopier::default(),
            has_rows: false,
            is_busy: false,
            is_rehearsed: false,
            last_round,
            held_since: None,
            pause: None,
            round: None,
            verification: Verification::default(),
        }
    }

    /// How long the account would wait if it were fenced now; `None` until the copy has caught up once.
    pub fn expected_pause(&self) -> Option<Duration> {
        // One more round, and about as much again for the fence, the decision and the activation.
        self.round.map(|round| round * 2)
    }

    /// Does the next piece of work, and returns the move as it is then. Called until the move has ended.
    ///
    /// # Errors
    /// When the step should be retried. A permanent failure is recorded in the directory instead of being returned.
    pub async fn advance(&mut self, now: &Move, directory: &dyn Directory) -> Result<Move, Failure> {
        let retreat = |gives_up| directory.record(now.epoch, Event::Retreat { gives_up });
        let next = match &now.step {
            Step::Copying => match self.copy(now).await {
                Ok(false) => return Ok(now.clone()),
                Ok(true) => directory.record(now.epoch, Event::Fence).await,
                Err(Failure::Permanent(why)) => retreat(Some(why)).await,
                Err(transient) => Err(transient),
            },
            Step::Fencing => {
                let slow = || {
                    Failure::Transient(format!("the copy did not catch up within {} ms", FENCE_PATIENCE.as_millis()))
                };
                match tokio::time::timeout(FENCE_PATIENCE, self.fence(now)).await.unwrap_or_else(|_| Err(slow())) {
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

    /// Transfers one page. Returns whether the source can be fenced.
    async fn copy(&mut self, now: &Move) -> Result<bool, Failure> {
        let (source, target) = self.cells(now)?;
        let status = match self.copy.take() {
            Some(status) => status,
            None => {
                if !self.clear_target(&source, &target, now).await? {
                    return Ok(false);
                }
                let status = prepare(&source, &target, now).await?;
                self.undo.prepare(&source, &target).await?;
                status
            }
        };
        // Stop throttling after the initial copy, or the copy might never catch up again.
        let feed_end = if self.is_busy && !self.has_rows { Some(source.status().await?.feed_end) } else { None };
        let began = self.pace.clock.now();
        // Undo records share blobs with the copy's objects, so they are sent after the initial copy and before the page that replaces those objects.
        let has_records =
            if self.has_rows { self.undo.pages((&source, &target), now.began, &self.pace).await } else { Ok(false) };
        let moved = transfer::page((&source, &target), now.began, status, Some(&self.pace)).await?;
        let took = self.pace.clock.now() - began;
        // A copy that paused while it is behind the account's writes could fall behind permanently.
        let has_all_changes = feed_end.is_some() && moved.status.read_to >= feed_end;
        (self.copy, self.is_busy) = (Some(moved.status), moved.is_busy);
        self.has_rows |= moved.has_caught_up;
        // The rows are copied even while the log cannot be, because a change of the account's undo days is among them.
        if !(has_records? && moved.has_caught_up) {
            if moved.is_busy && has_all_changes {
                self.pace.give_way(took).await;
            }
            return Ok(false);
        }
        self.round = Some(took);
        if !self.is_rehearsed {
            self.is_rehearsed = rehearse(&source, &target).await?;
            return Ok(false);
        }
        let is_near = took <= self.last_round;
        if !is_near {
            self.last_round = (self.last_round * 2).min(LAST_ROUND_MAX);
        }
        Ok(is_near && self.drain_endpoints(&source, now.epoch).await)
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

    /// Fences the source, carries the rest, and proves that the copy equals the account.
    async fn fence(&mut self, now: &Move) -> Result<(), Failure> {
        let (source, target) = self.cells(now)?;
        let mut status = match self.copy.take() {
            Some(status) => status,
            None => target.status().await?,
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
        while !self.undo.page((&source, &target), now.began, None).await? {}
        loop {
            let moved = transfer::page((&source, &target), now.began, status, None).await?;
            status = moved.status;
            if moved.has_caught_up {
                break;
            }
        }
        let (own, copy): (Proof, Proof) = try_join(source.call(&Call::Prove), target.call(&Call::Prove)).await?;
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
        if let Some(source) = &self.source {
            self.undo.keep(source).await?;
            let terms = Terms { served_from, ..Terms::default() };
            source.order(Order::Keep { epoch: now.epoch }, terms).await?;
        }
        FailPoint::MoveStep.pass();
        Ok(())
    }
}

/// Creates the copy in the target, and enables the source's change feed before the first page is read.
async fn prepare(source: &Link, target: &Link, now: &Move) -> Result<Status, Failure> {
    let order = Order::Prepare { began: now.began, keeps: now.keeps };
    let status = target.order(order, Terms { follower: source.follower(), ..Terms::default() }).await?;
    // Do not register the follower again once it has read the feed. If it has expired, that would hide missing entries.
    if status.read_to.is_none() {
        source.call::<()>(&Call::Follow { follower: target.follower() }).await?;
    }
    FailPoint::MoveStep.pass();
    Ok(status)
}

/// Advances the digest computation in both cells. When it is complete, checks that the account could be moved back and returns true.
async fn rehearse(source: &Link, target: &Link) -> Result<bool, Failure> {
    if try_join(source.call(&Call::Sum), target.call(&Call::Sum)).await? != (true, true) {
        return Ok(false);
    }
    let page: Bytes = target.call(&Call::Sample).await?;
    source.call::<()>(&Call::Try { page }).await?;
    Ok(true)
}
