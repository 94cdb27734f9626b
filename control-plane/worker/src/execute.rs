//! Runs a task from its JSON form. Worker processes and the built-in worker both use this.

use super::{
    task::{Run, Task, TaskError},
    wire::JobState,
};
use bulkhead_moves::{Link, Pace, call::Failure};
use bulkhead_service::Env;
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

type Outcome = BoxFuture<'static, Result<String, TaskError>>;

/// Receives each new state of a job.
pub type Reporter = Arc<dyn Fn(JobState) + Send + Sync>;

/// A type of task.
#[derive(Clone, Copy)]
pub struct Kind {
    pub name: &'static str,
    pub runs_unattended: bool,
    pub stores_dates: bool,
    run: fn(String, Run<String>) -> Outcome,
}

impl Kind {
    pub const fn of<T: Task>() -> Self {
        Self { name: T::KIND, runs_unattended: T::RUNS_UNATTENDED, stores_dates: T::STORES_DATES, run: run::<T> }
    }

    /// Runs the task in the background until the returned guard is dropped or the process stops.
    pub fn spawn(self, task: String, links: Vec<Link>, pace: Pace, env: &Env, reporter: Reporter) -> DropGuard {
        let progress = Arc::clone(&reporter);
        let sequence = AtomicU64::new(0);
        let report = move |report| {
            progress(JobState::Running { sequence: sequence.fetch_add(1, Ordering::Relaxed), report });
        };
        let running = (self.run)(task, Run { links, pace, env: env.clone(), report: Arc::new(report) });
        let stop = env.tasks.stopping().child_token();
        let guard = stop.clone().drop_guard();
        env.tasks.spawn(self.name, async move {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                ended = AssertUnwindSafe(running).catch_unwind() => reporter(match ended {
                    Ok(ended) => ended.map_or_else(JobState::Failed, JobState::Done),
                    Err(_) => interrupted("the job panicked; see the worker's log"),
                }),
            }
        });
        guard
    }
}

/// The state of a job that its worker could not finish.
pub fn interrupted(why: &str) -> JobState {
    JobState::Failed(Failure::Transient(why.into()).into())
}

fn run<T: Task>(task: String, Run { links, pace, env, report }: Run<String>) -> Outcome {
    Box::pin(async move {
        // The parser's message could quote a key.
        let unreadable = |_| TaskError::Declined("the worker's build cannot read the job".into());
        let task: T = serde_json::from_str(&task).map_err(unreadable)?;
        let report = Arc::new(move |progress: T::Report| report(encode(&progress)));
        Ok(encode(&task.run(Run { links, pace, env, report }).await?))
    })
}

/// The JSON form of a task or a report.
pub fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("tasks and reports are plain data")
}
