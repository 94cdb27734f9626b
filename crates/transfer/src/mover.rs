//! Performs the current step of an account's move between cells and records the result in the directory, the control
//! plane's database. A transfer worker copies the data (see [`crate::copier`]). For the cutover, the source cell is
//! *fenced*, which means that it stops serving the account.

use crate::{
    AccountPresence, CellClient, Move, MoveEvent, MoveStep, PresenceCommand, Throttle,
    call::{AccountDigests, Call, PresenceCommandParams, TransferFailure},
    copier::{CopyAccountJob, CopyProgress, CopyStage},
    copy_deletion::{self, ReadabilityCheck},
    import_session::ImportSession,
    limits::{
        CUTOVER_ATTEMPTS_MAX, CUTOVER_THRESHOLD_MAX, CUTOVER_TIMEOUT_MIN, CUTOVER_TIMEOUT_ROUNDS,
        ENDPOINT_UPLOAD_DRAIN_TIMEOUT, UPLOAD_DRAIN_TIMEOUT,
    },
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

/// Access to the directory's record of one account's move.
pub trait MoveDirectory: Send + Sync {
    /// Records an event if [`Move::apply_event`] allows it, and returns the resulting state of the move. In the same
    /// step, the account's cell and epoch are set from [`Move::route_to_publish`], and routers are notified.
    fn record(&self, observed_epoch: Epoch, event: MoveEvent) -> BoxFuture<'_, Result<Move, TransferFailure>>;
}

/// A stream of a job's progress reports, ending with its result. Dropping the stream stops the job, but not necessarily
/// immediately.
pub type ProgressStream = BoxStream<'static, Result<CopyProgress, TransferFailure>>;

/// The transfer workers that copy the data of one account's move.
pub trait TransferWorkers: Send + Sync {
    /// Starts the job that copies the account.
    ///
    /// # Errors
    /// Fails if `move_state` is no longer the current state of the move.
    fn start(&self, move_state: &Move, job: CopyAccountJob) -> Result<ProgressStream, TransferFailure>;

    /// Returns clients for the source and the target. Each cell encrypts the secrets that it exports with the other
    /// cell's public key.
    fn clients_with_peer_keys<'a>(
        &'a self,
        move_state: &'a Move,
    ) -> BoxFuture<'a, Result<(CellClient, CellClient), TransferFailure>>;

    /// Makes the account's standbys receive their changes from the target. Called when the target already serves the
    /// account and the source still has its change feed.
    fn hand_over_standbys<'a>(&'a self, _source: &'a CellClient, _target: &'a CellClient) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

/// Drives one move to completion.
pub struct Mover {
    /// The clients for the source and the target. Each is `None` if its cell has been written off (declared lost).
    source: Option<CellClient>,
    target: Option<CellClient>,
    throttle: Throttle,
    workers: Box<dyn TransferWorkers>,
    /// The running job and its epoch. `None` until this mover has prepared both cells, and after a failure.
    job: Option<(Epoch, ProgressStream)>,
    /// The last progress report of a copy job.
    progress: CopyProgress,
    undo_copier: UndoCopier,
    /// Whether the check that the account could be moved back has passed.
    is_move_back_checked: bool,
    /// When this mover started to block the account's requests, beginning with uploads through cell endpoints.
    blocked_since: Option<Instant>,
    /// How long requests were paused. Set once the target serves the account.
    request_pause_duration: Option<Duration>,
    /// The progress of checking that the source's data is readable, before an earlier copy in the target is deleted.
    readability_check: ReadabilityCheck,
}

impl Mover {
    pub fn new(
        source: Option<CellClient>,
        target: Option<CellClient>,
        throttle: Throttle,
        workers: Box<dyn TransferWorkers>,
    ) -> Self {
        Self {
            source,
            target,
            throttle,
            workers,
            job: None,
            progress: CopyProgress::default(),
            undo_copier: UndoCopier::default(),
            is_move_back_checked: false,
            blocked_since: None,
            request_pause_duration: None,
            readability_check: ReadabilityCheck::default(),
        }
    }

    /// How long the account's requests would be paused if the source were fenced now. `None` until the copy has caught
    /// up once.
    pub fn expected_pause(&self) -> Option<Duration> {
        // Allow the time of one more round of copying, and the same time again to fence the source, record the switch
        // in the directory and activate the target.
        self.progress.round_duration.map(|round_duration| round_duration * 2)
    }

