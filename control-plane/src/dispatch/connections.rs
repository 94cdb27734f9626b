//! The workers that are connected to this leader, with their jobs and undelivered orders. Kept only in memory: a new leader starts all jobs again.

use crate::{
    directory::record::workers::WorkerRecord,
    limits::workers::{ORDERS_PER_POLL, ORDERS_QUEUED_MAX, WORKERS_MAX},
};
use bulkhead_service::Env;
use bulkhead_worker::{
    limits::workers::DOWN_AFTER,
    wire::{JobOrder, JobReports, JobState, WorkerPoll},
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

pub struct Connections {
    env: Env,
    state: watch::Sender<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub workers: BTreeMap<String, Arc<Connection>>,
    /// Whether this node has led for long enough that every running worker has connected.
    pub is_complete: bool,
}

/// The sequence of polls from one worker process.
pub struct Connection {
    pub id: u64,
    pub name: String,
    pub record: WorkerRecord,
    instance: u64,
    /// The process that had this name before. Refusing it keeps two workers with one name from displacing each other forever.
    replaced: Option<u64>,
    queue: Mutex<Queue>,
    ordered: Notify,
}

struct Queue {
    polled: Instant,
    acknowledged: u64,
    orders: VecDeque<JobOrder>,
    jobs: BTreeMap<u64, watch::Sender<Option<JobState>>>,
}

impl Connections {
    pub fn new(env: Env) -> Self {
        Self { env, state: watch::Sender::default() }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    pub fn get(&self, name: &str) -> Option<Arc<Connection>> {
        self.state.borrow().workers.get(name).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Connection>> {
        self.state.borrow().workers.values().cloned().collect()
    }

    /// Records a poll and returns its connection, which is new unless the poll continues the current one.
    ///
    /// # Errors
    /// Explains why the worker is refused.
    pub fn accept(&self, name: &str, poll: WorkerPoll) -> Result<Arc<Connection>, String> {
        let WorkerPoll { region, admin, build, instance, connection, received } = poll;
        let polled = self.env.clock.now();
        let replaced = match self.get(name) {
            Some(known) if Some(known.id) == connection => {
                known.acknowledge(received, polled);
                return Ok(known);
            }
            Some(known) if known.replaced == Some(instance) => {
                return Err(format!("another worker named {name} is running; give each worker its own name"));
            }
            Some(known) if known.instance == instance => known.replaced,
            Some(known) => Some(known.instance),
            None if self.state.borrow().workers.len() >= WORKERS_MAX => {
                return Err(format!("a fleet can have at most {WORKERS_MAX} workers"));
            }
            None => None,
        };
        let new = Arc::new(Connection {
            id: self.env.rng.u64(),
            name: name.to_owned(),
            record: WorkerRecord { region, admin, build, down_since: None },
            instance,
            replaced,
            queue: Mutex::new(Queue { polled, acknowledged: 0, orders: VecDeque::new(), jobs: BTreeMap::new() }),
            ordered: Notify::new(),
        });
        self.state.send_modify(|state| drop(state.workers.insert(name.to_owned(), Arc::clone(&new))));
        Ok(new)
    }

    /// Disconnects unresponsive workers. Returns whether a worker that is not connected can be considered down.
    pub fn sweep(&self, leading_since: Instant) -> bool {
        let now = self.env.clock.now();
        let is_complete = now >= leading_since + DOWN_AFTER;
        self.state.send_if_modified(|state| {
            let before = (state.workers.len(), state.is_complete);
            state.workers.retain(|_, connection| {
                let queue = connection.queue.lock();
                now < queue.polled + DOWN_AFTER && queue.orders.len() < ORDERS_QUEUED_MAX
            });
            state.is_complete = is_complete;
            before != (state.workers.len(), is_complete)
        });
        is_complete
    }

    /// Forgets all workers without stopping their jobs.
    pub fn clear(&self) {
        self.state.send_replace(State::default());
    }
}

impl Connection {
    fn acknowledge(&self, received: u64, now: Instant) {
        let mut queue = self.queue.lock();
        queue.polled = now;
        while queue.acknowledged < received && queue.orders.pop_front().is_some() {
            queue.acknowledged += 1;
        }
    }

    /// Waits until there are unacknowledged orders, and returns the first of them.
    pub async fn orders(&self) -> Vec<JobOrder> {
        loop {
            let ordered = self.ordered.notified();
            let orders: Vec<_> = self.queue.lock().orders.iter().take(ORDERS_PER_POLL).cloned().collect();
            if !orders.is_empty() {
                return orders;
            }
            ordered.await;
        }
    }

    pub(super) fn send(&self, order: JobOrder) {
        self.queue.lock().orders.push_back(order);
        self.ordered.notify_waiters();
    }

    /// Passes reports to their jobs. Ignores outdated reports, and those of jobs that this worker no longer has.
    pub fn report(&self, reports: JobReports) {
        let queue = self.queue.lock();
        for (job, new) in reports {
            let Some(state) = queue.jobs.get(&job) else { continue };
            if state.borrow().as_ref().is_none_or(|old| old.sequence() < new.sequence()) {
                state.send_replace(Some(new));
            }
        }
    }

    pub fn jobs(&self) -> usize {
        self.queue.lock().jobs.len()
    }

    pub(super) fn assign(&self, job: u64, state: watch::Sender<Option<JobState>>) -> Assignment<'_> {
        self.queue.lock().jobs.insert(job, state);
        Assignment { connection: self, job }
    }
}

/// Stops its job when it is dropped.
pub(super) struct Assignment<'c> {
    connection: &'c Connection,
    job: u64,
}

impl Drop for Assignment<'_> {
    fn drop(&mut self) {
        self.connection.queue.lock().jobs.remove(&self.job);
        self.connection.send(JobOrder::Stop { job: self.job });
    }
}
