//! The part of a transfer that handles tenant data, and so runs on a worker.

use bulkhead_moves::{Link, Pace, call::Failure};
use bulkhead_service::Env;
use futures::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};
use std::sync::Arc;

/// The parameters of a job. They are sent as JSON, possibly to another build.
///
/// A task can be cancelled at any point and started again from the same parameters, even while an unreachable worker still runs it. Its progress must
/// therefore be stored in the cells or the backup target.
pub trait Task: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// Identifies the task on the wire and in metrics.
    const KIND: &'static str;
    /// Whether the task continues until its tickets expire when the worker cannot reach the control plane.
    const RUNS_UNATTENDED: bool;
    /// Whether the task stores dates from the worker's clock. A worker with a fast clock declines such a task.
    const STORES_DATES: bool = false;
    /// Describes progress, and finally the result. A report replaces any earlier one that has not been delivered.
    type Report: Serialize + DeserializeOwned + Send + 'static;

    fn run(self, run: Run<Self::Report>) -> BoxFuture<'static, Result<Self::Report, TaskError>>;
}

/// The resources of a running task.
pub struct Run<R> {
    /// One link for each access of the job, in the same order.
    pub links: Vec<Link>,
    pub pace: Pace,
    pub env: Env,
    /// Sends progress to the control plane without waiting.
    pub report: Arc<dyn Fn(R) + Send + Sync>,
}

impl<R> Run<R> {
    /// # Errors
    /// When the job has a different number of links.
    pub fn links<const N: usize>(&self) -> Result<&[Link; N], TaskError> {
        let wrong = |_| TaskError::Declined(format!("the job has {} cells instead of {N}", self.links.len()));
        self.links.as_slice().try_into().map_err(wrong)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, serde::Deserialize, thiserror::Error)]
pub enum TaskError {
    #[error(transparent)]
    Failed(#[from] Failure),
    /// Another worker may be able to run the job, for example because it can reach the backup target.
    #[error("{0}")]
    Declined(String),
}
