//! Compares the maximum throughput of a cell with one disk per node and a cell with six. The cells are measured
//! alternately, with the same number of clients per disk.

use super::{
    PerformanceTargets,
    throttled_cell::{
        DISK_BYTES_PER_SECOND, OBJECT_BYTES, SEEK_MS, ThrottledCell, bytes_to_mib, measure_total_disk_utilisation,
    },
};
use bulkhead_loadtest::{
    closed_loop::{RunTiming, check_no_wrong_reads, run_closed_loop},
    load::{LoadAccount, Request},
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::time::Duration;

/// Six disks must be at least this many times as fast as one.
const SPEEDUP_MIN: f64 = 5.0;
/// One disk must reach this fraction of its theoretical rate, because a slow baseline would inflate the speedup.
const BASELINE_EFFICIENCY_MIN: f64 = 0.8;
const RAMP_UP: Duration = Duration::from_secs(2);
/// The number of clients for each disk of a node. A write uses a disk on all three nodes and a read uses only one disk,
/// so these numbers give equally long disk queues.
const WRITERS_PER_DISK: u32 = 9;
const READERS_PER_DISK: u32 = 27;
const KEYS_PER_DISK: u64 = 100;

#[derive(Debug, Clone, Copy)]
enum Operation {
    Write,
    Read,
}

impl Operation {
    /// The highest throughput of three nodes with one disk each, in MiB/s.
    fn theoretical_rate(self) -> f64 {
        let object_mib = bytes_to_mib(OBJECT_BYTES as f64);
        let disk_mib_per_second = bytes_to_mib(DISK_BYTES_PER_SECOND as f64);
        match self {
            Self::Write => disk_mib_per_second,
            Self::Read => 3.0 * object_mib / (object_mib / disk_mib_per_second + SEEK_MS as f64 / 1_000.0),
        }
    }
}

pub(super) async fn compare(
    cells: &[ThrottledCell; 2],
    rounds: u32,
    window_duration: Duration,
    performance_targets: &mut PerformanceTargets,
) -> anyhow::Result<()> {
    let accounts = [create_populated_account(&cells[0]).await?, create_populated_account(&cells[1]).await?];
    for operation in [Operation::Read, Operation::Write] {
        let mut rates = [0.0; 2];
        for _ in 0..rounds {
            for ((cell, account), rate) in cells.iter().zip(&accounts).zip(&mut rates) {
                *rate += measure_max_throughput(cell, account, operation, window_duration).await? / f64::from(rounds);
            }
        }

        let [one_disk_rate, six_disk_rate] = rates;
        let theoretical_rate = operation.theoretical_rate();
        let speedup = six_disk_rate / one_disk_rate;
        let message =
            format!("{operation:?}: {one_disk_rate:.2} of {theoretical_rate:.2} MiB/s possible with one disk");
        performance_targets.record(one_disk_rate >= theoretical_rate * BASELINE_EFFICIENCY_MIN, message);

        let message = format!("{operation:?}: {six_disk_rate:.2} MiB/s with six disks, {speedup:.2} times as much");
        performance_targets
            .record(speedup.is_finite() && speedup >= SPEEDUP_MIN, format!("{message} (target {SPEEDUP_MIN})"));
    }

    Ok(())
}

/// Creates an account and writes the objects that the read measurement needs.
async fn create_populated_account(cell: &ThrottledCell) -> anyhow::Result<LoadAccount> {
    let account = cell.tested_cell.create_account("throughput").await?.to_load_account();
    let disks = u64::from(cell.disks_per_node);
    account.populate(0..disks * KEYS_PER_DISK, OBJECT_BYTES, disks, prepopulated_key).await?;
    Ok(account)
}

fn prepopulated_key(number: u64) -> String {
    format!("stored/{number}")
}

/// Returns the throughput in MiB/s.
async fn measure_max_throughput(
    cell: &ThrottledCell,
    account: &LoadAccount,
    operation: Operation,
    window_duration: Duration,
) -> anyhow::Result<f64> {
    cell.reset_faults_and_throttle().await?;
    let clients_per_disk = match operation {
        Operation::Write => WRITERS_PER_DISK,
        Operation::Read => READERS_PER_DISK,
    };

    let nodes = &cell.tested_cell.nodes;
    let key_count = KEYS_PER_DISK * u64::from(cell.disks_per_node);
    let clients = (0..clients_per_disk * cell.disks_per_node).zip(nodes.iter().cycle()).map(|(number, node)| {
        let mut rng = StdRng::seed_from_u64(number.into());
        account.with_address(node.s3_address).client().into_worker(move |_| match operation {
            Operation::Write => Request::Put { key: format!("written/{}", rng.random::<u64>()), bytes: OBJECT_BYTES },
            Operation::Read => {
                Request::Get { key: prepopulated_key(rng.random_range(0..key_count)), bytes: OBJECT_BYTES }
            }
        })
    });

    let load =
        run_closed_loop(clients.collect(), RunTiming { ramp_up: RAMP_UP, measuring_window: window_duration }, || ());
    let (window_stats, busy_disk_count) = measure_total_disk_utilisation(&nodes[0], load).await?;
    let rate = bytes_to_mib(window_stats.bytes as f64) / window_stats.seconds;
    println!(
        "       {operation:?}: {rate:.2} MiB/s, with {busy_disk_count:.1} of a node's {} disks busy",
        cell.disks_per_node
    );

    for (error, count) in &window_stats.errors {
        println!("       {count} times {error}");
    }
    check_no_wrong_reads(&window_stats.errors)?;
    Ok(rate)
}
