//! Fails one disk of a cell under load, and measures its repair.

use super::cell_under_test::{CellUnderTest, Node};
use crate::{
    clock,
    load::{LoadEngine, LoadPhase, LoadReport},
};
use anyhow::Context as _;
use bulkhead_model::api::faults::Fault;
use std::{cell::Cell, time::Duration};

/// Repair has failed if it copies no chunk for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest wait for full redundancy.
pub(super) const REPAIR_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The measurements of the repair of a lost disk.
pub struct DiskRepairStats {
    pub chunks: u64,
    pub bytes: u64,
    /// The time from the loss until no node is missing a copy.
    pub elapsed: Duration,
    /// The results of the load during that time.
    pub load_report: LoadReport,
}

impl DiskRepairStats {
    pub fn bytes_per_second(&self) -> f64 {
        self.bytes as f64 / self.elapsed.as_secs_f64()
    }
}

impl CellUnderTest {
    /// Fails a disk, and runs the load of `engine`, with its rate multiplied by `scale`, until the disk's chunks are
    /// repaired. [`Fault::ClearAll`] brings the disk back.
    ///
    /// # Errors
    /// Fails if the node rejects the fault, or the repair does not finish.
    pub async fn fail_disk_and_measure_repair(
        &self,
        node: &Node,
        disk_path: &str,
        engine: &LoadEngine,
        scale: f64,
    ) -> anyhow::Result<DiskRepairStats> {
        let (chunks_before, bytes_before) = self.repair_totals().await?;
        let started_at = clock::now();
        self.inject_fault(node, &Fault::LoseDisk { path: disk_path.into() }).await?;

        let load_phases = [LoadPhase::new("disk_loss", REPAIR_TIMEOUT, scale)];
        let is_repair_finished = Cell::new(false);
        let load_future = engine.run(&load_phases, |progress| {
            if is_repair_finished.get() {
                progress.stop();
            }
        });

        let (load_report, repair_result) = tokio::join!(load_future, async {
            let repair_result = self.wait_for_redundancy().await;
            is_repair_finished.set(true);
            repair_result?;
            anyhow::Ok((clock::now() - started_at, self.repair_totals().await?))
        });

        let (elapsed, (chunks, bytes)) =
            repair_result.with_context(|| format!("repairing disk {disk_path} of node {}", node.id))?;
        let chunks = chunks.saturating_sub(chunks_before);
        let bytes = bytes.saturating_sub(bytes_before);
        Ok(DiskRepairStats { chunks, bytes, elapsed, load_report: load_report? })
    }

    /// Waits until every disk is in service and every node has all its chunks.
    ///
    /// # Errors
    /// Fails if a disk does not return to service, or repair does not finish.
    pub async fn wait_until_healthy(&self) -> anyhow::Result<()> {
        let wait_for_disks = clock::retry(STALL_TIMEOUT, async || {
            for node in self.storage_reports().await? {
                if let Some(disk) = node.disks.iter().find(|disk| !disk.state.is_in_service()) {
                    anyhow::bail!("disk {} of node {} is {}", disk.path, node.node, disk.state.name());
                }
            }
            Ok(())
        });

        wait_for_disks.await?;
        self.wait_for_redundancy().await
    }

    async fn wait_for_redundancy(&self) -> anyhow::Result<()> {
        let started_at = clock::now();
        let mut last_totals = None;
        let mut progressed_at = started_at;
        while let Some(node) = self.find_node_missing_copies().await? {
            let totals = Some(self.repair_totals().await?);
            let now = clock::now();
            if totals != last_totals {
                last_totals = totals;
                progressed_at = now;
            }

            let is_within_timeouts = now - progressed_at < STALL_TIMEOUT && now - started_at < REPAIR_TIMEOUT;
            anyhow::ensure!(
                is_within_timeouts,
                "node {} still lacks chunks after {} s",
                node.id,
                (now - started_at).as_secs()
            );
            tokio::time::sleep(CHECK_INTERVAL).await;
        }

        Ok(())
    }

    /// Returns a node that is missing copies of chunks, or has not yet counted how many it is missing.
    async fn find_node_missing_copies(&self) -> anyhow::Result<Option<&Node>> {
        for node in &self.nodes {
            if node.admin_client.status().await?.missing_copies != Some(0) {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    /// Returns the chunks and bytes that repair has copied, summed over all nodes.
    async fn repair_totals(&self) -> anyhow::Result<(u64, u64)> {
        let reports = self.storage_reports().await?;
        Ok((
            reports.iter().map(|node| node.repaired_copies).sum(),
            reports.iter().map(|node| node.repaired_bytes).sum(),
        ))
    }
}
