//! The worker tasks that copy a moving account and update the kept copy, which a move leaves in the source cell. Each
//! task's first cell client calls the cell that serves the account, and its second calls the cell that holds the copy.

use crate::{
    limits::{COPY_RETRY_PAUSE, KEPT_COPY_POLL_INTERVAL},
    task::{Task, TaskContext, TaskError},
};
use bulkhead_transfer::{
    copier::{CopyAccountJob, CopyProgress},
    import_session::{CopyRoundError, ImportSession},
    kept_copy,
};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

impl Task for CopyAccountJob {
    const KIND: &'static str = "move";
    const RUNS_WITHOUT_LEADER: bool = true;
    type Report = CopyProgress;

    fn run(self, task_context: TaskContext<CopyProgress>) -> BoxFuture<'static, Result<CopyProgress, TaskError>> {
        Box::pin(async move {
            let [source, target] = task_context.cell_clients()?;
            Ok(self.run((source, target), &task_context.throttle, &*task_context.report_progress).await?)
        })
    }
}

/// Sends changes to the kept copy of a move, until the task fails or is stopped.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UpdateKeptCopy {
    #[serde(rename = "series")]
    pub import_session: ImportSession,
}

impl Task for UpdateKeptCopy {
    const KIND: &'static str = "kept-copy";
    const RUNS_WITHOUT_LEADER: bool = true;
    /// The outcome of the last attempt to send a batch of changes. Repeated successes are not reported.
    type Report = Result<(), String>;

    fn run(self, task_context: TaskContext<Self::Report>) -> BoxFuture<'static, Result<Self::Report, TaskError>> {
        Box::pin(async move {
            let [source_client, copy_client] = task_context.cell_clients()?;
            let mut has_reported_success = false;
            loop {
                match kept_copy::update_kept_copy(
                    source_client,
                    copy_client,
                    self.import_session,
                    &task_context.throttle,
                )
                .await
                {
                    Ok(has_caught_up) => {
                        if !std::mem::replace(&mut has_reported_success, true) {
                            (task_context.report_progress)(Ok(()));
                        }
                        if has_caught_up {
                            tokio::time::sleep(KEPT_COPY_POLL_INTERVAL).await;
                        }
                    }
                    Err(CopyRoundError::Retry(reason)) => {
                        has_reported_success = false;
                        (task_context.report_progress)(Err(reason));
                        tokio::time::sleep(COPY_RETRY_PAUSE).await;
                    }
                    Err(CopyRoundError::Stop(failure)) => return Err(failure.into()),
                }
            }
        })
    }
}
