//! Runs the data copying of moves, standbys, backups and replication on transfer workers. Controllers start [`Job`]s
//! and act on their reports.
//!
//! ```text
//!  controller ─► Job ─► supervise ─► connections ◄═ polls, reports ═ worker ─► execute ─► Task
//! ```
//!
//! The worker and its tasks are in [`bulkhead_worker`]. This module must not depend on what any task does.

pub mod connections;
mod supervise;
#[cfg(test)]
mod tests;
mod worker_selection;

pub use worker_selection::ControlPlaneLocation;

use crate::{
    cell_client::{CellAdminClient, tickets::TransferAccess},
    directory::Directory,
};
use bulkhead_model::AccountId;
use bulkhead_service::Env;
use bulkhead_transfer::{InFlightWindow, call::TransferFailure, response::FailureWithCode};
use bulkhead_worker::{
    execute::{self, TaskKind},
    messages::{JobOrder, JobState},
    task::Task,
};
use connections::{ConnectionTable, WorkerConnection, WorkerConnections};
use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use std::{marker::PhantomData, sync::Arc};
use supervise::JobRunner;
use tokio::sync::watch;

/// The prefix of the error of a job that cannot run, because no worker is in the account's allowed regions.
pub const NO_WORKER_ERROR_PREFIX: &str = "no transfer worker is running in the account's allowed regions";

/// Starts transfer jobs on workers. Cheap to clone.
#[derive(Clone)]
pub struct Dispatcher {
    /// Is notified when a rotation has replaced the keys of a cell.
    pub key_changes: tokio::sync::watch::Sender<()>,
    pub connections: Arc<WorkerConnections>,
    directory: Directory,
    cell_admin: CellAdminClient,
    control_plane_location: Arc<ControlPlaneLocation>,
    /// Limits the bytes in flight. It is shared by all jobs of the built-in worker.
    in_flight_window: InFlightWindow,
    bytes_per_second: u64,
    env: Env,
}

impl Dispatcher {
    /// Creates a dispatcher that limits each job to `bytes_per_second`.
    pub fn new(
        directory: Directory,
        cell_admin: CellAdminClient,
        control_plane_location: ControlPlaneLocation,
        bytes_per_second: u64,
        env: Env,
    ) -> Self {
        let connections = Arc::new(WorkerConnections::new(env.clone()));
        Self {
            key_changes: tokio::sync::watch::Sender::new(()),
            connections,
            directory,
            cell_admin,
            control_plane_location: Arc::new(control_plane_location),
            in_flight_window: InFlightWindow::new(&env.budgets),
            bytes_per_second,
            env,
        }
    }

    /// Whether this node may read the data of an account that has these allowed regions.
    pub fn may_read_data(&self, allowed_regions: &[String]) -> bool {
        self.control_plane_location.is_in_one_of(allowed_regions)
    }

    /// The number of connected worker processes.
    pub fn worker_count(&self) -> usize {
        self.connections.all().len()
    }

    /// Runs a task that calls no cell and reports no progress on one particular worker. Returns `None` if the worker
    /// disconnects or cannot run the task, for example because it has an older build.
    pub async fn run_on_worker<T: Task>(&self, worker: &WorkerConnection, task: &T) -> Option<T::Report> {
        let (sender, mut states) = watch::channel(None);
        let mut connections = self.connections.subscribe();
        let job_id = self.env.rng.u64();
        let _assignment = worker.assign(job_id, sender);
        worker.send(JobOrder::Start {
            job: job_id,
            kind: T::KIND.to_owned(),
            task: execute::encode(task),
            cells: Vec::new(),
            bytes_per_second: self.bytes_per_second,
            sent_at: None,
        });

        let is_connected =
            |table: &ConnectionTable| table.workers.get(&worker.name).is_some_and(|current| current.id == worker.id);
        while is_connected(&connections.borrow_and_update()) {
            tokio::select! {
                biased;
                _ = states.changed() => break,
                _ = connections.changed() => {}
            }
        }

        let state = states.borrow().clone();
        let Some(JobState::Done(report)) = state else { return None };
        serde_json::from_str(&report).ok()
    }

    /// Creates a job that handles the data of `account`. Workers in the region of the last cell in `accesses` are
    /// preferred.
    pub fn create_job<T: Task>(&self, account: AccountId, accesses: Vec<TransferAccess>, task: T) -> Job<T> {
        let (progress, reports) = watch::channel(String::new());
        let task = execute::encode(&task);
        let dispatcher = self.clone();
        let kind = TaskKind::for_task::<T>();
        let runner = Arc::new(JobRunner {
            dispatcher,
            account,
            accesses,
            kind,
            encoded_task: task,
            is_built_in_only: false,
            progress,
        });
        Job { runner, future: Mutex::new(None), reports, task: PhantomData }
    }
}

/// The execution of one task on a worker. Dropping the job tells the worker to stop, but does not wait for that.
pub struct Job<T> {
    runner: Arc<JobRunner>,
    /// The mutex only makes the job `Sync`.
    future: Mutex<Option<BoxFuture<'static, Result<String, FailureWithCode>>>>,
    reports: watch::Receiver<String>,
    task: PhantomData<T>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobUpdate<R> {
    Progress(R),
    Done(R),
}

impl<T: Task> Job<T> {
    /// Runs the job only on the built-in worker, in the leader's process. Used for results that the control plane
    /// must not take on trust from a worker.
    #[must_use]
    pub fn require_built_in_worker(mut self) -> Self {
        Arc::make_mut(&mut self.runner).is_built_in_only = true;
        self
    }

    /// Starts the task unless it is running, and waits for its next report. Cancel-safe. The job is supervised only
    /// during this call: its permissions to call cells (tickets) are renewed, and a failed worker is replaced.
    ///
    /// # Errors
    /// Returns the task's own failure, or [`TransferFailure::Transient`] if no worker can run it.
    pub async fn next_update(&mut self) -> Result<JobUpdate<T::Report>, TransferFailure> {
        Ok(self.next_update_with_error_code().await?)
    }

    async fn next_update_with_error_code(&mut self) -> Result<JobUpdate<T::Report>, FailureWithCode> {
        let decode = |report: &str| {
            let to_parse_error =
                |error| TransferFailure::Transient(format!("cannot read the worker's report: {error}")).into();
            serde_json::from_str(report).map_err(to_parse_error)
        };

        let future = self.future.get_mut().get_or_insert_with(|| Arc::clone(&self.runner).run().boxed());
        tokio::select! {
            biased;
            Ok(()) = self.reports.changed() => decode(&self.reports.borrow_and_update()).map(JobUpdate::Progress),
            result = future => {
                *self.future.get_mut() = None;
                self.reports.mark_unchanged();
                decode(&result?).map(JobUpdate::Done)
            }
        }
    }

    /// Runs the task to completion, ignoring progress.
    ///
    /// # Errors
    /// Fails in the same cases as [`Job::next_update`].
    pub async fn run_to_completion(self) -> Result<T::Report, TransferFailure> {
        Ok(self.run_with_error_code().await?)
    }

    /// Like [`Job::run_to_completion`], but the error includes a code, so that the caller can detect that no worker is
    /// available.
    ///
    /// # Errors
    /// Fails in the same cases as [`Job::next_update`].
    pub async fn run_with_error_code(mut self) -> Result<T::Report, FailureWithCode> {
        loop {
            if let JobUpdate::Done(report) = self.next_update_with_error_code().await? {
                return Ok(report);
            }
        }
    }
}
