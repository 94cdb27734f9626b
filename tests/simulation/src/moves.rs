//! Simulation runs with two cells, between which the account moves back and forth while clients work and faults happen.
//!
//! The mover (the control-plane task that directs a move), its copy job, both cells and the routers are the real code.
//! The directory is a value in memory that is occasionally unavailable. Movers are killed, and some keep running for a
//! while alongside their successors, as those of a former leader do.

use crate::{
    client::test_account_id,
    faults::AZ_COUNT,
    host::{CELL_NAMES, token},
    net::{CLIENT_HOST, Network, PEER_PORT, SimTransport, host_address},
    recorder::HistoryRecorder,
    world::CellSimulation,
};
use bulkhead_model::{CellId, ClaimId, Epoch, routing::AccountRoute};
use bulkhead_service::{Env, client::Client, env::Rng};
use bulkhead_transfer::{
    AccountPresence, CellClient, Move, MoveDirectory, MoveEvent, MoveStep, Mover, ProgressStream, Throttle,
    TransferWorkers,
    call::TransferFailure,
    copier::CopyAccountJob,
    discard::{self, DataVerification},
    kept_copy,
    limits::CUTOVER_ATTEMPTS_MAX,
    series::ImportSeries,
};
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinHandle, time::sleep};

/// The maximum lifetime of a mover while there are faults. A replaced mover may keep running for up to `OVERLAP_MAX_MS`
/// longer.
const LIFETIME_MAX_MS: u64 = 6_000;
const OVERLAP_MAX_MS: u64 = 2_000;
/// The longest pause between two moves, and before a call is retried.
const MOVE_PAUSE_MAX: Duration = Duration::from_millis(600);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(100);
/// One in this many commands to the directory gets no response, whether it was applied or not.
const UNAVAILABLE_ONE_IN: u64 = 8;

/// A fake of the control plane's directory.
#[derive(Clone)]
struct FakeDirectory {
    state: Arc<Mutex<DirectoryState>>,
    rng: Rng,
    network: Network,
    recorder: Arc<HistoryRecorder>,
}

struct DirectoryState {
    last_move: Option<Move>,
    placement: AccountRoute,
    /// True while faults are injected. Afterwards, a new move starts only if none has completed yet.
    are_faults_active: bool,
    completed_moves: u64,
}

impl MoveDirectory for FakeDirectory {
    fn record(&self, observed_epoch: Epoch, event: MoveEvent) -> BoxFuture<'_, Result<Move, TransferFailure>> {
        async move {
            sleep(self.rng.jitter(Duration::from_millis(10))).await;
            let is_unavailable = self.state.lock().are_faults_active && self.rng.below(UNAVAILABLE_ONE_IN) == 0;
            if !is_unavailable || self.rng.below(2) == 0 {
                self.apply(observed_epoch, event);
            }
            if is_unavailable {
                sleep(self.rng.jitter(Duration::from_secs(2))).await;
            }

            let last = self.state.lock().last_move.clone().filter(|_| !is_unavailable);
            last.ok_or_else(|| TransferFailure::Transient("the directory is away".into()))
        }
        .boxed()
    }
}

/// Runs each job in a task of its own, which may outlive its mover.
struct DetachedWorkers {
    directory: FakeDirectory,
    throttle: Throttle,
}

impl TransferWorkers for DetachedWorkers {
    fn start(&self, current_move: &Move, job: CopyAccountJob) -> Result<ProgressStream, TransferFailure> {
        let source = self.directory.cell_client(&current_move.from);
        let target = self.directory.cell_client(&current_move.to);
        let throttle = self.throttle.clone();
        let stale_for = Duration::from_millis(self.directory.rng.below(2) * self.directory.rng.below(OVERLAP_MAX_MS));
        let (sender, reports) = watch::channel(None);

        tokio::runtime::Handle::current().spawn(async move {
            let report = |progress| drop(sender.send_replace(Some(Ok(progress))));
            tokio::select! {
                biased;
                () = sender.closed().then(|()| sleep(stale_for)) => {}
                result = job.run((&source, &target), &throttle, &report).boxed() => drop(sender.send_replace(Some(result))),
            }
        });

        let reports = stream::unfold(reports, |mut reports| async move {
            reports.changed().await.ok()?;
            let report = reports.borrow_and_update().clone()?;
            Some((report, reports))
        });

        Ok(reports.fuse().boxed())
    }

