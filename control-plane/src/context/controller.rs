//! Controllers are jobs that bring the fleet to the state that the directory records. They run only on the leader of
//! the control plane.
//!
//! Each step starts from the directory's current contents, so work resumes after a crash at any point. Steps are
//! idempotent, because a step with an unknown outcome is retried. A step is cancelled when the node loses leadership,
//! which looks like a crash to the next leader.

use super::Context;
use crate::limits::{LEADERSHIP_CHECK_INTERVAL, RECONCILE_INTERVAL};
use bulkhead_service::jobs::{Job, JobProgress};
use std::{future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration};
use tokio::sync::Notify;

/// A job that takes steps only while this node is leader, and only after a comparison has shown that the directory is
/// up to date with the cells. Start it with [`Context::start_controller`].
pub trait Controller: Job {
    /// Whether the controller also runs while the directory is on hold, that is, while a recovery of the directory is
    /// waiting for cells to respond. Set this only for controllers that neither delete anything nor resume suspended
    /// accounts or work, or that check the hold themselves.
    const RUNS_ON_HOLD: bool = false;
    /// Whether a change that is made through the API wakes the controller before its next interval.
    const WAKES_ON_CHANGE: bool = true;

    /// Called before the first step of each term as leader. The previous leader's work has stopped.
    fn start_term(&mut self) {}

    /// Cancels any work that continues between steps. Called whenever the controller is not allowed to run.
    fn suspend(&mut self) {}
}

impl Context {
    /// Starts a controller.
    pub fn start_controller(&self, controller: impl Controller) {
        self.job_runner.start(LeaderOnlyJob { cx: self.clone(), controller, idle_reason: Some("starting") });
    }
}

const NOT_LEADER: &str = "idle: this node is not the leader";

struct LeaderOnlyJob<C> {
    cx: Context,
    controller: C,
    /// The reason that the controller did not run in the last step, or `None` if it ran.
    idle_reason: Option<&'static str>,
}

impl<C: Controller> Job for LeaderOnlyJob<C> {
    const NAME: &'static str = C::NAME;
    /// The delay after a failure is capped at the normal interval between steps. One step covers many accounts or
    /// cells, and the failure of one must not slow down the others.
    const RETRY_DELAY_MAX: Duration = if C::RETRY_DELAY_MAX.is_zero() { Duration::ZERO } else { RECONCILE_INTERVAL };
    type Error = C::Error;

    async fn step(&mut self) -> Result<Duration, C::Error> {
        let was_idle = std::mem::replace(&mut self.idle_reason, idle_reason(&self.cx, C::RUNS_ON_HOLD)).is_some();
        if self.idle_reason.is_none() {
            if was_idle {
                self.controller.start_term();
            }
            if let Some(outcome) = run_while_leader(&self.cx, Box::pin(self.controller.step())).await {
                return outcome;
            }
            self.idle_reason = Some(NOT_LEADER);
        }

        self.controller.suspend();
        Ok(RECONCILE_INTERVAL)
    }

    fn progress(&self) -> JobProgress {
        self.idle_reason.map_or_else(
            || self.controller.progress(),
            |reason| JobProgress { activity: reason.into(), counts: Vec::new() },
        )
    }

    fn wake_signal(&self) -> Option<Arc<Notify>> {
        C::WAKES_ON_CHANGE.then(|| Arc::clone(&self.cx.controller_wakeup))
    }
}

/// Returns the reason that a controller is not allowed to run now, if any.
pub(crate) fn idle_reason(cx: &Context, runs_on_hold: bool) -> Option<&'static str> {
    if !cx.directory.raft_replica().is_leader() {
        Some(NOT_LEADER)
    } else if !cx.directory.raft_replica().has_floor_format() {
        Some("idle: the directory's format is being raised")
    } else if !matches!(cx.directory_verification.routing_blocker(&cx.directory), Ok(None)) {
        Some("idle: the directory is being compared with the cells")
    } else if !runs_on_hold && !matches!(cx.directory_verification.hold_reason(&cx.directory), Ok(None)) {
        Some("idle: a recovery is waiting for cells")
    } else if !runs_on_hold && cx.target_claims.is_start_waiting() {
        Some("idle: the server is being compared with its backups")
    } else {
        None
    }
}

/// Runs a step while this node is the leader, checking leadership each time before the step's future is polled. Returns
/// `None` if leadership was lost.
async fn run_while_leader<T>(cx: &Context, step: impl Future<Output = T>) -> Option<T> {
    let replica = cx.directory.raft_replica();
    let clock = &cx.env.clock;
    let mut step = pin!(step);
    let mut leadership_check = pin!(clock.sleep_coarse(LEADERSHIP_CHECK_INTERVAL));
    poll_fn(|context| {
        while leadership_check.as_mut().poll(context).is_ready() {
            leadership_check.set(clock.sleep_coarse(LEADERSHIP_CHECK_INTERVAL));
        }
        if !replica.has_leader_lease() {
            tracing::warn!("lost leadership; the next leader will finish this work");
            return Poll::Ready(None);
        }
        step.as_mut().poll(context).map(Some)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ControlPlaneFixture;

    /// Records the calls that it receives.
    #[derive(Default)]
    struct RecordingController(Vec<&'static str>);

    impl Job for RecordingController {
        const NAME: &'static str = "listing";
        type Error = &'static str;

        async fn step(&mut self) -> Result<Duration, Self::Error> {
            self.0.push("step");
            Err("the cell does not answer")
        }
    }

    impl Controller for RecordingController {
        fn start_term(&mut self) {
            self.0.push("begin");
        }

        fn suspend(&mut self) {
            self.0.push("suspend");
        }
    }

    #[tokio::test]
    async fn controller_is_idle_until_directory_is_compared_with_cells() {
        let fixture = ControlPlaneFixture::start_with_unverified_directory().await;
        let mut job = LeaderOnlyJob {
            cx: fixture.cx.clone(),
            controller: RecordingController::default(),
            idle_reason: Some("starting"),
        };

        assert_eq!(job.step().await, Ok(RECONCILE_INTERVAL));
        assert_eq!(job.progress().activity, "idle: the directory is being compared with the cells");
        fixture.cx.directory_verification.finish_comparison(Vec::new());
        for _ in 0..2 {
            assert_eq!(job.step().await, Err("the cell does not answer"));
        }
        assert_eq!(job.controller.0, ["suspend", "begin", "step", "step"]);
    }
}
