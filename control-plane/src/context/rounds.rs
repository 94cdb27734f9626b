//! [Controllers](super::controller) that take one step for each cell in every round. A cell whose step is still running skips the round, so a
//! cell that hangs delays no other.

use super::{Context, controller::Controller};
use crate::{directory::DirectoryError, limits::RECONCILE_INTERVAL};
use bulkhead_model::CellId;
use bulkhead_service::jobs::Job;
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use std::{collections::BTreeSet, pin::pin, time::Duration};

/// At most one step for each cell. The steps of busy cells are dropped without being polled.
pub type Round = Vec<(CellId, BoxFuture<'static, Result<(), DirectoryError>>)>;

/// Start it with [`Context::control_cells`].
pub trait PerCell: Send + 'static {
    const NAME: &'static str;
    /// See [`Controller::RUNS_ON_HOLD`].
    const RUNS_ON_HOLD: bool = false;

    /// Plans a round. This node's own state has just been confirmed to be current.
    fn round(&mut self) -> Result<Round, DirectoryError>;

    /// See [`Controller::begin_term`].
    fn begin_term(&mut self) {}
}

impl Context {
    pub fn control_cells(&self, controller: impl PerCell) {
        self.control(Rounds::new(self.clone(), controller));
    }
}

struct Rounds<C> {
    cx: Context,
    controller: C,
    busy: BTreeSet<CellId>,
    running: FuturesUnordered<BoxFuture<'static, (CellId, Result<(), DirectoryError>)>>,
}

impl<C> Rounds<C> {
    fn new(cx: Context, controller: C) -> Self {
        Self { cx, controller, busy: BTreeSet::new(), running: FuturesUnordered::new() }
    }
}

impl<C: PerCell> Job for Rounds<C> {
    const NAME: &'static str = C::NAME;
    /// A pause would stop the running steps.
    const RETRY_MAX: Duration = Duration::ZERO;
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, DirectoryError> {
        let Self { cx, controller, busy, running } = self;
        let mut woken = pin!(cx.wake.notified());
        let mut outcome = cx.directory.view().await.and_then(|_| controller.round()).map(|round| {
            for (cell, step) in round.into_iter().filter(|(cell, _)| busy.insert(cell.clone())) {
                running.push(step.map(|ended| (cell, ended)).boxed());
            }
        });
        let mut interval = pin!(cx.env.clock.pause(RECONCILE_INTERVAL));
        loop {
            tokio::select! {
                biased;
                Some((cell, ended)) = running.next() => {
                    busy.remove(&cell);
                    outcome = outcome.and(ended);
                }
                // An early round would skip the busy cells, and the change may be for one of them.
                () = &mut woken, if busy.is_empty() => break,
                () = &mut interval => break,
            }
        }
        outcome.map(|()| Duration::ZERO)
    }
}

impl<C: PerCell> Controller for Rounds<C> {
    const RUNS_ON_HOLD: bool = C::RUNS_ON_HOLD;

    fn begin_term(&mut self) {
        self.controller.begin_term();
    }

    fn suspend(&mut self) {
        self.busy.clear();
        self.running.clear();
    }
}

/// Runs one round to its end.
#[cfg(test)]
pub async fn run_once(controller: &mut impl PerCell) -> Result<(), DirectoryError> {
    let steps = controller.round()?.into_iter().map(|(_, step)| step);
    futures::future::join_all(steps).await.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use parking_lot::Mutex;
    use std::sync::Arc;

    /// Lists the steps that begin.
    #[derive(Default)]
    struct Listing(Arc<Mutex<Vec<&'static str>>>);

    impl PerCell for Listing {
        const NAME: &'static str = "listing";

        fn round(&mut self) -> Result<Round, DirectoryError> {
            let step = |cell: &'static str| {
                let begun = Arc::clone(&self.0);
                let step = async move {
                    begun.lock().push(cell);
                    if cell == "hung" { std::future::pending().await } else { Ok(()) }
                };
                (cell.parse().expect("a label"), step.boxed())
            };
            Ok(vec![step("hung"), step("well")])
        }
    }

    #[tokio::test]
    async fn a_hung_cell_delays_no_other_and_has_one_step_at_a_time() {
        let world = World::start().await;
        let mut job = Rounds::new(world.cx.clone(), Listing::default());
        for _ in 0..2 {
            job.step().await.expect("readable");
        }
        job.suspend();
        job.step().await.expect("readable");
        assert_eq!(*job.controller.0.lock(), ["hung", "well", "well", "hung", "well"]);
    }
}
