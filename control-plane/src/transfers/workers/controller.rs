//! Disconnects unresponsive transfer workers, and records in the directory which workers are running.

use crate::{
    context::{Context, controller::Controller},
    directory::{DirectoryError, command::workers::WorkerCommand, read, record::workers::WorkerRecord},
    limits::RECONCILE_INTERVAL,
};
use bulkhead_service::jobs::Job;
use bulkhead_worker::limits::workers::LEADER_CONTACT_TIMEOUT;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

pub struct WorkerTracker {
    cx: Context,
    leader_since: Option<Instant>,
    last_step_at: Option<Instant>,
}

impl WorkerTracker {
    pub fn new(cx: Context) -> Self {
        Self { cx, leader_since: None, last_step_at: None }
    }
}

impl Job for WorkerTracker {
    const NAME: &'static str = "workers";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, DirectoryError> {
        let Context { directory, transfer_dispatcher: dispatcher, env, .. } = &self.cx;
        let now = env.clock.now();
        // If this process was suspended for a while, give the workers time to poll again before they count as down.
        if self
            .last_step_at
            .replace(now)
            .is_some_and(|previous_step_at| now > previous_step_at + LEADER_CONTACT_TIMEOUT)
        {
            self.leader_since = None;
        }

        let is_reconnect_grace_over =
            dispatcher.connections.disconnect_unresponsive(*self.leader_since.get_or_insert(now));

        let mut disconnected_workers = BTreeMap::from_iter(read::workers::all(&directory.local_view())?);
        let mut changed_workers = dispatcher.connections.all();
        changed_workers.retain(|worker| disconnected_workers.remove(&worker.name).as_ref() != Some(&worker.record));
        disconnected_workers.retain(|_, record| is_reconnect_grace_over && record.down_since.is_none());
        for (name, record) in disconnected_workers {
            tracing::warn!(worker = name, "a transfer worker is down");
            let record = WorkerRecord { down_since: Some(env.clock.wall_time()), ..record };
            directory.propose(WorkerCommand::RecordWorker { name, record }).await?;
        }

        for worker in changed_workers {
            tracing::info!(worker = worker.name, "a transfer worker has connected");
            let name = worker.name.clone();
            let record = worker.record.clone();
            directory.propose(WorkerCommand::RecordWorker { name, record }).await?;
        }

        Ok(RECONCILE_INTERVAL)
    }
}

impl Controller for WorkerTracker {
    const RUNS_ON_HOLD: bool = true;
    const WAKES_ON_CHANGE: bool = false;

    fn suspend(&mut self) {
        self.leader_since = None;
        self.cx.transfer_dispatcher.connections.clear();
    }
}
