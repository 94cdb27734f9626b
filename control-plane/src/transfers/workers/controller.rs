//! Disconnects unresponsive workers, and records in the directory which workers are running.

use crate::{
    context::{Context, controller::Controller},
    directory::{DirectoryError, command::workers::WorkerCommand, format::V12, read, record::workers::WorkerRecord},
    limits::RECONCILE_INTERVAL,
};
use bulkhead_service::jobs::Job;
use bulkhead_worker::limits::workers::UNATTENDED_AFTER;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

pub struct TrackWorkers {
    cx: Context,
    leading_since: Option<Instant>,
    last_step: Option<Instant>,
}

impl TrackWorkers {
    pub fn new(cx: Context) -> Self {
        Self { cx, leading_since: None, last_step: None }
    }
}

impl Job for TrackWorkers {
    const NAME: &'static str = "workers";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, DirectoryError> {
        let Context { directory, dispatcher, env, .. } = &self.cx;
        let now = env.clock.now();
        // After this process was paused, workers need time to poll again before they count as down.
        if self.last_step.replace(now).is_some_and(|last| now > last + UNATTENDED_AFTER) {
            self.leading_since = None;
        }
        let is_complete = dispatcher.connections.sweep(*self.leading_since.get_or_insert(now));
        if directory.replica().version() < V12 {
            return Ok(RECONCILE_INTERVAL);
        }
        let mut absent = BTreeMap::from_iter(read::workers::all(&directory.local_view())?);
        let mut changed = dispatcher.connections.all();
        changed.retain(|worker| absent.remove(&worker.name).as_ref() != Some(&worker.record));
        absent.retain(|_, record| is_complete && record.down_since.is_none());
        for (name, record) in absent {
            tracing::warn!(worker = name, "a transfer worker is down");
            let record = WorkerRecord { down_since: Some(env.clock.wall()), ..record };
            directory.propose(WorkerCommand::NoteWorker { name, record }).await?;
        }
        for worker in changed {
            tracing::info!(worker = worker.name, "a transfer worker has connected");
            let name = worker.name.clone();
            let record = worker.record.clone();
            directory.propose(WorkerCommand::NoteWorker { name, record }).await?;
        }
        Ok(RECONCILE_INTERVAL)
    }
}

impl Controller for TrackWorkers {
    const RUNS_ON_HOLD: bool = true;
    const IS_WOKEN: bool = false;

    fn suspend(&mut self) {
        self.leading_since = None;
        self.cx.dispatcher.connections.clear();
    }
}
