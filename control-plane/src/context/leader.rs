//! Runs the passes of controllers while this node leads.

use super::trust::Standing;
use crate::{
    directory::Directory,
    limits::{LEAD_LOOK, RECONCILE_INTERVAL},
};
use bulkhead_service::Env;
use std::{future::poll_fn, pin::pin, sync::Arc, task::Poll};
use tokio::sync::Notify;

/// Schedules the passes of a reconciler.
pub struct LeaderSchedule {
    pub directory: Directory,
    pub env: Env,
    pub wake: Arc<Notify>,
    pub standing: Standing,
    pub led: bool,
    runs_on_hold: bool,
}

impl LeaderSchedule {
    /// Runs a pass at every interval, and at once when `wake` is notified. Waits while the directory may lack what cells hold.
    pub fn new(directory: Directory, env: Env, wake: Arc<Notify>, standing: Standing) -> Self {
        Self { directory, env, wake, standing, led: false, runs_on_hold: false }
    }

    /// Also runs passes while a recovery waits for cells. Only for reconcilers that delete nothing and resume nothing, or that check the hold themselves.
    #[must_use]
    pub fn also_on_hold(self) -> Self {
        Self { runs_on_hold: true, ..self }
    }

    /// Waits for the next interval or notification; `None` when the process stops.
    pub async fn tick(&self) -> Option<()> {
        let stopping = self.env.tasks.stopping();
        tokio::select! {
            () = stopping.cancelled() => None,
            () = self.wake.notified() => Some(()),
            () = self.env.clock.pause(RECONCILE_INTERVAL) => Some(()),
        }
    }

    /// Waits until another node leads; `None` when the process stops.
    pub async fn followed(&mut self) -> Option<()> {
        loop {
            self.tick().await?;
            let replica = self.directory.replica();
            if replica.status().leader.is_some() && !replica.is_leader() {
                return Some(());
            }
        }
    }

    /// Waits for the next pass while this node leads a directory that it relies on; `None` when the process stops.
    pub async fn next(&mut self) -> Option<Round> {
        loop {
            self.tick().await?;
            let leads = self.directory.replica().is_leader()
                && matches!(self.standing.doubt(&self.directory), Ok(None))
                && (self.runs_on_hold || matches!(self.standing.why_on_hold(&self.directory), Ok(None)));
            let led = std::mem::replace(&mut self.led, leads);
            if leads {
                return Some(Round { newly_leading: !led });
            }
        }
    }

    /// Runs a pass while this node leads, and checks that before every poll. `None` when leadership was lost: the next leader does the rest.
    pub async fn led<T>(&self, pass: impl Future<Output = T>) -> Option<T> {
        let replica = self.directory.replica();
        let mut pass = pin!(pass);
        let mut look = pin!(self.env.clock.pause(LEAD_LOOK));
        poll_fn(|context| {
            while look.as_mut().poll(context).is_ready() {
                look.set(self.env.clock.pause(LEAD_LOOK));
            }
            if !replica.holds_lead() {
                tracing::warn!("leadership lost: the next leader finishes this pass");
                return Poll::Ready(None);
            }
            pass.as_mut().poll(context).map(Some)
        })
        .await
    }
}

/// One pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Round {
    /// The first pass since this node became leader. Work of the previous leader has stopped.
    pub newly_leading: bool,
}
