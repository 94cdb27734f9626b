//! Deserializes a task from JSON and runs it. Used both by transfer worker processes and by the control plane's
//! built-in worker.

use super::{
    messages::JobState,
    task::{Task, TaskContext, TaskError},
};
use bulkhead_service::Env;
use bulkhead_transfer::{CellClient, Throttle, call::TransferFailure};
use futures::{FutureExt as _, future::BoxFuture};
use serde::Serialize;
use std::{
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio_util::sync::DropGuard;

type TaskFuture = BoxFuture<'static, Result<String, TaskError>>;

/// Receives each new state of a job.
pub type JobStateReporter = Arc<dyn Fn(JobState) + Send + Sync>;

/// Describes one implementation of [`Task`], so that a task can be looked up by name and run from its JSON form.
#[derive(Clone, Copy)]
pub struct TaskKind {
    pub name: &'static str,
    pub runs_without_leader: bool,
    pub stores_timestamps: bool,
    run: fn(String, TaskContext<String>) -> TaskFuture,
}

impl TaskKind {
    pub const fn for_task<T: Task>() -> Self {
        Self {
            name: T::KIND,
            runs_without_leader: T::RUNS_WITHOUT_LEADER,
            stores_timestamps: T::STORES_TIMESTAMPS,
            run: run::<T>,
        }
    }

    /// Runs the task in the background until the returned guard is dropped or the process stops.
    pub fn spawn(
        self,
        task: String,
        cell_clients: Vec<CellClient>,
        throttle: Throttle,
        env: &Env,
        reporter: JobStateReporter,
    ) -> DropGuard {
        let progress_reporter = Arc::clone(&reporter);
        let sequence = AtomicU64::new(0);
        let report = move |report| {
            progress_reporter(JobState::Running { sequence: sequence.fetch_add(1, Ordering::Relaxed), report });
        };
        let task_future = (self.run)(
            task,
            TaskContext { cell_clients, throttle, env: env.clone(), report_progress: Arc::new(report) },
        );
        let stop_token = env.tasks.stop_token().child_token();
        let guard = stop_token.clone().drop_guard();

        env.tasks.spawn(self.name, async move {
            tokio::select! {
                biased;
                () = stop_token.cancelled() => {}
                result = AssertUnwindSafe(task_future).catch_unwind() => reporter(match result {
                    Ok(result) => result.map_or_else(JobState::Failed, JobState::Done),
                    Err(_) => interrupted_state("the job panicked; see the worker's log"),
                }),
            }
        });

        guard
    }
}

/// Returns the state of a job that its worker could not finish.
pub fn interrupted_state(reason: &str) -> JobState {
    JobState::Failed(TransferFailure::Transient(reason.into()).into())
}

fn run<T: Task>(
    task: String,
    TaskContext { cell_clients, throttle, env, report_progress: report }: TaskContext<String>,
) -> TaskFuture {
    Box::pin(async move {
        // Omit the parser's message, because it could quote an encryption key from the task.
        let decline_unreadable_job = |_| TaskError::Declined("the worker's build cannot read the job".into());
        let task: T = serde_json::from_str(&task).map_err(decline_unreadable_job)?;
        let report = Arc::new(move |progress: T::Report| report(encode(&progress)));
        Ok(encode(&task.run(TaskContext { cell_clients, throttle, env, report_progress: report }).await?))
    })
}

/// The JSON form of a task or a report.
pub fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("tasks and reports are plain data")
}
