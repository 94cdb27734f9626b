//! Tracks the running jobs of a transfer worker, and queues their reports for the control plane.

use crate::{
    execute::{JobStateReporter, TaskKind, interrupted_state},
    limits::workers::{
        CLOCK_AHEAD_MAX, LEADER_CONTACT_TIMEOUT, REPORT_BATCH_BYTES, REPORT_BYTES_MAX, REPORTS_PER_BATCH,
        TICKET_LIFETIME,
    },
    messages::{CellAccess, JobOrder, JobReports, JobState},
    task::TaskError,
};
use bulkhead_model::Timestamp;
use bulkhead_service::{Env, client::Client};
use bulkhead_transfer::{CellClient, InFlightWindow, Throttle};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::{sync::Notify, time::Instant};
use tokio_util::sync::DropGuard;

pub struct RunningJobs {
    kinds: &'static [TaskKind],
    /// The HTTP client for calls to cells. It has no token, because each job authenticates with its own tickets
    /// (temporary permissions).
    client: Client,
    transfer_window: InFlightWindow,
    env: Env,
    state: Mutex<State>,
    report_queued: Notify,
}

#[derive(Default)]
struct State {
    running_jobs: BTreeMap<u64, RunningJob>,
    queued_reports: BTreeMap<u64, JobState>,
    /// The id of the last job whose report was sent. The next batch of reports starts after it, so that jobs that
    /// report often cannot starve the others.
    last_sent_job: u64,
    /// When the control plane's leader last responded.
    last_contact: Option<Instant>,
}

struct RunningJob {
    kind: TaskKind,
    cell_clients: Vec<CellClient>,
    tickets_renewed_at: Instant,
    _cancel_on_drop: DropGuard,
}

impl RunningJobs {
    pub fn new(kinds: &'static [TaskKind], client: Client, env: Env) -> Arc<Self> {
        let transfer_window = InFlightWindow::new(&env.budgets);
        let (state, report_queued) = Default::default();
        Arc::new(Self { kinds, client, transfer_window, env, state, report_queued })
    }

    pub fn has_connected(&self) -> bool {
        self.state.lock().last_contact.is_some()
    }

    /// Applies the orders (to start, renew or stop jobs) that the control plane's leader has sent in response to a
    /// poll. If the response has a new connection id, the leader no longer tracks the running jobs, so they are all
    /// stopped first.
    pub fn apply_orders(self: &Arc<Self>, is_new_connection: bool, orders: Vec<JobOrder>) {
        let mut state = self.state.lock();
        let now = self.env.clock.now();
        if is_new_connection {
            *state = State::default();
        }

        state.last_contact = Some(now);
        for order in orders {
            match order {
                JobOrder::Start { job: job_id, kind, task, cells, bytes_per_second, sent_at } => match self
                    .check_can_run_task_kind(&kind, sent_at)
                {
                    Ok(kind) => {
                        state.running_jobs.insert(job_id, self.start(job_id, (kind, task), cells, bytes_per_second));
                    }
                    Err(reason) => {
                        state.queued_reports.insert(job_id, JobState::Failed(TaskError::Declined(reason)));
                        self.report_queued.notify_one();
                    }
                },
                JobOrder::Renew { job: job_id, cells } => {
                    let Some(running_job) = state.running_jobs.get_mut(&job_id) else { continue };
                    running_job.tickets_renewed_at = now;
                    running_job
                        .cell_clients
                        .iter()
                        .zip(cells)
                        .for_each(|(cell_client, cell)| cell_client.renew_ticket(cell.ticket));
                }
                JobOrder::Stop { job: job_id } => {
                    state.running_jobs.remove(&job_id);
                    state.queued_reports.remove(&job_id);
                }
            }
        }
    }

    /// Returns the kind of task with this name, or the reason for declining the job.
    fn check_can_run_task_kind(&self, name: &str, sent_at: Option<Timestamp>) -> Result<TaskKind, String> {
        let kind = self.kinds.iter().find(|kind| kind.name == crate::upgrade::task_kind_name(name));
        let kind = kind.ok_or_else(|| format!("the worker's build does not support {name} jobs"))?;
        if kind.stores_timestamps
            && sent_at.is_some_and(|sent_at| self.env.clock.wall_time() > sent_at.plus(CLOCK_AHEAD_MAX))
        {
            return Err("the worker's clock is ahead of the control plane's; synchronize the clocks".into());
        }
        Ok(*kind)
    }

