//! Measures the disk space of erasure-coded objects after their replicated copies have been freed.

use super::{PerformanceTargets, PopulatedCell};
use crate::{limits::SPACE_RECLAIM_TIMEOUT, scenario::runner::poll};
use anyhow::Context as _;
use bulkhead_loadtest::machine;
use bulkhead_model::{
    api::cell::{ErasureCodingStats, NodeStorage},
    text,
};

const SPACE_AMPLIFICATION_MAX: f64 = 1.85;
/// The maximum number of bytes that the header and the padding add to a chunk's record in an extent.
const RECORD_OVERHEAD_BYTES: u64 = 4_608;

/// Disk space on all nodes, in bytes.
#[derive(Default, PartialEq, Eq)]
struct SpaceUsage {
    /// The bytes allocated to extent files, including the trash, according to the file system.
    allocated: u64,
    /// The part of `allocated` that is not written yet: files kept for reuse as extents, and the unused ends of open
    /// extents.
    preallocated: u64,
    /// The bytes of records that are still needed, according to the nodes.
    live: u64,
}

pub(super) async fn measure(
    populated_cell: &PopulatedCell,
    performance_targets: &mut PerformanceTargets,
) -> anyhow::Result<()> {
    let stored_bytes = populated_cell.objects.total_bytes();
    let mut space = SpaceUsage::default();
    let check = async || {
        let previous = std::mem::take(&mut space);
        let nodes = populated_cell.tested_cell.storage_reports().await?;
        for node in &nodes {
            space.add_node(node)?;
        }

        // The files are measured later than the nodes' reports, so one sample may be inconsistent. Wait until two
        // consecutive samples agree.
        let is_reclaimed = space == previous && are_replicated_copies_reclaimed(&nodes, space.live);
        anyhow::ensure!(is_reclaimed, "{} are live", text::format_bytes(space.live));
        Ok(())
    };
    poll("the copies were not reclaimed", SPACE_RECLAIM_TIMEOUT, check).await?;

    let used_bytes = space.allocated - space.preallocated;
    let [total, live, preallocated] = [space.allocated, space.live, space.preallocated].map(text::format_bytes);
    anyhow::ensure!(
        used_bytes >= space.live.max(stored_bytes),
        "found only {total} of extent files for {live} of records"
    );

    println!("       extent files take {total}, of which {live} are live and {preallocated} are ready for new data");
    let [ratio, ratio_with_preallocation] =
        [used_bytes, space.allocated].map(|bytes| bytes as f64 / stored_bytes as f64);
    let message = format!(
        "space: {ratio:.3} bytes per stored byte (target {SPACE_AMPLIFICATION_MAX}); {ratio_with_preallocation:.3} \
         with spares and preallocation"
    );

    performance_targets.record(ratio <= SPACE_AMPLIFICATION_MAX, message);
    Ok(())
}

/// Whether all replicated copies have been freed, and their extents removed. Copies and erasure-coded shards are stored
/// in separate extents.
fn are_replicated_copies_reclaimed(nodes: &[NodeStorage], live_bytes: u64) -> bool {
    let overhead: u64 = nodes.iter().map(|node| node.chunks * RECORD_OVERHEAD_BYTES).sum();
    let are_copies_freed = |coding: &ErasureCodingStats| {
        coding.awaiting_coding_bytes + coding.copies_and_shards_bytes == 0 && live_bytes <= coding.raw_bytes + overhead
    };
    nodes.iter().all(|node| node.erasure_coding.as_ref().is_some_and(are_copies_freed))
        && nodes.iter().all(|node| node.trash.extents == 0)
        && nodes.iter().flat_map(|node| &node.extents).all(|extent| extent.live_bytes > 0 || extent.dead_bytes == 0)
}

impl SpaceUsage {
    fn add_node(&mut self, node: &NodeStorage) -> anyhow::Result<()> {
        self.live += node.live_and_dead_bytes().0;
        for disk in &node.disks {
            for entry in std::fs::read_dir(&disk.path).with_context(|| format!("reading {}", disk.path))? {
                let file = entry?.path();
                self.allocated += machine::disk_usage_bytes(&file);
                // The files on the other disks are reached through symbolic links in the first disk's directory.
                let allocated = machine::disk_usage_bytes(&file.read_link().unwrap_or_else(|_| file.clone()));
                let extent = node.extents.iter().find(|extent| file.ends_with(&extent.extent));

                if let Some(open_extent) = extent.filter(|extent| extent.state == "open") {
                    self.preallocated += allocated.saturating_sub(open_extent.live_bytes + open_extent.dead_bytes);
                } else if file.extension().is_some_and(|suffix| suffix == "new") {
                    self.preallocated += allocated;
                }
            }
        }

        Ok(())
    }
}
