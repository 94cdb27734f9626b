//! The transfer workers that are connected to this control plane node while it is the leader, with their jobs and their
//! undelivered orders. An order tells a worker to start a job, to stop it, or to use renewed tickets for it. This state
//! is kept only in memory, so a new leader restarts all jobs.

use crate::{
    directory::record::workers::WorkerRecord,
    limits::workers::{ORDERS_PER_POLL, ORDERS_QUEUED_MAX, WORKERS_MAX},
};
use bulkhead_service::Env;
use bulkhead_worker::{
    limits::workers::WORKER_DOWN_TIMEOUT,
    messages::{JobOrder, JobReports, JobState, WorkerPoll},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

pub struct WorkerConnections {
    env: Env,
    state: watch::Sender<ConnectionTable>,
}

#[derive(Default)]
pub(super) struct ConnectionTable {
    pub workers: BTreeMap<String, Arc<WorkerConnection>>,
    /// Whether this node has been leader for long enough that every running worker has connected.
    pub is_reconnect_grace_over: bool,
}

/// The connection of one worker process. It consists of successive long polls, through which the worker receives its
/// orders.
pub struct WorkerConnection {
    pub id: u64,
    pub name: String,
    pub record: WorkerRecord,
    instance_id: u64,
    /// The id of the process that had this worker name before. Its polls are rejected, so that two workers with the
    /// same name do not displace each other forever.
    replaced_instance_id: Option<u64>,
    state: Mutex<ConnectionState>,
    order_queued: Notify,
}

struct ConnectionState {
    last_poll_at: Instant,
    acknowledged_count: u64,
    orders: VecDeque<JobOrder>,
    jobs: BTreeMap<u64, watch::Sender<Option<JobState>>>,
}

impl WorkerConnections {
    pub fn new(env: Env) -> Self {
        Self { env, state: watch::Sender::default() }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<ConnectionTable> {
        self.state.subscribe()
    }

    pub fn get(&self, name: &str) -> Option<Arc<WorkerConnection>> {
        self.state.borrow().workers.get(name).cloned()
    }

    pub fn all(&self) -> Vec<Arc<WorkerConnection>> {
        self.state.borrow().workers.values().cloned().collect()
    }

    /// Records a poll and returns its connection, which is new unless the poll continues the current one.
    ///
    /// # Errors
    /// Returns the reason why the worker is rejected.
    pub fn accept_poll(&self, name: &str, poll: WorkerPoll) -> Result<Arc<WorkerConnection>, String> {
        let WorkerPoll { region, admin, build, instance_id, connection_id, received_order_count } = poll;
        let last_poll_at = self.env.clock.now();
        let replaced_instance_id = match self.get(name) {
            Some(existing) if Some(existing.id) == connection_id => {
                existing.acknowledge(received_order_count, last_poll_at);
                return Ok(existing);
            }
            Some(existing) if existing.replaced_instance_id == Some(instance_id) => {
                return Err(format!("another worker named {name} is running; give each worker its own name"));
            }
            Some(existing) if existing.instance_id == instance_id => existing.replaced_instance_id,
            Some(existing) => Some(existing.instance_id),
            None if self.state.borrow().workers.len() >= WORKERS_MAX => {
                return Err(format!("a fleet can have at most {WORKERS_MAX} workers"));
            }
            None => None,
        };

        let new_connection = Arc::new(WorkerConnection {
            id: self.env.rng.u64(),
            name: name.to_owned(),
            record: WorkerRecord { region, admin_address: admin, build, down_since: None },
            instance_id,
            replaced_instance_id,
            state: Mutex::new(ConnectionState {
                last_poll_at,
                acknowledged_count: 0,
                orders: VecDeque::new(),
                jobs: BTreeMap::new(),
            }),
            order_queued: Notify::new(),
        });

        self.state.send_modify(|state| drop(state.workers.insert(name.to_owned(), Arc::clone(&new_connection))));
        Ok(new_connection)
    }

    /// Disconnects unresponsive workers. Returns whether this node has been leader for long enough that a worker
    /// without a connection can be considered down.
    pub fn disconnect_unresponsive(&self, leader_since: Instant) -> bool {
        let now = self.env.clock.now();
        let is_reconnect_grace_over = now >= leader_since + WORKER_DOWN_TIMEOUT;
        self.state.send_if_modified(|state| {
            let before = (state.workers.len(), state.is_reconnect_grace_over);
            state.workers.retain(|_, connection| {
                let connection_state = connection.state.lock();
                now < connection_state.last_poll_at + WORKER_DOWN_TIMEOUT
                    && connection_state.orders.len() < ORDERS_QUEUED_MAX
            });
            state.is_reconnect_grace_over = is_reconnect_grace_over;
            before != (state.workers.len(), is_reconnect_grace_over)
        });

        is_reconnect_grace_over
    }

    /// Forgets all workers without stopping their jobs.
    pub fn clear(&self) {
        self.state.send_replace(ConnectionTable::default());
    }
}

impl WorkerConnection {
    fn acknowledge(&self, received_order_count: u64, now: Instant) {
        let mut state = self.state.lock();
        state.last_poll_at = now;
        while state.acknowledged_count < received_order_count && state.orders.pop_front().is_some() {
            state.acknowledged_count += 1;
        }
    }

    /// Waits until there are unacknowledged orders, and returns up to [`ORDERS_PER_POLL`] of the oldest.
    pub async fn wait_for_orders(&self) -> Vec<JobOrder> {
        loop {
            let order_queued = self.order_queued.notified();
            let orders: Vec<_> = self.state.lock().orders.iter().take(ORDERS_PER_POLL).cloned().collect();
            if !orders.is_empty() {
                return orders;
            }
            order_queued.await;
        }
    }

    pub(super) fn send(&self, order: JobOrder) {
        self.state.lock().orders.push_back(order);
        self.order_queued.notify_waiters();
    }

    /// Passes the worker's reports to the jobs that they concern. Ignores outdated reports, and those of jobs that this
    /// worker no longer has.
    pub fn deliver_reports(&self, reports: JobReports) {
        let connection_state = self.state.lock();
        for (job_id, new_state) in reports {
            let Some(state) = connection_state.jobs.get(&job_id) else { continue };
            if state.borrow().as_ref().is_none_or(|old_state| old_state.sequence() < new_state.sequence()) {
                state.send_replace(Some(new_state));
            }
        }
    }

    pub fn job_count(&self) -> usize {
        self.state.lock().jobs.len()
    }

    pub(super) fn assign(&self, job_id: u64, state: watch::Sender<Option<JobState>>) -> Assignment<'_> {
        self.state.lock().jobs.insert(job_id, state);
        Assignment { connection: self, job_id }
    }
}

/// A guard for the assignment of a job to a worker. Dropping it tells the worker to stop the job.
pub(super) struct Assignment<'c> {
    connection: &'c WorkerConnection,
    job_id: u64,
}

impl Drop for Assignment<'_> {
    fn drop(&mut self) {
        self.connection.state.lock().jobs.remove(&self.job_id);
        self.connection.send(JobOrder::Stop { job: self.job_id });
    }
}
