//! Simulation runs with two cells, between which the account moves back and forth while clients work and faults happen.
//!
//! The mover (the control-plane task that directs a move), its copy job, both cells and the routers are the real code.
//! The directory is a value in memory that is occasionally unavailable. Movers are killed and replaced, and some keep
//! running for a while alongside their successors, as the movers of a former control-plane leader do.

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
    copy_deletion::{self, ReadabilityCheck},
    import_session::ImportSession,
    kept_copy,
    limits::CUTOVER_ATTEMPTS_MAX,
};
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, task::JoinHandle, time::sleep};

/// The maximum lifetime of a mover while there are faults. A replaced mover may keep running for up to
/// `MOVER_OVERLAP_MAX_MS` longer.
const MOVER_LIFETIME_MAX_MS: u64 = 6_000;
const MOVER_OVERLAP_MAX_MS: u64 = 2_000;
/// The longest pause between two moves. `RETRY_PAUSE_MAX` is the longest pause before a call is retried.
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
    account_route: AccountRoute,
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

            let last_move = self.state.lock().last_move.clone().filter(|_| !is_unavailable);
            last_move.ok_or_else(|| TransferFailure::Transient("the directory is away".into()))
        }
        .boxed()
    }
}

/// A fake of the transfer workers. It runs each copy job in a task of its own, which may outlive the mover that started
/// it.
struct DetachedTransferWorkers {
    directory: FakeDirectory,
    throttle: Throttle,
}

