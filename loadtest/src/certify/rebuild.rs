//! Loses one disk of a cell under load, and measures its repair.

use super::subject::{CellUnderTest, Node};
use crate::{
    clock,
    load::{Engine, Phase as Stretch, Report},
};
use anyhow::Context as _;
use bulkhead_model::api::faults::Fault;
use std::{cell::Cell, time::Duration};

/// Repair has failed if it makes no copy for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest wait for full redundancy.
pub(super) const REPAIR_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The repair of a lost disk.
pub struct Rebuild {
    pub chunks: u64,
    pub bytes: u64,
    /// From the loss until no node lacks a copy.
    pub took: Duration,
    /// The results of the load during that time.
    pub load: Report,
}

impl Rebuild {
    pub fn bytes_per_second(&self) -> f64 {
        self.bytes as f64 / self.took.as_secs_f64()
    }
}

impl CellUnderTest {
    /// Loses a disk, and runs `load` at `scale` until its chunks are repaired. [`Fault::Mend`] returns the disk.
    ///
    /// # Errors
    /// When the node refuses the fault, or the repair does not finish.
    pub async fn lose_disk(&self, node: &Node, path: &str, load: &Engine, scale: f64) -> anyhow::Result<Rebuild> {
        let (chunks_before, bytes_before) = self.repaired().await?;
        let began = clock::now();
        self.fault(node, &Fault::LoseDisk { path: path.into() }).await?;
        let stretches = [Stretch::new("disk_loss", REPAIR_TIMEOUT, scale)];
        let is_over = Cell::new(false);
        let loading = load.run(&stretches, |progress| {
            if is_over.get() {
                progress.stop();
            }
        });
        let (load, repaired) = tokio::join!(loading, async {
            let repaired = self.wait_for_redundancy().await;
            is_over.set(true);
            repaired?;
            anyhow::Ok((clock::now() - began, self.repaired().await?))
        });
        let (took, (chunks, bytes)) = repaired.with_context(|| format!("repairing disk {path} of node {}", node.id))?;
        let chunks = chunks.saturating_sub(chunks_before);
        let bytes = bytes.saturating_sub(bytes_before);
        Ok(Rebuild { chunks, bytes, took, load: load? })
    }

    /// Waits until every disk is in service and every node has all its chunks.
    ///
    /// # Errors
    /// When a disk does not return, or repair does not finish.
    pub async fn wait_until_whole(&self) -> anyhow::Result<()> {
        let in_service = clock::retry(STALL_TIMEOUT, async || {
            for node in self.storage().await? {
                if let Some(disk) = node.disks.iter().find(|disk| !disk.state.is_in_service()) {
                    anyhow::bail!("disk {} of node {} is {}", disk.path, node.node, disk.state.name());
                }
            }
            Ok(())
        });
        in_service.await?;
        self.wait_for_redundancy().await
    }

    async fn wait_for_redundancy(&self) -> anyhow::Result<()> {
        let began = clock::now();
        let mut progress = None;
        let mut progressed_at = began;
        while let Some(node) = self.incomplete_node().await? {
            let repaired = Some(self.repaired().await?);
            let now = clock::now();
            if repaired != progress {
                progress = repaired;
                progressed_at = now;
            }
            let is_in_time = now - progressed_at < STALL_TIMEOUT && now - began < REPAIR_TIMEOUT;
            anyhow::ensure!(is_in_time, "node {} still lacks chunks after {} s", node.id, (now - began).as_secs());
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// A node that lacks copies, or has not counted them yet.
    async fn incomplete_node(&self) -> anyhow::Result<Option<&Node>> {
        for node in &self.nodes {
            if node.admin.status().await?.missing_copies != Some(0) {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    /// The chunks and bytes that repair has copied, on all nodes.
    async fn repaired(&self) -> anyhow::Result<(u64, u64)> {
        let nodes = self.storage().await?;
        Ok((nodes.iter().map(|node| node.repaired_copies).sum(), nodes.iter().map(|node| node.repaired_bytes).sum()))
    }
}
