//! The jobs of a worker, and their unsent reports.

use crate::{
    execute::{Kind, Reporter, interrupted},
    limits::workers::{
        CLOCK_AHEAD_MAX, REPORT_BATCH_BYTES, REPORT_BYTES_MAX, REPORTS_PER_BATCH, TICKET_LIFETIME, UNATTENDED_AFTER,
    },
    task::TaskError,
    wire::{JobCell, JobOrder, JobReports, JobState},
};
use bulkhead_model::Timestamp;
use bulkhead_moves::{Link, Pace, Window};
use bulkhead_service::{Env, client::Client};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::DropGuard;

pub struct Jobs {
    kinds: &'static [Kind],
    /// Calls cells. Has no token of its own.
    client: Client,
    window: Window,
    env: Env,
    state: Mutex<State>,
    reported: Notify,
}

#[derive(Default)]
struct State {
    running: BTreeMap<u64, Running>,
    unsent: BTreeMap<u64, JobState>,
    /// The next batch starts after this job, so that busy jobs cannot crowd out the others.
    last_sent: u64,
    /// When the leader last answered.
    contact: Option<Instant>,
}

struct Running {
    kind: Kind,
    links: Vec<Link>,
    renewed: Instant,
    _task: DropGuard,
}

impl Jobs {
    pub fn new(kinds: &'static [Kind], client: Client, env: Env) -> Arc<Self> {
        let (window, state, reported) = Default::default();
        Arc::new(Self { kinds, client, window, env, state, reported })
    }

    pub fn has_connected(&self) -> bool {
        self.state.lock().contact.is_some()
    }

    /// Applies the leader's answer to a poll. A new connection stops all earlier jobs.
    pub fn apply(self: &Arc<Self>, is_new_connection: bool, orders: Vec<JobOrder>) {
        let mut state = self.state.lock();
        let now = self.env.clock.now();
        if is_new_connection {
            *state = State::default();
        }
        state.contact = Some(now);
        for order in orders {
            match order {
                JobOrder::Start { job, kind, task, cells, bytes_per_second, sent } => match self.accept(&kind, sent) {
                    Ok(kind) => {
                        state.running.insert(job, self.start(job, (kind, task), cells, bytes_per_second));
                    }
                    Err(why) => {
                        state.unsent.insert(job, JobState::Failed(TaskError::Declined(why)));
                        self.reported.notify_one();
                    }
                },
                JobOrder::Renew { job, cells } => {
                    let Some(running) = state.running.get_mut(&job) else { continue };
                    running.renewed = now;
                    running.links.iter().zip(cells).for_each(|(link, cell)| link.renew(cell.ticket));
                }
                JobOrder::Stop { job } => {
                    state.running.remove(&job);
                    state.unsent.remove(&job);
                }
            }
        }
    }

    /// Fails with the reason for declining a job.
    fn accept(&self, name: &str, sent: Option<Timestamp>) -> Result<Kind, String> {
        let kind = self.kinds.iter().find(|known| known.name == name);
        let kind = kind.ok_or_else(|| format!("the worker's build does not support {name} jobs"))?;
        if kind.stores_dates && sent.is_some_and(|sent| self.env.clock.wall() > sent.plus(CLOCK_AHEAD_MAX)) {
            return Err("the worker's clock is ahead of the control plane's; synchronize the clocks".into());
        }
        Ok(*kind)
    }

    fn start(self: &Arc<Self>, job: u64, (kind, task): (Kind, String), cells: Vec<JobCell>, rate: u64) -> Running {
        let link = |JobCell { cell, account, nodes, ticket }| {
            Link::with_ticket(cell, account, self.client.clone(), &nodes, ticket)
        };
        let links: Vec<_> = cells.into_iter().map(link).collect();
        let jobs = Arc::clone(self);
        let reporter: Reporter = Arc::new(move |state| jobs.record(job, state));
        let pace = Pace::new(self.env.clock.clone(), rate, &self.window);
        let task = kind.spawn(task, links.clone(), pace, &self.env, reporter);
        Running { kind, links, renewed: self.env.clock.now(), _task: task }
    }

    fn record(&self, job: u64, new: JobState) {
        let new = if size(&new) > REPORT_BYTES_MAX { interrupted("the job's report is too large") } else { new };
        let mut state = self.state.lock();
        let Some(running) = state.running.get(&job) else { return };
        if let JobState::Failed(error) = &new {
            let account = running.links.first().map(|link| link.account.to_string());
            tracing::info!(kind = running.kind.name, account, %error, "a job failed");
        }
        if !matches!(new, JobState::Running { .. }) {
            state.running.remove(&job);
        }
        state.unsent.insert(job, new);
        self.reported.notify_one();
    }

    /// Stops the jobs that cannot continue without the control plane, and updates the metrics.
    pub fn expire(&self) {
        let state = self.state.lock();
        let now = self.env.clock.now();
        let is_connected = state.contact.is_some_and(|contact| now < contact + UNATTENDED_AFTER);
        let continues =
            |job: &Running| now < job.renewed + TICKET_LIFETIME && (is_connected || job.kind.runs_unattended);
        let expired: Vec<_> = state.running.iter().filter(|(_, job)| !continues(job)).map(|(id, _)| *id).collect();
        metrics::gauge!("bulkhead_worker_connected").set(u8::from(is_connected));
        for Kind { name, .. } in self.kinds {
            let count = state.running.values().filter(|job| job.kind.name == *name).count();
            metrics::gauge!("bulkhead_worker_jobs", "kind" => *name).set(u32::try_from(count).unwrap_or(u32::MAX));
        }
        drop(state);
        for job in expired {
            self.record(job, interrupted("the worker lost contact with the control plane"));
        }
    }

    /// Waits for unsent reports and returns a batch. The reports stay queued until [`Jobs::sent`] is called.
    pub async fn unsent(&self) -> JobReports {
        while self.state.lock().unsent.is_empty() {
            self.reported.notified().await;
        }
        let state = self.state.lock();
        let mut bytes = 0;
        let first = state.last_sent.wrapping_add(1);
        let queued = state.unsent.range(first..).chain(state.unsent.range(..first)).take(REPORTS_PER_BATCH);
        let fits = |(_, report): &(&u64, &JobState)| {
            let has_room = bytes < REPORT_BATCH_BYTES;
            bytes += size(report);
            has_room
        };
        queued.take_while(fits).map(|(job, report)| (*job, report.clone())).collect()
    }

    pub fn sent(&self, reports: JobReports) {
        let mut state = self.state.lock();
        for (job, report) in reports {
            state.last_sent = job;
            if state.unsent.get(&job) == Some(&report) {
                state.unsent.remove(&job);
            }
        }
    }
}

fn size(state: &JobState) -> usize {
    match state {
        JobState::Running { report, .. } | JobState::Done(report) => report.len(),
        JobState::Failed(error) => error.to_string().len(),
    }
}
