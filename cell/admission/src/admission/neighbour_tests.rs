//! Tests of a quiet account beside a busy one, in virtual time. The node is modelled as a log that commits one write at
//! a time, in order of arrival.

use super::{
    tests::{new_gate, new_request},
    *,
};
use crate::AdmittedRequest;
use bulkhead_cell_limits::{DEFAULT_SCHEDULING_WEIGHT, QUIET_ACCOUNT_TIMEOUT, moves::TAIL_LATENCY_WINDOW};
use futures::future::join_all;
use tokio::time::{sleep, sleep_until};

const BUSY_CLIENTS: usize = 100;
const PERIOD: Duration = Duration::from_secs(2);
/// The time for which a write occupies the log.
const LOG_TIME: Duration = Duration::from_micros(250);

struct Node {
    gate: AdmissionGate,
    log_free_at: Mutex<Instant>,
    /// The time that a commit takes in addition, in which it delays no other.
    network_time: Duration,
}

impl Node {
    fn new(network_time: Duration) -> Self {
        let gate = new_gate();
        Self { log_free_at: Mutex::new(gate.now()), gate, network_time }
    }

    async fn write(&self, account: u64, weight: u32) -> Duration {
        let arrived_at = self.gate.now();
        let request = AdmissionRequest { weight, ..new_request(&self.gate, account, 4) };
        let admitted = AdmittedRequest::admit(&self.gate, request).await.expect("no request is rejected");
        let logged_at = {
            let mut log_free_at = self.log_free_at.lock();
            *log_free_at = self.gate.now().max(*log_free_at) + LOG_TIME;
            *log_free_at
        };

        sleep_until(logged_at + self.network_time).await;
        admitted.finish(true);
        self.gate.now() - arrived_at
    }

    /// Runs clients for one period, and returns the sorted latencies of the writes in its second half.
    async fn run(&self, account: u64, weight: u32, clients: usize, pause: Duration) -> Vec<Duration> {
        let started_at = self.gate.now();
        let clients = (0..clients).map(|_| async {
            let mut latencies = Vec::new();
            while self.gate.now() < started_at + PERIOD {
                let latency = self.write(account, weight).await;
                latencies.extend((self.gate.now() > started_at + PERIOD / 2).then_some(latency));
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
            latencies
        });

        let mut latencies = join_all(clients).await.concat();
        latencies.sort_unstable();
        latencies
    }

    async fn run_busy(&self) -> Vec<Duration> {
        self.run(1, DEFAULT_SCHEDULING_WEIGHT, BUSY_CLIENTS, Duration::ZERO).await
    }

    async fn run_quiet(&self) -> Vec<Duration> {
        self.run(2, DEFAULT_SCHEDULING_WEIGHT, 1, Duration::from_millis(10)).await
    }
}

fn slowest(latencies: &[Duration]) -> Duration {
    *latencies.last().expect("some writes finished")
}

#[tokio::test(start_paused = true)]
async fn quiet_account_passes_the_backlog_of_a_busy_account() {
    let node = Node::new(Duration::from_millis(1));
    node.run_quiet().await;
    let busy_alone = node.run_busy().await;
    assert!(*node.log_free_at.lock() > node.gate.now() - Duration::from_millis(3), "the log is saturated");

    let (busy, quiet) = tokio::join!(node.run_busy(), node.run_quiet());
    assert!(slowest(&quiet) <= Duration::from_millis(10), "{:?}", slowest(&quiet));
    assert!(busy.len() * 100 >= busy_alone.len() * 90, "{} of {}", busy.len(), busy_alone.len());
    assert!(slowest(&busy) <= busy[busy.len() / 2] * 2, "no request of the busy account starves");

    sleep(QUIET_ACCOUNT_TIMEOUT).await;
    let is_limited = node.gate.0.state.lock().busy_share.units(node.gate.now(), DEFAULT_SCHEDULING_WEIGHT).is_some();
    assert!(!is_limited, "the share ends after the quiet account has left");
}

#[tokio::test(start_paused = true)]
async fn busy_account_is_not_slowed_where_it_delays_nobody() {
    let node = Node::new(Duration::from_millis(40));
    node.run_busy().await;
    let busy_alone = node.run_busy().await;
    let (busy, _) = tokio::join!(node.run_busy(), node.run_quiet());
    assert!(busy.len() * 100 >= busy_alone.len() * 95, "{} of {}", busy.len(), busy_alone.len());
}

#[tokio::test(start_paused = true)]
async fn busy_accounts_share_by_weight_beside_a_quiet_account() {
    let node = Node::new(Duration::from_millis(1));
    node.run_quiet().await;
    let run_busy = |account, weight| node.run(account, weight, BUSY_CLIENTS / 2, Duration::ZERO);
    let (light, heavy, _) = tokio::join!(
        run_busy(1, DEFAULT_SCHEDULING_WEIGHT),
        run_busy(3, 3 * DEFAULT_SCHEDULING_WEIGHT),
        node.run_quiet()
    );
    assert!(heavy.len() >= 2 * light.len(), "{} and {}", heavy.len(), light.len());
}

#[tokio::test(start_paused = true)]
async fn background_work_that_delays_a_quiet_account_is_told_to_slow_down() {
    let node = Node::new(Duration::from_millis(1));
    node.run_quiet().await;
    assert!(!node.gate.are_tenants_delayed());

    for _ in 0..10 {
        *node.log_free_at.lock() = node.gate.now() + Duration::from_millis(15);
        node.write(2, DEFAULT_SCHEDULING_WEIGHT).await;
    }
    assert!(node.gate.are_tenants_delayed());

    sleep(TAIL_LATENCY_WINDOW).await;
    assert!(!node.gate.are_tenants_delayed());
}