    /// Performs the next unit of work and returns the resulting state of the move. Called repeatedly until the move has
    /// finished.
    ///
    /// # Errors
    /// If the step should be retried. A permanent failure is recorded in the directory instead of being returned.
    pub async fn advance(&mut self, move_state: &Move, directory: &dyn MoveDirectory) -> Result<Move, TransferFailure> {
        self.job.take_if(|(epoch, _)| *epoch != move_state.epoch);
        let abort = |fatal_error| directory.record(move_state.epoch, MoveEvent::Abort { fatal_error });
        let next_state = match &move_state.step {
            MoveStep::Copying => match self.advance_copy(move_state).await {
                Ok(false) => return Ok(move_state.clone()),
                Ok(true) => directory.record(move_state.epoch, MoveEvent::Fence).await,
                Err(TransferFailure::Permanent(reason)) => abort(Some(reason)).await,
                Err(transient) => Err(transient),
            },
            MoveStep::Fencing => {
                let timeout = cutover_timeout(self.progress.round_duration);
                let timeout_error = || {
                    TransferFailure::Transient(format!("the copy did not catch up within {} ms", timeout.as_millis()))
                };
                match tokio::time::timeout(timeout, self.fence_and_verify(move_state))
                    .await
                    .unwrap_or_else(|_| Err(timeout_error()))
                {
                    Ok(()) => directory.record(move_state.epoch, MoveEvent::Switch).await,
                    Err(TransferFailure::Permanent(reason)) => abort(Some(reason)).await,
                    Err(TransferFailure::Transient(reason)) => {
                        tracing::warn!(from = %move_state.from, to = %move_state.to, why = reason, "cutover failed and \
                            will be retried; the source cell resumes serving the account");
                        let is_last_attempt = move_state.aborted_cutovers() + 1 >= CUTOVER_ATTEMPTS_MAX;
                        abort(is_last_attempt.then(|| {
                            format!("cutover failed after {CUTOVER_ATTEMPTS_MAX} attempts; last error: {reason}")
                        }))
                        .await
                    }
                }
            }
            MoveStep::Switched { last_claim_id } => {
                self.activate_target(move_state, *last_claim_id).await?;
                let pause_ms =
                    self.request_pause_duration.map(|pause| u64::try_from(pause.as_millis()).unwrap_or(u64::MAX));
                directory.record(move_state.epoch, MoveEvent::Finish { pause_ms }).await
            }
            MoveStep::Resuming { .. } => {
                self.blocked_since = None;
                if let Some(source) = &self.source {
                    source
                        .change_presence(
                            PresenceCommand::Resume { epoch: move_state.epoch },
                            PresenceCommandParams::default(),
                        )
                        .await?;
                }
                FailPoint::MoveStep.hit();
                directory.record(move_state.epoch, MoveEvent::Resumed).await
            }
            MoveStep::Done { .. } | MoveStep::Failed { .. } => return Ok(move_state.clone()),
        }?;

        FailPoint::MoveStep.hit();
        Ok(next_state)
    }

    fn clients(&self, move_state: &Move) -> Result<(CellClient, CellClient), TransferFailure> {
        let client = |client: &Option<CellClient>, cell| {
            client
                .clone()
                .ok_or_else(|| TransferFailure::Permanent("the cell has been written off".into()).in_cell(cell))
        };
        Ok((client(&self.source, &move_state.from)?, client(&self.target, &move_state.to)?))
    }

    /// Performs one step of deleting an earlier copy in the target that this move cannot reuse. Returns true once no
    /// such copy exists.
    async fn delete_stale_target_copy(
        &mut self,
        source: &CellClient,
        target: &CellClient,
        move_state: &Move,
    ) -> Result<bool, TransferFailure> {
        let AccountPresence::Copy { start_epoch } = target.status().await?.presence else { return Ok(true) };
        if start_epoch >= move_state.start_epoch || move_state.kept_copy_epoch == Some(start_epoch) {
            return Ok(true);
        }
        let Some(proof) = self.readability_check.advance(source, target, &self.throttle).await? else {
            return Ok(false);
        };
        copy_deletion::delete_copy_up_to_epoch(target, start_epoch, proof).await?;
        Ok(true)
    }

    fn start_job(
        &mut self,
        move_state: &Move,
        import_session: ImportSession,
    ) -> Result<ProgressStream, TransferFailure> {
        self.progress.stage = CopyStage::Copying;
        self.workers.start(
            move_state,
            CopyAccountJob {
                import_session,
                epoch: move_state.epoch,
                has_initial_copy: self.progress.has_initial_copy,
            },
        )
    }

    /// Whether the job is ready for the cutover. The copy may already be complete if the directory was restored to a
    /// state before the fence.
    fn is_ready_for_cutover(&self) -> bool {
        matches!(self.progress.stage, CopyStage::AwaitingFence | CopyStage::Complete)
    }

