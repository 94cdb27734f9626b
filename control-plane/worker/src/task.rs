//! Defines [`Task`], the part of a move, backup, restore or replication that handles tenant data and therefore runs on
//! a transfer worker.

use bulkhead_service::Env;
use bulkhead_transfer::{CellClient, Throttle, call::TransferFailure};
use futures::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};
use std::sync::Arc;

/// The work that a job does, with its parameters. It is sent to a worker as JSON, and the worker may run another build.
///
/// A task can be cancelled at any point and started again from the same parameters, even while an unreachable worker
/// still runs it. Its progress must therefore be stored in the cells or the backup target.
pub trait Task: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// Identifies the task in messages to workers and in metrics.
    const KIND: &'static str;
    /// Whether the task keeps running when the worker cannot reach the control plane. It then runs until its tickets
    /// (temporary permissions to call cells) expire.
    const RUNS_WITHOUT_LEADER: bool;
    /// Whether the task stores timestamps from the worker's clock. A worker whose clock is ahead of the control plane's
    /// declines such a task.
    const STORES_TIMESTAMPS: bool = false;
    /// Describes the task's progress, and finally its result. A report replaces any earlier one that has not been
    /// delivered.
    type Report: Serialize + DeserializeOwned + Send + 'static;

    fn run(self, task_context: TaskContext<Self::Report>) -> BoxFuture<'static, Result<Self::Report, TaskError>>;
}

/// The resources of a running task.
pub struct TaskContext<R> {
    /// One client for each cell that the job has access to, in the order in which the job lists them.
    pub cell_clients: Vec<CellClient>,
    pub throttle: Throttle,
    pub env: Env,
    /// Sends progress to the control plane without waiting.
    pub report_progress: Arc<dyn Fn(R) + Send + Sync>,
}

impl<R> TaskContext<R> {
    /// Returns the job's cell clients as an array.
    ///
    /// # Errors
    /// Fails if the job does not have exactly `N` of them.
    pub fn cell_clients<const N: usize>(&self) -> Result<&[CellClient; N], TaskError> {
        let wrong_count_error =
            |_| TaskError::Declined(format!("the job has {} cells instead of {N}", self.cell_clients.len()));
        self.cell_clients.as_slice().try_into().map_err(wrong_count_error)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, serde::Deserialize, thiserror::Error)]
pub enum TaskError {
    #[error(transparent)]
    Failed(#[from] TransferFailure),
    /// This worker cannot run the job. Another worker may be able to, for example because it can reach the backup
    /// target.
    #[error("{0}")]
    Declined(String),
}
