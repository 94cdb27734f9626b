//! A private cell whose disks are throttled.

use crate::faults::{ClusterOptions, PrivateCluster};
use bulkhead_loadtest::{
    certify::{CellUnderTest, Node},
    clock,
    fleet::binaries,
    report::size,
};
use bulkhead_model::{Blueprint, api::faults::Fault, blueprint::hardware::Disks, certification::Slo};
use std::time::Duration;

pub(super) const DISK_BYTES_PER_SECOND: u64 = 2 << 20;
pub(super) const SEEK_MS: u64 = 10;
/// An object is one chunk, and takes a disk about 75 ms.
pub(super) const OBJECT_BYTES: u64 = 128 << 10;
pub(super) const OBJECTIVE_MS: u64 = 1_000;
/// The declared rates for each disk of a node. Together they keep the disks busy about half of the time.
const PUTS_PER_DISK: u64 = 2;
const GETS_PER_DISK: u64 = 15;
const MARK_DURATION: Duration = Duration::from_secs(12 * 60 * 60);

pub(super) fn description() -> String {
    let rate = size(DISK_BYTES_PER_SECOND);
    let object = size(OBJECT_BYTES);
    format!("three nodes; disks transfer {rate}/s and seek in {SEEK_MS} ms; objects of {object}")
}

pub(super) fn mib(bytes: f64) -> f64 {
    bytes / f64::from(1 << 20)
}

pub(super) struct SlowCell {
    pub subject: CellUnderTest,
    /// Disks of each node.
    pub disks: u32,
    _cluster: PrivateCluster,
}

impl SlowCell {
    /// Starts the cell. Its disks run at full speed until [`Self::throttle`].
    pub async fn start(disks: u32) -> anyhow::Result<Self> {
        let options = ClusterOptions { small: true, ..ClusterOptions::default() };
        let cluster = PrivateCluster::up_with(&binaries()?, options, |blueprint| declare(blueprint, disks)).await?;
        let subject = CellUnderTest::local(cluster.fleet().cluster(), &"c1".parse()?).await?;
        subject.mark(MARK_DURATION).await?;
        Ok(Self { subject, disks, _cluster: cluster })
    }

    /// Ends all faults, lets repair finish at full speed, and throttles every disk.
    pub async fn throttle(&self) -> anyhow::Result<()> {
        for node in &self.subject.nodes {
            self.subject.fault(node, &Fault::Mend).await?;
        }
        self.subject.wait_until_whole().await?;
        let throttle = Fault::ThrottleDisks { bytes_per_second: DISK_BYTES_PER_SECOND, seek_ms: SEEK_MS };
        for node in &self.subject.nodes {
            self.subject.fault(node, &throttle).await?;
            let found = node.admin.fault_status().await?.drives.len();
            anyhow::ensure!(found == self.disks as usize, "node {} has {found} disks, not {}", node.id, self.disks);
        }
        Ok(())
    }
}

/// Runs `work`, and returns how many of the node's disks were busy on average in the meantime.
pub(super) async fn busy_disks<T>(node: &Node, work: impl Future<Output = T>) -> anyhow::Result<(T, f64)> {
    let busy_ms = async || {
        let drives = node.admin.fault_status().await?.drives;
        anyhow::Ok(drives.iter().map(|drive| drive.busy_ms).sum::<u64>())
    };
    let before = busy_ms().await?;
    let began = clock::now();
    let result = work.await;
    let busy = Duration::from_millis(busy_ms().await?.saturating_sub(before));
    Ok((result, busy.div_duration_f64(clock::now() - began)))
}

fn declare(blueprint: &mut Blueprint, count: u32) {
    let capacity = &mut blueprint.capacity;
    capacity.puts_per_second = PUTS_PER_DISK * u64::from(count);
    capacity.gets_per_second = GETS_PER_DISK * u64::from(count);
    capacity.bytes_per_second = (capacity.puts_per_second + capacity.gets_per_second) * OBJECT_BYTES;
    let bytes = capacity.bytes * 5;
    blueprint.hardware.disks = Some(Disks { count, bytes, bytes_per_second: DISK_BYTES_PER_SECOND, seek_ms: SEEK_MS });
    blueprint.slo = Slo { put_p99_ms: OBJECTIVE_MS, get_p99_ms: OBJECTIVE_MS, ..blueprint.slo };
    blueprint.background.scrub_seconds = 7 * 24 * 60 * 60;
}