    /// Waits for the job's next report. Cancel-safe.
    async fn receive_report(&mut self, job: &mut ProgressStream) -> Result<(), TransferFailure> {
        let ended_error = || Err(TransferFailure::Transient("the worker's job ended unexpectedly".into()));
        let report = job.next().await.unwrap_or_else(ended_error)?;
        self.progress =
            CopyProgress { round_duration: report.round_duration.or(self.progress.round_duration), ..report };
        match &self.progress.stage {
            CopyStage::Stalled(reason) => Err(TransferFailure::Transient(reason.clone())),
            CopyStage::Copying | CopyStage::AwaitingFence | CopyStage::Complete => Ok(()),
        }
    }

    /// Starts the job if necessary, and handles one report. Returns whether the source can be fenced.
    async fn advance_copy(&mut self, move_state: &Move) -> Result<bool, TransferFailure> {
        let (source, target) = self.clients(move_state)?;
        let mut job = match self.job.take() {
            Some((_, job)) => job,
            None => {
                if !self.delete_stale_target_copy(&source, &target, move_state).await? {
                    return Ok(false);
                }
                let import_session = prepare_copy(&source, &target, move_state).await?;
                self.start_job(move_state, import_session)?
            }
        };

        let mut can_fence = false;
        if self.is_ready_for_cutover() {
            if !self.is_move_back_checked {
                check_move_back_is_possible(self.workers.clients_with_peer_keys(move_state).await?).await?;
                self.is_move_back_checked = true;
            }

            // These clients were idle during the copy. A status call makes each of them select a node that responds.
            // That must happen now, because the cutover has no time to skip a hung node.
            try_join(source.status(), target.status()).await?;
            can_fence = self.drain_endpoint_uploads(&source, move_state.epoch).await;
            if self.progress.stage == CopyStage::AwaitingFence {
                self.receive_report(&mut job).now_or_never().transpose()?;
            }
        } else {
            self.receive_report(&mut job).await?;
        }

        self.job = Some((move_state.epoch, job));
        Ok(can_fence && self.is_ready_for_cutover())
    }

    /// Blocks new uploads through cell endpoints. Returns true once the uploads in progress have finished or the wait
    /// has timed out.
    async fn drain_endpoint_uploads(&mut self, source: &CellClient, epoch: Epoch) -> bool {
        let blocked_since = *self.blocked_since.get_or_insert(self.throttle.clock.now());
        let mut has_uploads = false;
        for reply in
            source.call_all_nodes::<bool>(&Call::AwaitEndpointUploads { epoch }, UPLOAD_DRAIN_TIMEOUT * 4).await
        {
            match reply {
                Ok(is_uploading) => has_uploads |= is_uploading,
                // The node is down. Continue, because the fence is safe without this wait.
                Err(error) => tracing::debug!(%error, "a node did not wait for uploads through its endpoint"),
            }
        }

        !has_uploads || self.throttle.clock.now() >= blocked_since + ENDPOINT_UPLOAD_DRAIN_TIMEOUT
    }

    /// Fences the source, waits for the last changes, and verifies that the copy matches the account.
    async fn fence_and_verify(&mut self, move_state: &Move) -> Result<(), TransferFailure> {
        let (source, target) = self.clients(move_state)?;
        let mut job = match self.job.take() {
            Some((_, job)) => job,
            None => {
                let status = target.status().await?;
                self.start_job(move_state, ImportSession::from_status(move_state.start_epoch, &status))?
            }
        };

        self.blocked_since.get_or_insert(self.throttle.clock.now());
        for result in
            source.call_all_nodes::<()>(&Call::AwaitUploads { epoch: move_state.epoch }, UPLOAD_DRAIN_TIMEOUT * 2).await
        {
            // A failure is harmless: the fence aborts the uploads on that node, and their clients retry them.
            if let Err(error) = result {
                tracing::info!(%error, "a node did not wait for uploads in progress before the cutover");
            }
        }

        source
            .change_presence(PresenceCommand::Fence { epoch: move_state.epoch }, PresenceCommandParams::default())
            .await?;
        FailPoint::MoveFenced.hit();
        while self.progress.stage != CopyStage::Complete {
            self.receive_report(&mut job).await?;
        }

        // Use separate clients for the undo log check, because concurrent calls through one client would go to
        // different nodes.
        let undo_clients = (source.independent_clone(), target.independent_clone());
        let (source_digests, target_digests, ()): (AccountDigests, AccountDigests, ()) = try_join3(
            source.call(&Call::GetDigests),
            target.call(&Call::GetDigests),
            self.undo_copier.verify(&undo_clients.0, &undo_clients.1),
        )
        .await?;

        if (source_digests.presence, target_digests.presence)
            != (
                AccountPresence::Fenced { epoch: move_state.epoch },
                AccountPresence::Copy { start_epoch: move_state.start_epoch },
            )
        {
            return Err(TransferFailure::Transient(format!(
                "unexpected state during cutover (source: {}; target: {})",
                source_digests.presence, target_digests.presence
            )));
        }

        FailPoint::MoveStep.hit();
        source_digests
            .first_difference(&target_digests)
            .map_or(Ok(()), |difference| Err(TransferFailure::Permanent(difference)))
    }