    fn paired_clients<'a>(
        &'a self,
        current_move: &'a Move,
    ) -> BoxFuture<'a, Result<(CellClient, CellClient), TransferFailure>> {
        Box::pin(async move {
            Ok((self.directory.cell_client(&current_move.from), self.directory.cell_client(&current_move.to)))
        })
    }
}

impl FakeDirectory {
    fn apply(&self, observed_epoch: Epoch, event: MoveEvent) {
        let state = &mut *self.state.lock();
        let Some(next) = state.last_move.as_ref().and_then(|last| last.apply_event(observed_epoch, event, ClaimId(1)))
        else {
            return;
        };
        self.network.record_event(format_args!("the directory has {next:?}"));
        if let Some((cell, epoch)) = next.route_to_publish() {
            state.placement = AccountRoute { cell: cell.clone(), epoch };
        }

        match &next.step {
            MoveStep::Done { .. } => state.completed_moves += 1,
            MoveStep::Failed { reason } if next.aborted_cutovers() < CUTOVER_ATTEMPTS_MAX => {
                self.recorder.record_violation(format!("a move failed: {reason}"))
            }
            _ => {}
        }

        state.last_move = Some(next);
    }

    /// Starts the move that follows `finished_move`, unless another mover has already started it.
    fn begin(&self, finished_move: Option<&Move>, kept_epoch: Option<Epoch>) {
        let state = &mut *self.state.lock();
        if state.last_move.as_ref() == finished_move && (state.are_faults_active || state.completed_moves == 0) {
            let AccountRoute { cell, epoch } = state.placement.clone();
            let to = CELL_NAMES.into_iter().find(|name| *name != cell.as_str()).and_then(|name| name.parse().ok());
            state.last_move = Some(Move::new(cell, to.expect("there are two cells"), epoch, kept_epoch));
        }
    }

    fn cell_client(&self, cell: &CellId) -> CellClient {
        let first = 1 + AZ_COUNT * usize::from(cell.as_str() == CELL_NAMES[1]);
        let nodes: Vec<_> = (first..first + AZ_COUNT).map(|id| host_address(PEER_PORT, id)).collect();
        let client = Client::with_transport(
            Arc::new(SimTransport { host: CLIENT_HOST, network: self.network.clone() }),
            Some(&token()),
        );
        CellClient::new(cell.clone(), test_account_id(), client, &nodes)
    }

    /// Moves the account repeatedly, as the control plane's leader would.
    async fn run_mover(self, env: Env) {
        let throttle = Throttle::new(env.clock.clone(), 64 << 20, &bulkhead_transfer::InFlightWindow::default());
        loop {
            let last = self.state.lock().last_move.clone();
            let Some(mut current_move) = last.clone().filter(|last| !last.is_finished()) else {
                sleep(self.rng.jitter(MOVE_PAUSE_MAX)).await;
                self.begin(last.as_ref(), self.maintain_kept_copy(last.as_ref(), &throttle).await);
                continue;
            };

            let workers = Box::new(DetachedWorkers { directory: self.clone(), throttle: throttle.clone() });
            let mut mover = Mover::new(
                Some(self.cell_client(&current_move.from)),
                Some(self.cell_client(&current_move.to)),
                throttle.clone(),
                workers,
            );

            let move_epoch = current_move.start_epoch;
            while current_move.start_epoch == move_epoch && !current_move.is_finished() {
                if let Err(failure) = mover.advance(&current_move, &self).await {
                    self.network.record_event(format_args!("the mover tries again: {failure}"));
                    sleep(self.rng.jitter(RETRY_PAUSE_MAX)).await;
                }
                current_move = self.state.lock().last_move.clone().unwrap_or(current_move);
            }
        }
    }

    /// Updates or deletes the copy that a move has left in the source cell. Returns the copy's epoch if the next move
    /// should build on it.
    async fn maintain_kept_copy(&self, last: Option<&Move>, throttle: &Throttle) -> Option<Epoch> {
        let last = last.filter(|last| matches!(last.step, MoveStep::Done { .. }))?;
        let current_cell = self.cell_client(&last.to);
        let copy = self.cell_client(&last.from);

        // Base the choice only on the move, so that concurrent movers agree. In production they agree through the
        // directory.
        let (result, kept_epoch) = match last.epoch.0 % 3 {
            0 => (verify_and_discard_copy(&current_cell, &copy, last.epoch, throttle).await, None),
            _ => (update_kept_copy(&current_cell, &copy, last.epoch, throttle).await, Some(last.epoch)),
        };

        self.network.record_event(format_args!("the kept copy: {result:?}"));
        kept_epoch
    }
}

