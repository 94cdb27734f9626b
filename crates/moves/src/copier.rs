//! A worker's part of a move: copies the rows and the undo log, waits for the fence, and copies the last changes.
//!
//! The job is already running when the source is fenced, so starting it adds nothing to the pause. The [`crate::Mover`] verifies the result.

use crate::{
    Link, Pace, Presence,
    call::{Call, Failure, Status},
    limits::{
        FENCE_AWAITED, FENCE_POLL_PAUSE, LAST_ROUND_FIRST, LAST_ROUND_MAX, READY_ROUND_INTERVAL_MIN, ROUND_RETRY_PAUSE,
    },
    series::{self, Interruption, Series},
    transfer::{self, Transferred},
    undo::UndoCopier,
};
use bulkhead_model::Epoch;
use bulkhead_service::fail_point::FailPoint;
use futures::future::try_join;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The job for one cutover attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyAccount {
    pub series: Series,
    /// The epoch at which the source will be fenced.
    pub epoch: Epoch,
    /// Whether the initial copy of the rows is complete.
    pub has_rows: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub stage: Stage,
    pub has_rows: bool,
    /// How long the last round of catching up took.
    pub round: Option<Duration>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    Copying,
    /// The last round failed for this reason.
    Stalled(String),
    /// The digests are complete, and the worker is waiting for the fence.
    Ready,
    /// The copy has everything that the fenced source has.
    Complete,
}

impl CopyAccount {
    /// Runs the job until the copy is complete.
    ///
    /// # Errors
    /// When the move cannot succeed, another job has taken over, or the cutover has failed or did not begin.
    pub async fn copy(
        self,
        (source, target): (&Link, &Link),
        pace: &Pace,
        report: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<Progress, Failure> {
        let mut copier = Copier {
            job: self,
            source,
            target,
            pace,
            copy: None,
            undo: UndoCopier::default(),
            is_busy: false,
            has_digests: false,
            last_round: LAST_ROUND_FIRST,
            round: None,
        };
        loop {
            match copier.round().await {
                Ok(true) => break,
                Ok(false) => report(copier.progress(Stage::Copying)),
                Err(Interruption::Retry(why)) => {
                    report(copier.progress(Stage::Stalled(why)));
                    copier.copy = None;
                    tokio::time::sleep(ROUND_RETRY_PAUSE).await;
                }
                Err(Interruption::Stop(failure)) => return Err(failure),
            }
        }
        report(copier.progress(Stage::Ready));
        let late = |_| Failure::Transient(format!("the cutover did not happen within {} s", FENCE_AWAITED.as_secs()));
        tokio::time::timeout(FENCE_AWAITED, copier.cut_over()).await.map_err(late)??;
        Ok(copier.progress(Stage::Complete))
    }
}

struct Copier<'a> {
    job: CopyAccount,
    source: &'a Link,
    target: &'a Link,
    pace: &'a Pace,
    /// The copy as it was last seen. `None` at first, and after a failure.
    copy: Option<Status>,
    undo: UndoCopier,
    /// Whether tenants kept one of the cells busy during the last page.
    is_busy: bool,
    has_digests: bool,
    /// The longest round of catching up after which the source can be fenced.
    last_round: Duration,
    round: Option<Duration>,
}

impl Copier<'_> {
    fn progress(&self, stage: Stage) -> Progress {
        Progress { stage, has_rows: self.job.has_rows, round: self.round }
    }

    async fn rows(&mut self, pace: &Pace) -> Result<Transferred, Interruption> {
        let status = self.job.series.status(self.target, self.copy.take()).await?;
        let step = status.step;
        let moved = transfer::page((self.source, self.target), self.job.series.began, status, pace).await;
        let moved = series::confirm(moved, self.target, step).await?;
        self.copy = Some(moved.status.clone());
        Ok(moved)
    }

    /// Transfers some pages. Returns whether the source can be fenced.
    async fn round(&mut self) -> Result<bool, Interruption> {
        let source = self.source;
        let target = self.target;
        let pace = self.pace;
        let CopyAccount { series, has_rows, .. } = self.job;
        if self.copy.is_none() {
            // Status calls have a short timeout, so they pass over a hung node quickly.
            source.status().await?;
            self.copy = Some(series.status(target, None).await?);
            self.undo.prepare(source, target).await?;
        }
        // Stop throttling after the initial copy, or the copy might never catch up again.
        let feed_end = if self.is_busy && !has_rows { Some(source.status().await?.feed_end) } else { None };
        let began = pace.clock.now();
        // Undo records share blobs with the copy's objects, so they are sent after the initial copy and before the page that replaces those objects.
        let has_records =
            if has_rows { self.undo.pages((source, target), series.began, pace).await } else { Ok(false) };
        let moved = self.rows(pace).await?;
        let took = pace.clock.now() - began;
        // A copy that paused while it is behind the account's writes could fall behind permanently.
        let has_all_changes = feed_end.is_some() && moved.status.read_to >= feed_end;
        self.is_busy = moved.is_busy;
        self.job.has_rows |= moved.has_caught_up;
        // The rows are copied even while the log cannot be, because a change of the account's undo days is among them.
        if !(has_records? && moved.has_caught_up) {
            if moved.is_busy && has_all_changes {
                pace.give_way(took).await;
            }
            return Ok(false);
        }
        self.round = Some(took);
        if !self.has_digests {
            self.has_digests = try_join(source.call(&Call::Sum), target.call(&Call::Sum)).await? == (true, true);
            return Ok(false);
        }
        let is_near = took <= self.last_round;
        if !is_near {
            self.last_round = (self.last_round * 2).min(LAST_ROUND_MAX);
        }
        Ok(is_near)
    }

    /// Keeps up without a rate limit until the source is fenced, and then copies the rest.
    async fn cut_over(&mut self) -> Result<(), Interruption> {
        let pace = self.pace.urgent();
        let fenced = Presence::Fenced { epoch: self.job.epoch };
        let interval = (self.last_round * 4).clamp(READY_ROUND_INTERVAL_MIN, LAST_ROUND_MAX);
        let mut next_round = pace.clock.now() + interval;
        while self.source.status().await?.presence != fenced {
            if pace.clock.now() < next_round {
                tokio::time::sleep(FENCE_POLL_PAUSE).await;
            } else {
                self.catch_up(&pace).await?;
                next_round = pace.clock.now() + interval;
            }
        }
        FailPoint::WorkerCutover.pass();
        self.catch_up(&pace).await
    }

    async fn catch_up(&mut self, pace: &Pace) -> Result<(), Interruption> {
        while !self.undo.page((self.source, self.target), self.job.series.began, pace).await? {}
        while !self.rows(pace).await?.has_caught_up {}
        Ok(())
    }
}
