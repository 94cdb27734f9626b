//! Compares the disks of an erasure-coded cell with its index, in both simulations.
//!
//! The checks look at each disk directly. They use neither the placement nor the verdicts that they are meant to test.

use crate::{
    host::GRACE,
    settle::{chunks_of, named_blobs},
};
use bulkhead_cell_chunks::{ChunkId, ChunkStore};
use bulkhead_cell_index::{
    bytes::Bytes,
    coding::{CodedBlob, Phase},
    record::BlobId,
    view::IndexView,
};
use bulkhead_model::erasure::{Erasure, Scheme};
use bulkhead_replica::Replica;
use std::collections::BTreeSet;

/// A running node.
pub struct Node {
    /// Counted from 0.
    pub az: usize,
    pub replica: Replica,
    pub chunks: ChunkStore,
}

/// A disk, by its position in its node and the node's position in the cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    pub az: usize,
    pub node: usize,
    pub disk: usize,
}

/// A blob's coding row, as applied on one node.
pub fn coding_of(replica: &Replica, blob: BlobId) -> Option<CodedBlob> {
    Bytes::new(IndexView::new(replica.local_view()), GRACE).and_then(|bytes| bytes.coding(blob)).expect("memory")
}

/// The disks in service that have a copy or a shard.
pub fn locations(nodes: &[Node], id: ChunkId) -> Vec<Location> {
    let mut found = Vec::new();
    for (node, Node { az, chunks, .. }) in nodes.iter().enumerate() {
        let disks = chunks.local().disks().into_iter().enumerate();
        let holders = disks.filter(|(_, disk)| disk.is_in_service() && disk.has(id));
        found.extend(holders.map(|(disk, _)| Location { az: *az, node, disk }));
    }
    found
}

/// Whether this is a shard, and every usable disk of the node already has a shard of the same chunk.
pub fn lacks_disk(chunks: &ChunkStore, id: ChunkId) -> bool {
    let Some(shard) = id.as_shard() else { return false };
    let mut usable = chunks.local().disks().into_iter().filter(|disk| disk.is_in_service() && disk.takes_writes());
    usable.all(|disk| id.shards(shard.scheme).any(|sibling| disk.has(sibling)))
}

/// Checks that all large blobs have only shards, and that small blobs have none. Returns the number of coded blobs.
pub fn finished(nodes: &[Node], erasure: Erasure) -> Result<u64, String> {
    let replica = &nodes.first().ok_or("the cell is down")?.replica;
    let mut coded = 0;
    for (blob, len, chunk_bytes) in named_blobs(replica) {
        match (coding_of(replica, blob).map(|row| row.phase), len >= erasure.blob_bytes_min) {
            (None, false) => continue,
            (Some(Phase::ShardsOnly), true) => coded += 1,
            (phase, _) => return Err(format!("{blob:?} has {len} bytes and is in phase {phase:?}")),
        }
        for chunk in chunks_of(blob, len, chunk_bytes) {
            if let Some(location) = locations(nodes, chunk).first() {
                return Err(format!("a copy of {chunk} is left on {location:?}"));
            }
            spread(nodes, chunk, erasure.scheme)?;
        }
    }
    Ok(coded)
}

/// Checks that each shard of a chunk has a disk of its own, and that each AZ has a third of them.
pub fn spread(nodes: &[Node], chunk: ChunkId, scheme: Scheme) -> Result<(), String> {
    let shards: Vec<_> = chunk.shards(scheme).map(|shard| locations(nodes, shard)).collect();
    if can_assign(&shards, &mut BTreeSet::new(), scheme.per_az()) {
        return Ok(());
    }
    Err(format!("the shards of {chunk} are missing, share a disk or are uneven between the AZs: {shards:?}"))
}

/// A disk that returns brings back old records, so a shard may have several locations to choose from.
fn can_assign(shards: &[Vec<Location>], taken: &mut BTreeSet<Location>, per_az: usize) -> bool {
    let Some((choices, rest)) = shards.split_first() else { return true };
    choices.iter().any(|choice| {
        if taken.iter().filter(|other| other.az == choice.az).count() == per_az || !taken.insert(*choice) {
            return false;
        }
        let is_possible = can_assign(rest, taken, per_az);
        taken.remove(choice);
        is_possible
    })
}
