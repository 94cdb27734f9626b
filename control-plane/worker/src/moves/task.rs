//! The tasks that copy a moving account and update its kept copy. Their links are the account's cell and then the copy's cell.

use crate::{
    limits::{COPY_FOLLOW_EVERY, COPY_RETRY_PAUSE},
    task::{Run, Task, TaskError},
};
use bulkhead_moves::{
    copier::{CopyAccount, Progress},
    kept,
    series::{Interruption, Series},
};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

impl Task for CopyAccount {
    const KIND: &'static str = "move";
    const RUNS_UNATTENDED: bool = true;
    type Report = Progress;

    fn run(self, run: Run<Progress>) -> BoxFuture<'static, Result<Progress, TaskError>> {
        Box::pin(async move {
            let [source, target] = run.links()?;
            Ok(self.copy((source, target), &run.pace, &*run.report).await?)
        })
    }
}

/// Sends changes to the copy that a move has left, until the task fails or is stopped.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct UpdateKeptCopy {
    pub series: Series,
}

impl Task for UpdateKeptCopy {
    const KIND: &'static str = "kept-copy";
    const RUNS_UNATTENDED: bool = true;
    /// The outcome of the last round. Repeated successes are not reported.
    type Report = Result<(), String>;

    fn run(self, run: Run<Self::Report>) -> BoxFuture<'static, Result<Self::Report, TaskError>> {
        Box::pin(async move {
            let [home, copy] = run.links()?;
            let mut is_healthy = false;
            loop {
                match kept::follow(home, copy, self.series, &run.pace).await {
                    Ok(has_caught_up) => {
                        if !std::mem::replace(&mut is_healthy, true) {
                            (run.report)(Ok(()));
                        }
                        if has_caught_up {
                            tokio::time::sleep(COPY_FOLLOW_EVERY).await;
                        }
                    }
                    Err(Interruption::Retry(why)) => {
                        is_healthy = false;
                        (run.report)(Err(why));
                        tokio::time::sleep(COPY_RETRY_PAUSE).await;
                    }
                    Err(Interruption::Stop(failure)) => return Err(failure.into()),
                }
            }
        })
    }
}
