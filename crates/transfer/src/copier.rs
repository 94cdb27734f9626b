//! The transfer worker's part of an account move. It copies the index rows, in batches called pages, and the undo log.
//! It then waits until the source cell is fenced (stops serving the account), and copies the last changes.
//!
//! The job is already running when the source is fenced, so its startup does not lengthen the pause of the account's
//! requests. The [`crate::Mover`] verifies the result.

use crate::{
    AccountPresence, CellClient, Throttle,
    call::{AccountStatus, Call, TransferFailure},
    import_session::{self, CopyRoundError, ImportSession},
    limits::{
        CUTOVER_THRESHOLD_INITIAL, CUTOVER_THRESHOLD_MAX, FENCE_POLL_INTERVAL, FENCE_WAIT_ROUND_INTERVAL_MIN,
        FENCE_WAIT_TIMEOUT, ROUND_RETRY_PAUSE,
    },
    transfer::{self, CopyPagesOutcome},
    undo::UndoCopier,
};
use bulkhead_model::Epoch;
use bulkhead_service::fail_point::FailPoint;
use futures::future::try_join;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A transfer worker's job that copies the account for one cutover attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyAccountJob {
    #[serde(rename = "series")]
    pub import_session: ImportSession,
    /// The epoch at which the source will be fenced.
    pub epoch: Epoch,
    /// Whether the initial copy of the rows is complete.
    #[serde(rename = "has_rows")]
    pub has_initial_copy: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProgress {
    pub stage: CopyStage,
    #[serde(rename = "has_rows")]
    pub has_initial_copy: bool,
    /// The duration of the last round of copying that brought the copy up to date (a *catch-up round*).
    #[serde(rename = "round")]
    pub round_duration: Option<Duration>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyStage {
    #[default]
    Copying,
    /// The last round failed for this reason.
    Stalled(String),
    /// Both cells have computed their digests (checksums of the account's rows), and the worker is waiting for the
    /// fence.
    #[serde(rename = "Ready")]
    AwaitingFence,
    /// The copy is up to date with the fenced source.
    Complete,
}

impl CopyAccountJob {
    /// Runs the job until the copy is complete.
    ///
    /// # Errors
    /// If the move cannot succeed, another job has taken over, or the cutover has failed or did not start.
    pub async fn run(
        self,
        (source, target): (&CellClient, &CellClient),
        throttle: &Throttle,
        report_progress: &(dyn Fn(CopyProgress) + Send + Sync),
    ) -> Result<CopyProgress, TransferFailure> {
        let mut copier = Copier {
            job: self,
            source,
            target,
            throttle,
            copy_status: None,
            undo_copier: UndoCopier::default(),
            is_either_cell_busy: false,
            are_digests_complete: false,
            cutover_threshold: CUTOVER_THRESHOLD_INITIAL,
            round_duration: None,
        };

        loop {
            match copier.run_round().await {
                Ok(true) => break,
                Ok(false) => report_progress(copier.progress(CopyStage::Copying)),
                Err(CopyRoundError::Retry(reason)) => {
                    report_progress(copier.progress(CopyStage::Stalled(reason)));
                    copier.copy_status = None;
                    tokio::time::sleep(ROUND_RETRY_PAUSE).await;
                }
                Err(CopyRoundError::Stop(failure)) => return Err(failure),
            }
        }

        report_progress(copier.progress(CopyStage::AwaitingFence));
        let timeout_error = |_| {
            TransferFailure::Transient(format!("the cutover did not happen within {} s", FENCE_WAIT_TIMEOUT.as_secs()))
        };
        tokio::time::timeout(FENCE_WAIT_TIMEOUT, copier.copy_until_cutover_completes())
            .await
            .map_err(timeout_error)??;
        Ok(copier.progress(CopyStage::Complete))
    }
}

struct Copier<'a> {
    job: CopyAccountJob,
    source: &'a CellClient,
    target: &'a CellClient,
    throttle: &'a Throttle,
    /// The last known status of the copy. `None` initially and after a failure.
    copy_status: Option<AccountStatus>,
    undo_copier: UndoCopier,
    /// Whether either cell was busy with tenant requests during the last page.
    is_either_cell_busy: bool,
    are_digests_complete: bool,
    /// The source can be fenced once a catch-up round takes no longer than this.
    cutover_threshold: Duration,
    round_duration: Option<Duration>,
}