impl TransferWorkers for DetachedTransferWorkers {
    fn start(&self, current_move: &Move, job: CopyAccountJob) -> Result<ProgressStream, TransferFailure> {
        let source = self.directory.cell_client(&current_move.from);
        let target = self.directory.cell_client(&current_move.to);
        let throttle = self.throttle.clone();
        let keep_running_for =
            Duration::from_millis(self.directory.rng.below(2) * self.directory.rng.below(MOVER_OVERLAP_MAX_MS));
        let (sender, reports) = watch::channel(None);

        tokio::runtime::Handle::current().spawn(async move {
            let report = |progress| drop(sender.send_replace(Some(Ok(progress))));
            tokio::select! {
                biased;
                () = sender.closed().then(|()| sleep(keep_running_for)) => {}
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

    fn clients_with_peer_keys<'a>(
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
        let Some(updated_move) =
            state.last_move.as_ref().and_then(|last_move| last_move.apply_event(observed_epoch, event, ClaimId(1)))
        else {
            return;
        };
        self.network.record_event(format_args!("the directory has {updated_move:?}"));
        if let Some((cell, epoch)) = updated_move.route_to_publish() {
            state.account_route = AccountRoute { cell: cell.clone(), epoch };
        }

        match &updated_move.step {
            MoveStep::Done { .. } => state.completed_moves += 1,
            MoveStep::Failed { reason } if updated_move.aborted_cutovers() < CUTOVER_ATTEMPTS_MAX => {
                self.recorder.record_violation(format!("a move failed: {reason}"))
            }
            _ => {}
        }

        state.last_move = Some(updated_move);
    }

    /// Starts the move that follows `finished_move`, unless another mover has already started it.
    fn begin_next_move(&self, finished_move: Option<&Move>, kept_copy_epoch: Option<Epoch>) {
        let state = &mut *self.state.lock();
        if state.last_move.as_ref() == finished_move && (state.are_faults_active || state.completed_moves == 0) {
            let AccountRoute { cell, epoch } = state.account_route.clone();
            let to = CELL_NAMES.into_iter().find(|name| *name != cell.as_str()).and_then(|name| name.parse().ok());
            state.last_move = Some(Move::new(cell, to.expect("there are two cells"), epoch, kept_copy_epoch));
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
            let last_move = self.state.lock().last_move.clone();
            let Some(mut current_move) = last_move.clone().filter(|last_move| !last_move.is_finished()) else {
                sleep(self.rng.jitter(MOVE_PAUSE_MAX)).await;
                self.begin_next_move(last_move.as_ref(), self.maintain_kept_copy(last_move.as_ref(), &throttle).await);
                continue;
            };

            let workers = Box::new(DetachedTransferWorkers { directory: self.clone(), throttle: throttle.clone() });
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
    async fn maintain_kept_copy(&self, last_move: Option<&Move>, throttle: &Throttle) -> Option<Epoch> {
        let last_move = last_move.filter(|last_move| matches!(last_move.step, MoveStep::Done { .. }))?;
        let current_cell = self.cell_client(&last_move.to);
        let kept_copy_cell = self.cell_client(&last_move.from);

        // Base the choice only on the move, so that concurrent movers agree. In production they agree through the
        // directory.
        let (result, kept_copy_epoch) = match last_move.epoch.0 % 3 {
            0 => (verify_and_discard_copy(&current_cell, &kept_copy_cell, last_move.epoch, throttle).await, None),
            _ => (
                update_kept_copy(&current_cell, &kept_copy_cell, last_move.epoch, throttle).await,
                Some(last_move.epoch),
            ),
        };

        self.network.record_event(format_args!("the kept copy: {result:?}"));
        kept_copy_epoch
    }
}

async fn update_kept_copy(
    current_cell: &CellClient,
    kept_copy_cell: &CellClient,
    epoch: Epoch,
    throttle: &Throttle,
) -> Result<(), TransferFailure> {
    kept_copy::update_kept_copy(
        current_cell,
        kept_copy_cell,
        ImportSession::begin(kept_copy_cell, epoch).await?,
        throttle,
    )
    .await?;
    Ok(())
}

async fn verify_and_discard_copy(
    current_cell: &CellClient,
    kept_copy_cell: &CellClient,
    epoch: Epoch,
    throttle: &Throttle,
) -> Result<(), TransferFailure> {
    let mut readability_check = ReadabilityCheck::default();
    loop {
        if let Some(proof) = readability_check.advance(current_cell, kept_copy_cell, throttle).await? {
            return copy_deletion::delete_copy_up_to_epoch(kept_copy_cell, epoch, proof).await;
        }
    }
}

/// The movers of a run, and their directory.
pub struct Movers {
    directory: FakeDirectory,
    /// The mover tasks, each with the time at which it is killed. The last one represents the current control-plane
    /// leader.
    mover_tasks: Vec<(u64, JoinHandle<()>)>,
}

impl CellSimulation {
    pub fn begin_moves(&mut self) {
        let state = Arc::new(Mutex::new(DirectoryState {
            last_move: None,
            account_route: self.account_route.clone(),
            are_faults_active: true,
            completed_moves: 0,
        }));

        let rng = Rng::from_seed(self.rng.u64());
        let network = self.network.clone();
        let recorder = Arc::clone(&self.recorder);
        self.movers =
            Some(Movers { directory: FakeDirectory { state, rng, network, recorder }, mover_tasks: Vec::new() });
    }

    /// Publishes the account's current cell, and replaces movers whose lifetime has expired.
    pub fn advance_moves(&mut self) {
        let Some(Movers { directory, mover_tasks }) = &mut self.movers else { return };
        let (account_route, are_faults_active) = {
            let state = directory.state.lock();
            self.event_counts.moves = state.completed_moves;
            (state.account_route.clone(), state.are_faults_active)
        };

        if mover_tasks.last().is_none_or(|(expires_at, _)| *expires_at <= self.now_ms && are_faults_active) {
            if let Some((expires_at, _)) = mover_tasks.last_mut() {
                *expires_at += self.rng.below(2) * self.rng.below(MOVER_OVERLAP_MAX_MS);
            }
            let mover = self.client_machine.runtime.spawn(directory.clone().run_mover(self.client_machine.env.clone()));
            mover_tasks.push((self.now_ms + 1 + self.rng.below(MOVER_LIFETIME_MAX_MS), mover));
        }

        while let Some(position) =
            mover_tasks[..mover_tasks.len() - 1].iter().position(|(expires_at, _)| *expires_at <= self.now_ms)
        {
            mover_tasks.remove(position).1.abort();
        }

        if account_route != self.account_route {
            self.account_route = account_route;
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

        self.movers.take().into_iter().flat_map(|movers| movers.mover_tasks).for_each(|(_, mover)| mover.abort());
        for cell in CELL_NAMES {
            let cell_client = directory.cell_client(&cell.parse().expect("a valid name"));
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
                    (cell, epoch) == (self.account_route.cell.as_str(), self.account_route.epoch)
                }
                AccountPresence::Absent { .. } | AccountPresence::Copy { .. } => {
                    cell != self.account_route.cell.as_str()
                }
                AccountPresence::Fenced { .. } => false,
            };

            if !is_correct {
                self.recorder.record_violation(format!(
                    "in cell {cell} {presence}, and the directory has {:?}",
                    self.account_route
                ));
            }
        }

        Ok(())
    }
}
