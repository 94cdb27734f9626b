//! A temporary cell whose disks are throttled to a known speed.

use crate::faults::{ClusterOptions, PrivateCluster};
use bulkhead_loadtest::{
    certify::{CellUnderTest, Node},
    clock,
    report::format_size,
};
use bulkhead_model::{
    Blueprint,
    api::{cell::FAULT_STATUS, faults::Fault},
    blueprint::hardware::Disks,
    certification::Slo,
};
use std::time::Duration;

pub(super) const DISK_BYTES_PER_SECOND: u64 = 2 << 20;
pub(super) const SEEK_MS: u64 = 10;
/// Each object is a single chunk, which takes about 75 ms of disk time.
pub(super) const OBJECT_BYTES: u64 = 128 << 10;
const LATENCY_OBJECTIVE_MS: u64 = 1_000;
/// The request rates that the blueprint declares for each disk of a node. Together they keep the disks busy about half
/// of the time.
const PUTS_PER_SECOND_PER_DISK: u64 = 2;
const GETS_PER_SECOND_PER_DISK: u64 = 15;

pub(super) fn setup_description() -> String {
    let rate = format_size(DISK_BYTES_PER_SECOND);
    let object_size = format_size(OBJECT_BYTES);
    format!("three nodes; disks transfer {rate}/s and seek in {SEEK_MS} ms; objects of {object_size}")
}

pub(super) fn bytes_to_mib(bytes: f64) -> f64 {
    bytes / f64::from(1 << 20)
}

pub(super) struct ThrottledCell {
    pub tested_cell: CellUnderTest,
    /// The number of disks of each node.
    pub disks_per_node: u32,
    _cluster: PrivateCluster,
}

impl ThrottledCell {
    /// Starts the cell. Its disks run at full speed until [`Self::reset_faults_and_throttle`] is called.
    pub async fn start(disks_per_node: u32) -> anyhow::Result<Self> {
        let configure = |blueprint: &mut Blueprint| configure_blueprint(blueprint, disks_per_node);
        let (cluster, tested_cell) = PrivateCluster::start_with_tested_cell(ClusterOptions::small(), configure).await?;
        Ok(Self { tested_cell, disks_per_node, _cluster: cluster })
    }

    /// Clears all faults, lets repair finish at full speed, and throttles every disk.
    pub async fn reset_faults_and_throttle(&self) -> anyhow::Result<()> {
        for node in &self.tested_cell.nodes {
            self.tested_cell.inject_fault(node, &Fault::ClearAll).await?;
        }

        self.tested_cell.wait_until_healthy().await?;
        let throttle_fault = Fault::ThrottleDisks { bytes_per_second: DISK_BYTES_PER_SECOND, seek_ms: SEEK_MS };
        for node in &self.tested_cell.nodes {
            self.tested_cell.inject_fault(node, &throttle_fault).await?;
            let disk_count = node.admin_client.get(FAULT_STATUS).await?.disks_with_injected_faults.len();
            anyhow::ensure!(
                disk_count == self.disks_per_node as usize,
                "node {} has {disk_count} disks, not {}",
                node.id,
                self.disks_per_node
            );
        }

        Ok(())
    }
}

/// Runs `work`, and also returns the sum of the utilisations of the node's disks in that time. One fully busy disk
/// counts as 1.0.
pub(super) async fn measure_total_disk_utilisation<T>(
    node: &Node,
    work: impl Future<Output = T>,
) -> anyhow::Result<(T, f64)> {
    let busy_ms = async || {
        let disks = node.admin_client.get(FAULT_STATUS).await?.disks_with_injected_faults;
        anyhow::Ok(disks.iter().map(|disk| disk.busy_ms).sum::<u64>())
    };

    let busy_ms_before = busy_ms().await?;
    let started_at = clock::now();
    let result = work.await;
    let busy_time = Duration::from_millis(busy_ms().await?.saturating_sub(busy_ms_before));
    Ok((result, busy_time.div_duration_f64(clock::now() - started_at)))
}

fn configure_blueprint(blueprint: &mut Blueprint, disk_count: u32) {
    let capacity = &mut blueprint.capacity;
    capacity.puts_per_second = PUTS_PER_SECOND_PER_DISK * u64::from(disk_count);
    capacity.gets_per_second = GETS_PER_SECOND_PER_DISK * u64::from(disk_count);
    capacity.bytes_per_second = (capacity.puts_per_second + capacity.gets_per_second) * OBJECT_BYTES;

    let bytes = capacity.bytes * 5;
    blueprint.hardware.disks =
        Some(Disks { count: disk_count, bytes, bytes_per_second: DISK_BYTES_PER_SECOND, seek_ms: SEEK_MS });
    blueprint.slo = Slo { put_p99_ms: LATENCY_OBJECTIVE_MS, get_p99_ms: LATENCY_OBJECTIVE_MS, ..blueprint.slo };
    blueprint.background.scrub_seconds = 7 * 24 * 60 * 60;
}
