//! Compares the disks of an erasure-coded cell with its index. Both the cell and the fleet simulation use these checks.
//!
//! The checks inspect each disk directly. They do not rely on the cell's own decisions about where shards belong or
//! which are still needed, because those decisions are under test.

use crate::{
    final_checks::{chunks_of, referenced_blobs},
    host::GRACE_PERIOD,
};
use bulkhead_cell_chunks::{ChunkId, ChunkStore};
use bulkhead_cell_index::{
    blob_liveness::BlobLiveness,
    coding::{CodedBlob, CodingPhase},
    record::BlobId,
    view::IndexView,
};
use bulkhead_model::erasure::{ErasureConfig, ErasureScheme};
use bulkhead_raft_store::Replica;
use std::collections::BTreeSet;

/// A running node.
pub struct RunningNode {
    /// The node's AZ, counted from 0.
    pub az: usize,
    pub replica: Replica,
    pub chunk_store: ChunkStore,
}

/// Identifies a disk by its AZ, its node's position in the cell, and its own position in that node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DiskLocation {
    pub az: usize,
    pub node: usize,
    pub disk: usize,
}

/// Returns the index row that records a blob's erasure-coding state, as seen by one node's replica.
pub fn coded_blob_row(replica: &Replica, blob: BlobId) -> Option<CodedBlob> {
    BlobLiveness::new(IndexView::new(replica.local_view()), GRACE_PERIOD)
        .and_then(|blob_liveness| blob_liveness.coded_blob(blob))
        .expect("an in-memory index cannot fail")
}

/// Returns the in-service disks that store the chunk copy or shard `id`.
pub fn locations(nodes: &[RunningNode], id: ChunkId) -> Vec<DiskLocation> {
    let mut locations = Vec::new();
    for (node, RunningNode { az, chunk_store, .. }) in nodes.iter().enumerate() {
        let disks = chunk_store.local_store().disks().into_iter().enumerate();
        let disks_with_chunk = disks.filter(|(_, disk)| disk.is_in_service() && disk.has_chunk(id));
        locations.extend(disks_with_chunk.map(|(disk, _)| DiskLocation { az: *az, node, disk }));
    }
    locations
}

/// Whether `id` is a shard that the node cannot store, because each of its usable disks already has a shard of the same
/// chunk.
pub fn has_no_eligible_disk(chunk_store: &ChunkStore, id: ChunkId) -> bool {
    let Some(shard) = id.as_shard() else { return false };
    let mut usable_disks =
        chunk_store.local_store().disks().into_iter().filter(|disk| disk.is_in_service() && disk.writes_enabled());
    usable_disks.all(|disk| id.shard_ids(shard.scheme).any(|sibling| disk.has_chunk(sibling)))
}

/// Checks that all large blobs have only shards, and that small blobs have none. Returns the number of coded blobs.
pub fn check_coding_finished(nodes: &[RunningNode], erasure: ErasureConfig) -> Result<u64, String> {
    let replica = &nodes.first().ok_or("the cell is down")?.replica;
    let mut coded_count = 0;
    for (blob, len, chunk_bytes) in referenced_blobs(replica) {
        match (coded_blob_row(replica, blob).map(|row| row.phase), len >= erasure.blob_bytes_min) {
            (None, false) => continue,
            (Some(CodingPhase::ShardsOnly), true) => coded_count += 1,
            (phase, _) => return Err(format!("{blob:?} has {len} bytes and is in phase {phase:?}")),
        }

        for chunk in chunks_of(blob, len, chunk_bytes) {
            if let Some(location) = locations(nodes, chunk).first() {
                return Err(format!("a copy of {chunk} is left on {location:?}"));
            }
            check_shard_placement(nodes, chunk, erasure.scheme)?;
        }
    }

    Ok(coded_count)
}

/// Checks that each shard of a chunk is on a different disk, and that each AZ has a third of the shards.
pub fn check_shard_placement(nodes: &[RunningNode], chunk: ChunkId, scheme: ErasureScheme) -> Result<(), String> {
    let locations_by_shard: Vec<_> = chunk.shard_ids(scheme).map(|shard| locations(nodes, shard)).collect();
    if can_assign_distinct_disks(&locations_by_shard, &mut BTreeSet::new(), scheme.shards_per_az()) {
        return Ok(());
    }
    Err(format!(
        "the shards of {chunk} are missing, share a disk or are uneven between the AZs: {locations_by_shard:?}"
    ))
}

/// Whether each shard can be assigned a disk of its own, with at most `shards_per_az_max` in each AZ. A disk that
/// returns to service still has its old shards, so a shard may have several locations to choose from.
fn can_assign_distinct_disks(
    locations_by_shard: &[Vec<DiskLocation>],
    used_disks: &mut BTreeSet<DiskLocation>,
    shards_per_az_max: usize,
) -> bool {
    let Some((choices, rest)) = locations_by_shard.split_first() else { return true };
    choices.iter().any(|choice| {
        if used_disks.iter().filter(|other| other.az == choice.az).count() == shards_per_az_max
            || !used_disks.insert(*choice)
        {
            return false;
        }
        let is_possible = can_assign_distinct_disks(rest, used_disks, shards_per_az_max);
        used_disks.remove(choice);
        is_possible
    })
}