impl Copier<'_> {
    fn progress(&self, stage: CopyStage) -> CopyProgress {
        CopyProgress { stage, has_initial_copy: self.job.has_initial_copy, round_duration: self.round_duration }
    }

    async fn copy_rows(&mut self, throttle: &Throttle) -> Result<CopyPagesOutcome, CopyRoundError> {
        let status = self.job.import_session.copy_status_if_current(self.target, self.copy_status.take()).await?;
        let import_step = status.import_step;
        let copy_outcome =
            transfer::copy_pages((self.source, self.target), self.job.import_session.start_epoch, status, throttle)
                .await;
        let copy_outcome =
            import_session::make_transient_if_copy_advanced(copy_outcome, self.target, import_step).await?;
        self.copy_status = Some(copy_outcome.status.clone());
        Ok(copy_outcome)
    }

    /// Transfers some pages. Returns whether the source can be fenced.
    async fn run_round(&mut self) -> Result<bool, CopyRoundError> {
        let source = self.source;
        let target = self.target;
        let throttle = self.throttle;
        let CopyAccountJob { import_session, has_initial_copy, .. } = self.job;
        if self.copy_status.is_none() {
            // Find a responsive node first. Status calls have a short timeout, so they skip a hung node quickly.
            source.status().await?;
            self.copy_status = Some(import_session.copy_status_if_current(target, None).await?);
            self.undo_copier.read_position(target).await?;
        }

        // Pause for busy cells only during the initial copy. Afterwards, pauses could keep the copy from ever catching
        // up again.
        let feed_end =
            if self.is_either_cell_busy && !has_initial_copy { Some(source.status().await?.feed_end) } else { None };
        let started_at = throttle.clock.now();

        // Send undo log records before the rows. An undo record can reuse the blobs of the object's old version in the
        // copy, but only until the next page of rows replaces that version.
        let undo_result = if has_initial_copy {
            self.undo_copier.copy_pages((source, target), import_session.start_epoch, throttle).await
        } else {
            Ok(false)
        };

        let copy_outcome = self.copy_rows(throttle).await?;
        let elapsed = throttle.clock.now() - started_at;
        // Pause only if the copy has caught up with the change feed. Otherwise it could fall permanently behind the
        // account's writes.
        let has_caught_up_with_feed = feed_end.is_some() && copy_outcome.status.next_feed_entry >= feed_end;
        self.is_either_cell_busy = copy_outcome.is_either_cell_busy;
        self.job.has_initial_copy |= copy_outcome.has_caught_up;

        // The rows were copied above even if copying the undo log failed, because they may include a change to the
        // retention period of the account's undo log.
        if !(undo_result? && copy_outcome.has_caught_up) {
            if copy_outcome.is_either_cell_busy && has_caught_up_with_feed {
                throttle.yield_to_tenants(elapsed).await;
            }
            return Ok(false);
        }

        self.round_duration = Some(elapsed);
        if !self.are_digests_complete {
            self.are_digests_complete =
                try_join(source.call(&Call::AdvanceDigests), target.call(&Call::AdvanceDigests)).await? == (true, true);
            return Ok(false);
        }

        let can_fence = elapsed <= self.cutover_threshold;
        if !can_fence {
            self.cutover_threshold = (self.cutover_threshold * 2).min(CUTOVER_THRESHOLD_MAX);
        }
        Ok(can_fence)
    }

    /// Keeps the copy up to date without a rate limit until the source is fenced, and then copies the remaining
    /// changes.
    async fn copy_until_cutover_completes(&mut self) -> Result<(), CopyRoundError> {
        let throttle = self.throttle.for_cutover();
        let fenced_presence = AccountPresence::Fenced { epoch: self.job.epoch };
        let interval = (self.cutover_threshold * 4).clamp(FENCE_WAIT_ROUND_INTERVAL_MIN, CUTOVER_THRESHOLD_MAX);
        let mut next_round_at = throttle.clock.now() + interval;
        while self.source.status().await?.presence != fenced_presence {
            if throttle.clock.now() < next_round_at {
                tokio::time::sleep(FENCE_POLL_INTERVAL).await;
            } else {
                self.catch_up(&throttle).await?;
                next_round_at = throttle.clock.now() + interval;
            }
        }

        FailPoint::WorkerCutover.hit();
        self.catch_up(&throttle).await
    }

    async fn catch_up(&mut self, throttle: &Throttle) -> Result<(), CopyRoundError> {
        while !self
            .undo_copier
            .copy_page((self.source, self.target), self.job.import_session.start_epoch, throttle)
            .await?
        {}
        while !self.copy_rows(throttle).await?.has_caught_up {}
        Ok(())
    }
}