async fn update_kept_copy(
    current_cell: &CellClient,
    copy: &CellClient,
    epoch: Epoch,
    throttle: &Throttle,
) -> Result<(), TransferFailure> {
    kept_copy::update_kept_copy(current_cell, copy, ImportSeries::begin(copy, epoch).await?, throttle).await?;
    Ok(())
}

async fn verify_and_discard_copy(
    current_cell: &CellClient,
    copy: &CellClient,
    epoch: Epoch,
    throttle: &Throttle,
) -> Result<(), TransferFailure> {
    let mut verification = DataVerification::default();
    loop {
        if let Some(proof) = verification.advance(current_cell, copy, throttle).await? {
            return discard::delete_copy_up_to_epoch(copy, epoch, proof).await;
        }
    }
}

/// The movers of a run, and their directory.
pub struct Movers {
    directory: FakeDirectory,
    /// The mover tasks, each with the time at which it is killed. The last one belongs to the current leader.
    running: Vec<(u64, JoinHandle<()>)>,
}

impl CellSimulation {
    pub fn begin_moves(&mut self) {
        let state = Arc::new(Mutex::new(DirectoryState {
            last_move: None,
            placement: self.placement.clone(),
            are_faults_active: true,
            completed_moves: 0,
        }));

        let rng = Rng::from_seed(self.rng.u64());
        let network = self.network.clone();
        let recorder = Arc::clone(&self.recorder);
        self.movers = Some(Movers { directory: FakeDirectory { state, rng, network, recorder }, running: Vec::new() });
    }

    /// Publishes the account's current cell, and replaces movers whose lifetime has expired.
    pub fn advance_moves(&mut self) {
        let Some(Movers { directory, running }) = &mut self.movers else { return };
        let (placement, are_faults_active) = {
            let state = directory.state.lock();
            self.event_counts.moves = state.completed_moves;
            (state.placement.clone(), state.are_faults_active)
        };

        if running.last().is_none_or(|(expires_at, _)| *expires_at <= self.now_ms && are_faults_active) {
            if let Some((expires_at, _)) = running.last_mut() {
                *expires_at += self.rng.below(2) * self.rng.below(OVERLAP_MAX_MS);
            }
            let mover = self.client_machine.runtime.spawn(directory.clone().run_mover(self.client_machine.env.clone()));
            running.push((self.now_ms + 1 + self.rng.below(LIFETIME_MAX_MS), mover));
        }

        while let Some(position) =
            running[..running.len() - 1].iter().position(|(expires_at, _)| *expires_at <= self.now_ms)
        {
            running.remove(position).1.abort();
        }

        if placement != self.placement {
            self.placement = placement;
            self.publish_routing_table();
        }
    }

    /// Waits until the last move has finished, and checks that only the published cell serves the account.
    pub fn finish_moves(&mut self) -> Result<(), String> {
        let Some(directory) = self.movers.as_ref().map(|movers| movers.directory.clone()) else { return Ok(()) };
        directory.state.lock().are_faults_active = false;
        self.run_until("the account does not move although all faults have ended", |_| {
            let state = directory.state.lock();
            state.completed_moves > 0 && state.last_move.as_ref().is_some_and(Move::is_finished)
        })?;

        self.movers.take().into_iter().flat_map(|movers| movers.running).for_each(|(_, mover)| mover.abort());
        for cell in CELL_NAMES {
            let cell_client = directory.cell_client(&cell.parse().expect("a label"));
            let status_task = self.client_machine.runtime.spawn(async move {
                loop {
                    match cell_client.status().await {
                        Ok(status) => return status.presence,
                        Err(_) => sleep(RETRY_PAUSE_MAX).await,
                    }
                }
            });

            let presence = self.run_until_finished(status_task, "the question for the account's standing")?;
            let is_correct = match presence {
                AccountPresence::Serving { epoch } => {
                    (cell, epoch) == (self.placement.cell.as_str(), self.placement.epoch)
                }
                AccountPresence::Absent { .. } | AccountPresence::Copy { .. } => cell != self.placement.cell.as_str(),
                AccountPresence::Fenced { .. } => false,
            };

            if !is_correct {
                self.recorder
                    .record_violation(format!("in cell {cell} {presence}, and the directory has {:?}", self.placement));
            }
        }

        Ok(())
    }
}