    /// Activates the target, and only then turns the source's data into a kept copy, which allows a move back.
    async fn activate_target(&mut self, move_state: &Move, last_claim_id: ClaimId) -> Result<(), TransferFailure> {
        let mut first_feed_entry_as_owner = 0;
        if let Some(target) = &self.target {
            let activate =
                PresenceCommand::Activate { start_epoch: move_state.start_epoch, epoch: move_state.current_owner().1 };
            first_feed_entry_as_owner = target
                .change_presence(activate, PresenceCommandParams { last_claim_id, ..PresenceCommandParams::default() })
                .await?
                .first_feed_entry_as_owner;
        }

        self.request_pause_duration =
            self.request_pause_duration.or(self.blocked_since.map(|since| self.throttle.clock.now() - since));
        FailPoint::MoveStep.hit();
        if let Some((source, target)) = self.source.as_ref().zip(self.target.as_ref()) {
            self.workers.hand_over_standbys(source, target).await;
        }

        if let Some(source) = &self.source {
            let keep_source_copy = async {
                self.undo_copier.keep_log_in_source(source).await?;
                source
                    .change_presence(
                        PresenceCommand::KeepAsCopy { epoch: move_state.epoch },
                        PresenceCommandParams { first_feed_entry_as_owner, ..PresenceCommandParams::default() },
                    )
                    .await
            };

            if let Err(failure) = keep_source_copy.await {
                if let AccountPresence::Serving { .. } | AccountPresence::Fenced { .. } =
                    source.status().await?.presence
                {
                    return Err(failure);
                }
                // The source no longer has the account, so the move can finish. This can happen if it was recovered
                // from an older index.
                tracing::warn!(account = %source.account, %failure, "the source of a move may have kept no copy");
            }
        }

        FailPoint::MoveStep.hit();
        Ok(())
    }
}

/// The timeout of a cutover, given how long the copy last took to catch up. With a fixed timeout, an account could
/// never be moved over a link with high latency.
fn cutover_timeout(round_duration: Option<Duration>) -> Duration {
    let round_duration = round_duration.unwrap_or_default().min(CUTOVER_THRESHOLD_MAX);
    CUTOVER_TIMEOUT_MIN.max(round_duration * CUTOVER_TIMEOUT_ROUNDS)
}

/// Creates the copy in the target, and enables the source's change feed before the first page (batch of index rows) is
/// read.
async fn prepare_copy(
    source: &CellClient,
    target: &CellClient,
    move_state: &Move,
) -> Result<ImportSession, TransferFailure> {
    let presence_command =
        PresenceCommand::Prepare { start_epoch: move_state.start_epoch, kept_copy_epoch: move_state.kept_copy_epoch };
    let status = target
        .change_presence(
            presence_command,
            PresenceCommandParams { feed_consumer: source.feed_consumer_name(), ..PresenceCommandParams::default() },
        )
        .await?;

    // Register the feed consumer only before its first read. If it has expired since, registering it again would hide
    // the missing entries.
    if status.next_feed_entry.is_none() {
        source.call::<()>(&Call::AddFeedConsumer { feed_consumer: target.feed_consumer_name() }).await?;
    }

    FailPoint::MoveStep.hit();
    ImportSession::begin(target, move_state.start_epoch).await
}

/// Checks that the account could be moved back, by having the source decrypt a sample that the target exports.
async fn check_move_back_is_possible((source, target): (CellClient, CellClient)) -> Result<(), TransferFailure> {
    let page: Bytes = target.call(&Call::ExportSample).await?;
    source.call(&Call::VerifySample { page }).await
}

#[cfg(test)]
mod tests {
    use super::cutover_timeout;
    use std::time::Duration;

    #[test]
    fn cutover_timeout_scales_with_round_duration_within_bounds() {
        let timeout_ms = |round_ms| cutover_timeout(Some(Duration::from_millis(round_ms))).as_millis();

        assert_eq!(cutover_timeout(None).as_millis(), 1_500);
        assert_eq!(timeout_ms(50), 1_500);
        // With a round trip of 200 ms, a round takes 400 ms and a cutover 1,600 ms.
        assert_eq!(timeout_ms(400), 2_400);
        assert_eq!(timeout_ms(60_000), 6_000);
    }
}
