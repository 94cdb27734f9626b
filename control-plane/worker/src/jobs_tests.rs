//! Tests which jobs continue when a worker loses contact with the control plane's leader.

use crate::{
    execute::TaskKind,
    jobs::RunningJobs,
    limits::workers::{LEADER_CONTACT_TIMEOUT, TICKET_LIFETIME, TICKET_RENEWAL_INTERVAL},
    messages::{JobOrder, JobState},
    task::{Task, TaskContext, TaskError},
};
use bulkhead_service::{Env, client::Client};
use futures::{FutureExt as _, future::BoxFuture};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::advance;

const KINDS: &[TaskKind] = &[TaskKind::for_task::<EndlessTask<true>>(), TaskKind::for_task::<EndlessTask<false>>()];

#[derive(Clone, Serialize, Deserialize)]
struct EndlessTask<const WITHOUT_LEADER: bool>;

impl<const WITHOUT_LEADER: bool> Task for EndlessTask<WITHOUT_LEADER> {
    const KIND: &'static str = if WITHOUT_LEADER { "unattended" } else { "attended" };
    const RUNS_WITHOUT_LEADER: bool = WITHOUT_LEADER;
    type Report = ();

    fn run(self, task_context: TaskContext<()>) -> BoxFuture<'static, Result<(), TaskError>> {
        (task_context.report_progress)(());
        std::future::pending().boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_that_run_without_leader_continue_until_tickets_expire() {
    let jobs = RunningJobs::new(KINDS, Client::new(None, None), Env::for_tests(1));
    let start_order = |(job, kind): (u64, &str)| JobOrder::Start {
        job,
        kind: kind.into(),
        task: "null".into(),
        cells: Vec::new(),
        bytes_per_second: 1,
        sent_at: None,
    };

    let stopped_jobs_after = async |time: Duration| {
        advance(time).await;
        jobs.stop_expired_jobs();
        let reports = jobs.next_report_batch().await.into_iter();
        Vec::from_iter(reports.filter(|(_, state)| matches!(state, JobState::Failed(_))).map(|(job, _)| job))
    };

    jobs.apply_orders(true, [(1, "attended"), (2, "unattended"), (3, "unattended")].map(start_order).into());
    assert_eq!(stopped_jobs_after(LEADER_CONTACT_TIMEOUT).await, [1]);
    assert_eq!(stopped_jobs_after(TICKET_RENEWAL_INTERVAL).await, [1]);
    jobs.apply_orders(false, vec![JobOrder::Renew { job: 3, cells: Vec::new() }]);
    assert_eq!(stopped_jobs_after(TICKET_LIFETIME - TICKET_RENEWAL_INTERVAL).await, [1, 2]);
    assert_eq!(stopped_jobs_after(TICKET_RENEWAL_INTERVAL).await, [1, 2, 3]);
}
