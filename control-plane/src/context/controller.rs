//! Controllers: jobs that bring the fleet to the state that the directory records. They run on the leader only.
//!
//! Each step starts from what the directory says now, so work resumes after a crash at any point. Steps are idempotent, because one with an unknown outcome
//! is retried. A step is cancelled when the node loses leadership, which the next leader cannot tell from a crash.

use super::Context;
use crate::limits::{LEAD_LOOK, RECONCILE_INTERVAL};
use bulkhead_service::jobs::{Job, Progress};
use std::{future::poll_fn, pin::pin, sync::Arc, task::Poll, time::Duration};
use tokio::sync::Notify;

/// A job that takes steps only while this node leads a directory that it can rely on. Start it with [`Context::control`].
pub trait Controller: Job {
    /// Whether it also runs while a recovery waits for cells. Only for controllers that delete nothing and resume nothing, or that check the hold themselves.
    const RUNS_ON_HOLD: bool = false;
    /// Whether a change through the API ends its pause.
    const IS_WOKEN: bool = true;

    /// Called before the first step of each term as leader. The previous leader's work has stopped.
    fn begin_term(&mut self) {}

    /// Drops the work that continues between steps. Called whenever the controller may not run.
    fn suspend(&mut self) {}
}

impl Context {
    /// Starts a controller.
    pub fn control(&self, controller: impl Controller) {
        self.jobs.start(OnLeader { cx: self.clone(), controller, idle: Some("starting") });
    }
}

const NOT_LEADER: &str = "idle: this node is not the leader";

struct OnLeader<C> {
    cx: Context,
    controller: C,
    /// Why the controller did not run at the last step.
    idle: Option<&'static str>,
}

impl<C: Controller> Job for OnLeader<C> {
    const NAME: &'static str = C::NAME;
    /// A step covers many accounts or cells, so the failure of one must not slow down the others.
    const RETRY_MAX: Duration = if C::RETRY_MAX.is_zero() { Duration::ZERO } else { RECONCILE_INTERVAL };
    type Error = C::Error;

    async fn step(&mut self) -> Result<Duration, C::Error> {
        let was_idle = std::mem::replace(&mut self.idle, why_idle(&self.cx, C::RUNS_ON_HOLD)).is_some();
        if self.idle.is_none() {
            if was_idle {
                self.controller.begin_term();
            }
            if let Some(outcome) = while_leading(&self.cx, Box::pin(self.controller.step())).await {
                return outcome;
            }
            self.idle = Some(NOT_LEADER);
        }
        self.controller.suspend();
        Ok(RECONCILE_INTERVAL)
    }

    fn progress(&self) -> Progress {
        self.idle.map_or_else(|| self.controller.progress(), |why| Progress { doing: why.into(), counts: Vec::new() })
    }

    fn woken_by(&self) -> Option<Arc<Notify>> {
        C::IS_WOKEN.then(|| Arc::clone(&self.cx.wake))
    }
}

/// Why a controller may not run now.
pub(crate) fn why_idle(cx: &Context, runs_on_hold: bool) -> Option<&'static str> {
    if !cx.directory.replica().is_leader() {
        Some(NOT_LEADER)
    } else if !matches!(cx.trust.doubt(&cx.directory), Ok(None)) {
        Some("idle: the directory is being compared with the cells")
    } else if !runs_on_hold && !matches!(cx.trust.why_on_hold(&cx.directory), Ok(None)) {
        Some("idle: a recovery is waiting for cells")
    } else {
        None
    }
}

/// Runs a step while this node leads, and checks that before every poll. `None` when leadership was lost.
async fn while_leading<T>(cx: &Context, step: impl Future<Output = T>) -> Option<T> {
    let replica = cx.directory.replica();
    let clock = &cx.env.clock;
    let mut step = pin!(step);
    let mut look = pin!(clock.pause(LEAD_LOOK));
    poll_fn(|context| {
        while look.as_mut().poll(context).is_ready() {
            look.set(clock.pause(LEAD_LOOK));
        }
        if !replica.holds_lead() {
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
    use crate::testing::World;

    /// Lists what it is asked to do.
    #[derive(Default)]
    struct Listing(Vec<&'static str>);

    impl Job for Listing {
        const NAME: &'static str = "listing";
        type Error = &'static str;

        async fn step(&mut self) -> Result<Duration, Self::Error> {
            self.0.push("step");
            Err("the cell does not answer")
        }
    }

    impl Controller for Listing {
        fn begin_term(&mut self) {
            self.0.push("begin");
        }

        fn suspend(&mut self) {
            self.0.push("suspend");
        }
    }

    #[tokio::test]
    async fn a_controller_waits_until_the_directory_is_confirmed_and_says_so() {
        let world = World::start_unconfirmed().await;
        let mut job = OnLeader { cx: world.cx.clone(), controller: Listing::default(), idle: Some("starting") };
        assert_eq!(job.step().await, Ok(RECONCILE_INTERVAL));
        assert_eq!(job.progress().doing, "idle: the directory is being compared with the cells");
        world.cx.trust.end(Vec::new());
        for _ in 0..2 {
            assert_eq!(job.step().await, Err("the cell does not answer"));
        }
        assert_eq!(job.controller.0, ["suspend", "begin", "step", "step"]);
    }
}
