//! [Controllers](super::controller) that execute one step for each cell in every round. A cell whose previous step is
//! still running skips the round, so a cell that hangs does not delay other cells.

use super::{Context, controller::Controller};
use crate::{directory::DirectoryError, limits::RECONCILE_INTERVAL};
use bulkhead_model::CellId;
use bulkhead_service::jobs::Job;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use std::{collections::BTreeSet, pin::pin, time::Duration};

/// At most one step for each cell. If a cell's previous step is still running, its new step is dropped without being
/// polled.
pub type CellSteps = Vec<(CellId, BoxFuture<'static, Result<(), DirectoryError>>)>;

/// A controller that takes one step for each cell in every round. Start it with [`Context::start_per_cell_controller`].
pub trait PerCellController: Send + 'static {
    const NAME: &'static str;
    /// See [`Controller::RUNS_ON_HOLD`].
    const RUNS_ON_HOLD: bool = false;

    /// Returns the steps of the next round. The local replica of the directory has just been confirmed to be up to
    /// date.
    fn plan_round(&mut self) -> Result<CellSteps, DirectoryError>;

    /// See [`Controller::start_term`].
    fn start_term(&mut self) {}
}

impl Context {
    pub fn start_per_cell_controller(&self, controller: impl PerCellController) {
        self.start_controller(RoundRunner::new(self.clone(), controller));
    }
}

struct RoundRunner<C> {
    cx: Context,
    controller: C,
    busy_cells: BTreeSet<CellId>,
    running_steps: FuturesUnordered<BoxFuture<'static, (CellId, Result<(), DirectoryError>)>>,
}

impl<C> RoundRunner<C> {
    fn new(cx: Context, controller: C) -> Self {
        Self { cx, controller, busy_cells: BTreeSet::new(), running_steps: FuturesUnordered::new() }
    }
}

impl<C: PerCellController> Job for RoundRunner<C> {
    const NAME: &'static str = C::NAME;
    /// There is no delay after a failure, because the running steps of the other cells would make no progress during
    /// it.
    const RETRY_DELAY_MAX: Duration = Duration::ZERO;
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, DirectoryError> {
        let Self { cx, controller, busy_cells, running_steps } = self;
        let mut wakeup = pin!(cx.controller_wakeup.notified());
        let mut outcome = cx.directory.linearizable_view().await.and_then(|_| controller.plan_round()).map(|steps| {
            for (cell, step) in steps.into_iter().filter(|(cell, _)| busy_cells.insert(cell.clone())) {
                running_steps.push(step.map(|result| (cell, result)).boxed());
            }
        });

        let mut interval = pin!(cx.env.clock.sleep_coarse(RECONCILE_INTERVAL));
        loop {
            tokio::select! {
                biased;
                Some((cell, result)) = running_steps.next() => {
                    busy_cells.remove(&cell);
                    outcome = outcome.and(result);
                }
                // Start the next round early only if no step is running. An early round would skip the busy cells, and
                // the change that caused the wakeup may concern one of them.
                () = &mut wakeup, if busy_cells.is_empty() => break,
                () = &mut interval => break,
            }
        }

        outcome.map(|()| Duration::ZERO)
    }
}

impl<C: PerCellController> Controller for RoundRunner<C> {
    const RUNS_ON_HOLD: bool = C::RUNS_ON_HOLD;

    fn start_term(&mut self) {
        self.controller.start_term();
    }

    fn suspend(&mut self) {
        self.busy_cells.clear();
        self.running_steps.clear();
    }
}

/// Runs one round to completion.
#[cfg(test)]
pub async fn run_once(controller: &mut impl PerCellController) -> Result<(), DirectoryError> {
    let steps = controller.plan_round()?.into_iter().map(|(_, step)| step);
    futures::future::join_all(steps).await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ControlPlaneFixture;
    use parking_lot::Mutex;
    use std::sync::Arc;

    /// Records the cells whose steps have started.
    #[derive(Default)]
    struct RecordingController(Arc<Mutex<Vec<&'static str>>>);

    impl PerCellController for RecordingController {
        const NAME: &'static str = "listing";

        fn plan_round(&mut self) -> Result<CellSteps, DirectoryError> {
            let step = |cell: &'static str| {
                let started = Arc::clone(&self.0);
                let step = async move {
                    started.lock().push(cell);
                    if cell == "hung" { std::future::pending().await } else { Ok(()) }
                };
                (cell.parse().expect("a valid name"), step.boxed())
            };

            Ok(vec![step("hung"), step("well")])
        }
    }

    #[tokio::test]
    async fn hung_cell_delays_no_other_cell_and_runs_one_step_at_a_time() {
        let fixture = ControlPlaneFixture::start().await;
        let mut job = RoundRunner::new(fixture.cx.clone(), RecordingController::default());
        for _ in 0..2 {
            job.step().await.expect("readable");
        }
        job.suspend();
        job.step().await.expect("readable");
        assert_eq!(*job.controller.0.lock(), ["hung", "well", "well", "hung", "well"]);
    }
}
