//! The jobs of a worker that has lost its leader.

use crate::{
    execute::Kind,
    jobs::Jobs,
    limits::workers::{TICKET_LIFETIME, TICKET_RENEWAL, UNATTENDED_AFTER},
    task::{Run, Task, TaskError},
    wire::{JobOrder, JobState},
};
use bulkhead_service::{Env, client::Client};
use futures::{FutureExt as _, future::BoxFuture};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::advance;

const KINDS: &[Kind] = &[Kind::of::<Endless<true>>(), Kind::of::<Endless<false>>()];

#[derive(Clone, Serialize, Deserialize)]
struct Endless<const UNATTENDED: bool>;

impl<const UNATTENDED: bool> Task for Endless<UNATTENDED> {
    const KIND: &'static str = if UNATTENDED { "unattended" } else { "attended" };
    const RUNS_UNATTENDED: bool = UNATTENDED;
    type Report = ();

    fn run(self, run: Run<()>) -> BoxFuture<'static, Result<(), TaskError>> {
        (run.report)(());
        std::future::pending().boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_only_unattended_jobs_continue_until_their_tickets_expire() {
    let jobs = Jobs::new(KINDS, Client::new(None, None), Env::for_tests(1));
    let start = |(job, kind): (u64, &str)| JobOrder::Start {
        job,
        kind: kind.into(),
        task: "null".into(),
        cells: Vec::new(),
        bytes_per_second: 1,
        sent: None,
    };
    let stopped_after = async |time: Duration| {
        advance(time).await;
        jobs.expire();
        let reports = jobs.unsent().await.into_iter();
        Vec::from_iter(reports.filter(|(_, state)| matches!(state, JobState::Failed(_))).map(|(job, _)| job))
    };
    jobs.apply(true, [(1, "attended"), (2, "unattended"), (3, "unattended")].map(start).into());
    assert_eq!(stopped_after(UNATTENDED_AFTER).await, [1]);
    assert_eq!(stopped_after(TICKET_RENEWAL).await, [1]);
    jobs.apply(false, vec![JobOrder::Renew { job: 3, cells: Vec::new() }]);
    assert_eq!(stopped_after(TICKET_LIFETIME - TICKET_RENEWAL).await, [1, 2]);
    assert_eq!(stopped_after(TICKET_RENEWAL).await, [1, 2, 3]);
}