    fn start(
        self: &Arc<Self>,
        job_id: u64,
        (kind, task): (TaskKind, String),
        cells: Vec<CellAccess>,
        bytes_per_second: u64,
    ) -> RunningJob {
        let new_cell_client = |CellAccess { cell, account, nodes, ticket }| {
            CellClient::with_ticket(cell, account, self.client.clone(), &nodes, ticket)
        };
        let cell_clients: Vec<_> = cells.into_iter().map(new_cell_client).collect();
        let jobs = Arc::clone(self);
        let reporter: JobStateReporter = Arc::new(move |state| jobs.record_state(job_id, state));
        let throttle = Throttle::new(self.env.clock.clone(), bytes_per_second, &self.transfer_window);
        let cancel_guard = kind.spawn(task, cell_clients.clone(), throttle, &self.env, reporter);
        RunningJob { kind, cell_clients, tickets_renewed_at: self.env.clock.now(), _cancel_on_drop: cancel_guard }
    }

    fn record_state(&self, job_id: u64, job_state: JobState) {
        let job_state = if report_bytes(&job_state) > REPORT_BYTES_MAX {
            interrupted_state("the job's report is too large")
        } else {
            job_state
        };

        let mut state = self.state.lock();
        let Some(running_job) = state.running_jobs.get(&job_id) else { return };
        if let JobState::Failed(error) = &job_state {
            let account = running_job.cell_clients.first().map(|cell_client| cell_client.account.to_string());
            tracing::info!(kind = running_job.kind.name, account, %error, "a job failed");
        }

        if !matches!(job_state, JobState::Running { .. }) {
            state.running_jobs.remove(&job_id);
        }

        state.queued_reports.insert(job_id, job_state);
        self.report_queued.notify_one();
    }

    /// Stops the jobs whose tickets have expired. If the leader is unreachable, also stops the jobs that must not run
    /// without it. Updates the metrics.
    pub fn stop_expired_jobs(&self) {
        let state = self.state.lock();
        let now = self.env.clock.now();
        let is_connected = state.last_contact.is_some_and(|last_contact| now < last_contact + LEADER_CONTACT_TIMEOUT);
        let can_continue = |job: &RunningJob| {
            now < job.tickets_renewed_at + TICKET_LIFETIME && (is_connected || job.kind.runs_without_leader)
        };
        let expired_job_ids: Vec<_> =
            state.running_jobs.iter().filter(|(_, job)| !can_continue(job)).map(|(id, _)| *id).collect();
        metrics::gauge!("bulkhead_worker_connected").set(u8::from(is_connected));
        for TaskKind { name, .. } in self.kinds {
            let count = state.running_jobs.values().filter(|job| job.kind.name == *name).count();
            metrics::gauge!("bulkhead_worker_jobs", "kind" => *name).set(u32::try_from(count).unwrap_or(u32::MAX));
        }

        drop(state);
        for job_id in expired_job_ids {
            self.record_state(job_id, interrupted_state("the worker lost contact with the control plane"));
        }
    }

    /// Waits for queued reports and returns a batch. The reports stay queued until [`RunningJobs::mark_sent`] is
    /// called.
    pub async fn next_report_batch(&self) -> JobReports {
        while self.state.lock().queued_reports.is_empty() {
            self.report_queued.notified().await;
        }

        let state = self.state.lock();
        let mut bytes = 0;
        let first_job = state.last_sent_job.wrapping_add(1);
        let queued = state
            .queued_reports
            .range(first_job..)
            .chain(state.queued_reports.range(..first_job))
            .take(REPORTS_PER_BATCH);

        let fits = |(_, report): &(&u64, &JobState)| {
            let has_space = bytes < REPORT_BATCH_BYTES;
            bytes += report_bytes(report);
            has_space
        };

        queued.take_while(fits).map(|(job_id, report)| (*job_id, report.clone())).collect()
    }

    pub fn mark_sent(&self, reports: JobReports) {
        let mut state = self.state.lock();
        for (job_id, report) in reports {
            state.last_sent_job = job_id;
            if state.queued_reports.get(&job_id) == Some(&report) {
                state.queued_reports.remove(&job_id);
            }
        }
    }
}

fn report_bytes(state: &JobState) -> usize {
    match state {
        JobState::Running { report, .. } | JobState::Done(report) => report.len(),
        JobState::Failed(error) => error.to_string().len(),
    }
}
