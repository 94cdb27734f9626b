//! A workload that makes every node use read leases, and the count of the reads that were served under one.

use crate::{
    client::Client,
    recorder::{OBJECT_KEYS, generate_content, single_part_etag},
    workload,
    world::CellSimulation,
};
use bulkhead_loadtest::oracle::Precondition;
use bulkhead_model::settings::{READ_LEASES, ScopedSettingValues, SettingValue, Settings, Value};
use bulkhead_service::settings::LiveSettings;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    task::JoinHandle,
    time::{sleep, sleep_until, timeout},
};

const WRITER_COUNT: usize = 2;
/// The shortest time between two reads of a node. A node requests a lease after two reads in 20 ms.
const READ_INTERVAL: Duration = Duration::from_millis(8);
/// Only a read that starts after a write can be stale, so a paused node must keep receiving new reads.
const READ_TIMEOUT: Duration = Duration::from_millis(40);
/// All clients use the same key for this long. The time to check a key's history grows with the square of its length.
const KEY_DURATION_MS: u64 = 2_000;

/// Gives a node the settings of a fleet that has turned leases on.
pub fn turn_on(settings: &LiveSettings) {
    let fleet = Some(SettingValue::for_all_accounts(Value::Switch(true)));
    let values = ScopedSettingValues { fleet, ..ScopedSettingValues::default() };
    let scoped_values = [(READ_LEASES.name.to_owned(), values)].into();
    settings.apply(Settings { version: 0, scoped_values }).expect("a valid setting");
}

impl CellSimulation {
    /// Starts writers that use the routers. Also starts a reader that connects to each node directly, because a router
    /// would prefer one node and avoid those that have a fault.
    pub fn start_lease_clients(&self, until_ms: u64) -> Vec<JoinHandle<()>> {
        let runtime = &self.client_machine.runtime;
        let writers = (1..=WRITER_COUNT).map(|id| runtime.spawn(run_writer(self.new_client(id), until_ms)));
        let readers = self.node_ids().into_iter().map(|node| self.new_client_of(WRITER_COUNT + node, &[node]));
        writers.chain(readers.map(|client| runtime.spawn(run_reader(client, until_ms)))).collect()
    }
}

/// Returns `None` from `until_ms` on.
fn current_key(client: &Client, until_ms: u64) -> Option<&'static str> {
    let now_ms = client.network.0.lock().now_ms;
    (now_ms < until_ms).then(|| OBJECT_KEYS[(now_ms / KEY_DURATION_MS) as usize % OBJECT_KEYS.len()])
}

async fn run_writer(mut client: Client, until_ms: u64) {
    while let Some(key) = current_key(&client, until_ms) {
        let content_id = client.recorder.register_content(|content_id| {
            let bytes = generate_content(content_id, 8);
            let etag = single_part_etag(&bytes);
            (bytes, etag)
        });
        workload::put_content(&mut client, key, content_id, Precondition::Unconditional).await;
        sleep(client.env.rng.jitter(client.think_time_max)).await;
    }
}

async fn run_reader(mut client: Client, until_ms: u64) {
    while let Some(key) = current_key(&client, until_ms) {
        let next_read_at = client.env.clock.now() + READ_INTERVAL;
        // A read records its own result, and one that is cancelled has none.
        let _result = timeout(READ_TIMEOUT, workload::read(&mut client, key)).await;
        sleep_until(next_read_at).await;
    }
}

/// Records the metric for leased reads, summed over all nodes, and ignores all other metrics.
#[derive(Default)]
pub struct LeasedReadCounter(Arc<AtomicU64>);

impl LeasedReadCounter {
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Recorder for LeasedReadCounter {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        match key.name() {
            "bulkhead_replica_reads_leased_total" => Counter::from_arc(Arc::<AtomicU64>::clone(&self.0)),
            _ => Counter::noop(),
        }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
