//! Measures the disk space of coded objects after their copies have been freed.

use super::{FilledCell, Targets};
use crate::limits::{LOOK, SPACE_TIMEOUT};
use anyhow::Context as _;
use bulkhead_loadtest::{clock, machine};
use bulkhead_model::{
    api::cell::{CodingFigures, NodeStorage},
    text,
};

const RAW_RATIO_MAX: f64 = 1.85;
/// The most that the header and the padding add to a record.
const RECORD_OVERHEAD_BYTES: u64 = 4_608;

/// Bytes on all nodes.
#[derive(Default, PartialEq, Eq)]
struct Space {
    /// Allocated to extent files, including the trash, according to the file system.
    allocated: u64,
    /// The part of `allocated` that is ready for new data: spare files, and the ends of open extents.
    unwritten: u64,
    /// Records that are still needed, according to the nodes.
    live: u64,
}

pub(super) async fn measure(cell: &FilledCell, targets: &mut Targets) -> anyhow::Result<()> {
    let stored = cell.objects.bytes();
    let deadline = clock::now() + SPACE_TIMEOUT;
    let mut space = Space::default();
    loop {
        let earlier = std::mem::take(&mut space);
        let nodes = cell.subject.storage().await?;
        for node in &nodes {
            space.add_node(node)?;
        }
        // The files are measured after the nodes have answered, so two rounds must agree.
        if space == earlier && is_reclaimed(&nodes, space.live) {
            break;
        }
        anyhow::ensure!(clock::now() < deadline, "the copies were not reclaimed: {} are live", text::bytes(space.live));
        tokio::time::sleep(LOOK).await;
    }
    let used = space.allocated - space.unwritten;
    let [total, live, unwritten] = [space.allocated, space.live, space.unwritten].map(text::bytes);
    anyhow::ensure!(used >= space.live.max(stored), "found only {total} of extent files for {live} of records");
    println!("       extent files take {total}, of which {live} are live and {unwritten} are ready for new data");
    let [ratio, gross] = [used, space.allocated].map(|bytes| bytes as f64 / stored as f64);
    let result = format!(
        "space: {ratio:.3} bytes per stored byte (target {RAW_RATIO_MAX}); {gross:.3} with spares and preallocation"
    );
    targets.check(ratio <= RAW_RATIO_MAX, result);
    Ok(())
}

/// Whether all copies have been freed, and their extents removed. Copies and shards do not share extents.
fn is_reclaimed(nodes: &[NodeStorage], live: u64) -> bool {
    let overhead: u64 = nodes.iter().map(|node| node.chunks * RECORD_OVERHEAD_BYTES).sum();
    let is_freed =
        |coding: &CodingFigures| coding.waiting_bytes + coding.coded_bytes == 0 && live <= coding.raw_bytes + overhead;
    nodes.iter().all(|node| node.coding.as_ref().is_some_and(is_freed))
        && nodes.iter().all(|node| node.trash.extents == 0)
        && nodes.iter().flat_map(|node| &node.extents).all(|extent| extent.live > 0 || extent.dead == 0)
}

impl Space {
    fn add_node(&mut self, node: &NodeStorage) -> anyhow::Result<()> {
        self.live += node.live_and_dead().0;
        for disk in &node.disks {
            for entry in std::fs::read_dir(&disk.path).with_context(|| format!("reading {}", disk.path))? {
                let file = entry?.path();
                self.allocated += machine::disk_bytes(&file);
                // The files of further disks get their names from links in the first directory.
                let allocated = machine::disk_bytes(&file.read_link().unwrap_or_else(|_| file.clone()));
                let extent = node.extents.iter().find(|extent| file.ends_with(&extent.extent));
                if let Some(open) = extent.filter(|extent| extent.state == "open") {
                    self.unwritten += allocated.saturating_sub(open.live + open.dead);
                } else if file.extension().is_some_and(|suffix| suffix == "new") {
                    self.unwritten += allocated;
                }
            }
        }
        Ok(())
    }
}
