//! The pacing and queueing that all open-loop loads share. In an open loop, requests are sent on a schedule, whether or
//! not earlier ones have completed. Requests are paced by a dedicated thread, because tokio's timers fire a millisecond
//! late, and later under load.

use super::account::{BucketClient, LoadAccount, Request};
use crate::{
    clock,
    closed_loop::OperationResult,
    limits::{QUEUED_REQUESTS_MAX, SCHEDULER_SLEEP_MAX},
    machine,
};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, sync::Semaphore, task::JoinSet};

/// Accounts that each send one request per `interval`, to all of their addresses in turn. A request that finds no idle
/// client creates another, so it never waits for an earlier request.
pub struct FixedRateLoad {
    /// The requests of the accounts are spread evenly over each interval.
    pub accounts: Vec<LoadAccount>,
    pub interval: Duration,
    pub duration: Duration,
    pub request_for_number: fn(u64) -> Request,
}

/// The result of a request of a [`FixedRateLoad`]. Both times count from when the request was due.
#[derive(Debug, Clone)]
pub struct ScheduledResult {
    /// The request's number within its account.
    pub number: u32,
    pub start_delay: Duration,
    pub latency: Duration,
    pub result: OperationResult,
}

impl FixedRateLoad {
    /// Sends the requests on `runtime`, and waits for all of them. This function blocks its thread.
    pub fn run(&self, runtime: &Handle, stop: &AtomicBool) -> Vec<ScheduledResult> {
        let started_at = clock::now();
        let account_count = u32::try_from(self.accounts.len()).unwrap_or(u32::MAX);
        let schedule = (0..u32::MAX)
            .map_while(|index| Some((started_at + (self.interval * index).checked_div(account_count)?, index)))
            .take_while(|(due_at, _)| *due_at < started_at + self.duration);
        let pools: Vec<Arc<(LoadAccount, Mutex<Vec<BucketClient>>)>> =
            self.accounts.iter().map(|account| Arc::new((account.clone(), Mutex::default()))).collect();

        let mut requests = JoinSet::new();
        dispatch_when_due(schedule, stop, |due_at, index: u32| {
            let pool = pools[(index % account_count) as usize].clone();
            let number = index / account_count;
            let request = (self.request_for_number)(number.into());
            let send = async move {
                let start_delay = clock::now() - due_at;
                let (account, idle_clients) = &*pool;
                let idle_client = idle_clients.lock().pop();
                let mut client =
                    idle_client.unwrap_or_else(|| account.client_for_addresses(0..account.target.address_count()));

                client.request_number = number.into();
                let result = client.send(&request).await.into();
                let latency = clock::now() - due_at;
                idle_clients.lock().push(client);
                ScheduledResult { number, start_delay, latency, result }
            };
            requests.spawn_on(send, runtime);
        });

        runtime.block_on(requests.join_all())
    }
}

/// Passes each request to `on_due` at its due time, until none is left or `stop` is set. `schedule` must be ordered by
/// time. This function blocks its thread.
pub fn dispatch_when_due<R>(
    schedule: impl Iterator<Item = (Instant, R)>,
    stop: &AtomicBool,
    mut on_due: impl FnMut(Instant, R),
) {
    // Runs at a higher priority: this thread needs little CPU, and each delay here delays requests.
    let _priority = machine::HighPriorityGuard::raise();
    for (due_at, request) in schedule {
        sleep_until(due_at, stop);
        if stop.load(Ordering::Relaxed) {
            return;
        }
        on_due(due_at, request);
    }
}

#[expect(clippy::disallowed_methods, reason = "this thread only waits until requests are due")]
fn sleep_until(deadline: Instant, stop: &AtomicBool) {
    loop {
        let remaining = deadline.saturating_duration_since(clock::now());
        if remaining.is_zero() || stop.load(Ordering::Relaxed) {
            return;
        }
        std::thread::sleep(remaining.min(SCHEDULER_SLEEP_MAX));
    }
}

/// Holds the `stop` flag of [`dispatch_when_due`], and sets it when the run is cancelled.
pub struct StopOnDrop(pub Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The requests of one account that wait for a connection.
pub struct Queue<R> {
    requests: Mutex<VecDeque<R>>,
    queued_permits: Semaphore,
    /// The number of connections that are waiting for a request to send.
    idle_connections: AtomicU64,
}

impl<R> Default for Queue<R> {
    fn default() -> Self {
        Self { requests: Mutex::default(), queued_permits: Semaphore::new(0), idle_connections: AtomicU64::new(0) }
    }
}

impl<R> Queue<R> {
    /// The next request; `None` when the run is over and none is left.
    pub async fn next(&self) -> Option<R> {
        self.idle_connections.fetch_add(1, Ordering::Relaxed);
        let permit = self.queued_permits.acquire().await;
        self.idle_connections.fetch_sub(1, Ordering::Relaxed);
        if let Ok(permit) = permit {
            permit.forget();
        }
        // A closed queue still hands out its remaining requests.
        self.requests.lock().pop_front()
    }

    pub fn has_idle_connection(&self) -> bool {
        self.idle_connections.load(Ordering::Relaxed) > 0
    }

    /// Adds a request. Returns `false` if the queue is full.
    pub fn push(&self, request: R) -> bool {
        let mut queue = self.requests.lock();
        if queue.len() >= QUEUED_REQUESTS_MAX {
            return false;
        }
        queue.push_back(request);
        drop(queue);
        self.queued_permits.add_permits(1);
        true
    }

    pub fn close(&self) {
        self.queued_permits.close();
    }

    /// Removes and returns all waiting requests.
    pub fn drain(&self) -> Vec<R> {
        self.requests.lock().drain(..).collect()
    }
}
