//! Queries the nodes for the chunks and shards that they store, and computes the redundancy of a chunk from their
//! responses.

use bulkhead_cell_chunks::{ChunkId, ChunkStore, Topology, chunk_store::WRITE_QUORUM};
use bulkhead_cell_limits::{CHUNK_QUERY_IDS_MAX, CHUNK_QUERY_TIMEOUT};
use bulkhead_model::{NodeId, api::cell::Member};
use bulkhead_service::env::Clock;
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// The chunks that each node stores. A node that did not respond has no entry.
#[derive(Debug, Default)]
pub struct ChunkSurvey {
    pub chunks_by_node: BTreeMap<NodeId, HashSet<ChunkId>>,
}

impl ChunkSurvey {
    /// Queries the nodes that should have these chunks.
    pub async fn query(store: &ChunkStore, chunks: BTreeSet<ChunkId>, clock: &Clock) -> Self {
        let mut queries = BTreeMap::new();
        for chunk in chunks {
            for member in store.replica_nodes(chunk) {
                queries.entry(member.node).or_insert_with(|| (member, Vec::new())).1.push(chunk);
            }
        }
        Self::query_nodes(store, queries, clock).await
    }

    /// Like [`Self::query`], but for each shard also queries all other shards of the same chunk (its siblings), which
    /// [`Self::redundancy_margin`] needs.
    pub async fn query_with_siblings(store: &ChunkStore, topology: &Topology, ids: &[ChunkId], clock: &Clock) -> Self {
        let mut queries = BTreeMap::new();
        for first in ids.iter().copied().map(first_shard_or_chunk).collect::<BTreeSet<_>>() {
            for (id, member) in placements_of_chunk(topology, first) {
                queries.entry(member.node).or_insert_with(|| (member.clone(), Vec::new())).1.push(id);
            }
        }
        Self::query_nodes(store, queries, clock).await
    }

    async fn query_nodes(store: &ChunkStore, queries: BTreeMap<NodeId, (Member, Vec<ChunkId>)>, clock: &Clock) -> Self {
        let responses = queries.into_iter().map(|(node, (member, chunks))| async move {
            let mut stored = HashSet::new();
            for ids in chunks.chunks(CHUNK_QUERY_IDS_MAX) {
                match store.chunk_presence_on(&member, ids, clock.now() + CHUNK_QUERY_TIMEOUT).await {
                    Ok(is_stored) => {
                        stored.extend(ids.iter().zip(is_stored).filter(|(_, is_stored)| *is_stored).map(|(id, _)| *id))
                    }
                    Err(error) => {
                        tracing::debug!(%node, %error, "a node does not say which chunks it has");
                        return None;
                    }
                }
            }

            Some((node, stored))
        });

        Self { chunks_by_node: futures::future::join_all(responses).await.into_iter().flatten().collect() }
    }

    /// Whether a node has a chunk; `None` if the node did not respond.
    pub fn node_has_chunk(&self, node: NodeId, chunk: ChunkId) -> Option<bool> {
        self.chunks_by_node.get(&node).map(|stored| stored.contains(&chunk))
    }

    /// Compares the known copies of a chunk with the nodes that should have one. A shard has only one such node.
    pub fn copy_status(&self, chunk: ChunkId, replicas: &[Member]) -> CopyStatus {
        let responses = || replicas.iter().map(|member| self.node_has_chunk(member.node, chunk));
        let present_count = responses().filter(|response| *response == Some(true)).count();
        let required_count = if chunk.as_shard().is_some() { 1 } else { WRITE_QUORUM };
        if present_count < required_count {
            return if responses().any(|response| response.is_none()) {
                CopyStatus::Unknown
            } else {
                CopyStatus::BelowQuorum
            };
        }

        if present_count == replicas.len() { CopyStatus::AllPresent } else { CopyStatus::QuorumPresent }
    }

    /// Returns how many more copies the chunk can lose or, if `id` is that of a shard, how many more shards its chunk
    /// can lose.
    pub fn redundancy_margin(&self, id: ChunkId, topology: &Topology) -> RedundancyMargin {
        let responses: Vec<_> = placements_of_chunk(topology, id)
            .into_iter()
            .map(|(id, member)| self.node_has_chunk(member.node, id))
            .collect();
        let present_count = responses.iter().filter(|response| **response == Some(true)).count();
        let required_count = id.as_shard().map_or(1, |shard| shard.scheme.data_shards());
        RedundancyMargin {
            tolerable_losses: present_count.checked_sub(required_count),
            is_certain: !responses.contains(&None),
        }
    }
}

/// Maps all shards of a chunk to the first one. The id of a whole chunk is returned unchanged.
pub fn first_shard_or_chunk(id: ChunkId) -> ChunkId {
    id.as_shard().map_or(id, |shard| id.shard_id(shard.scheme, 0))
}

/// All copies of a chunk, or all shards of a shard's chunk, with their nodes.
fn placements_of_chunk(topology: &Topology, id: ChunkId) -> Vec<(ChunkId, &Member)> {
    match id.as_shard() {
        Some(shard) => id.shard_ids(shard.scheme).zip(topology.shard_nodes(shard.chunk_id, shard.scheme)).collect(),
        None => topology.replica_nodes(id).into_iter().map(|member| (id, member)).collect(),
    }
}

/// How close a chunk is to being lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RedundancyMargin {
    /// How many more copies or shards may be lost; `None` if too few were found to read the chunk.
    pub tolerable_losses: Option<usize>,
    /// Whether all nodes responded. Otherwise the margin may be larger.
    pub is_certain: bool,
}

impl RedundancyMargin {
    /// The chunk has no redundancy left, so the next failure makes it unreadable.
    pub const NO_REDUNDANCY: Self = Self { tolerable_losses: Some(0), is_certain: true };
    /// The disks in service do not have enough copies or shards to read the chunk.
    pub const UNREADABLE: Self = Self { tolerable_losses: None, is_certain: true };
}

/// The copies of a chunk, compared with those that it should have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyStatus {
    AllPresent,
    /// Enough to acknowledge a write. Repair makes the others.
    QuorumPresent,
    BelowQuorum,
    /// A node did not respond, so there may be enough copies.
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_chunks::peer_transport::loopback_members;

    #[test]
    fn only_copies_on_assigned_responding_nodes_are_counted() {
        let chunk = ChunkId { blob: 7, index: 0 };
        let replicas = loopback_members(3);
        let copy_status_for = |responses: &[(u64, bool)]| {
            let stored = |is_stored| if is_stored { HashSet::from([chunk]) } else { HashSet::new() };
            let stored = responses.iter().map(|(node, is_stored)| (NodeId(*node), stored(*is_stored))).collect();
            ChunkSurvey { chunks_by_node: stored }.copy_status(chunk, &replicas)
        };

        for (responses, expected) in [
            (&[(1, true), (2, true), (3, true)][..], CopyStatus::AllPresent),
            (&[(1, true), (2, true), (3, false)], CopyStatus::QuorumPresent),
            (&[(1, true), (2, true)], CopyStatus::QuorumPresent),
            (&[(1, true), (2, false), (4, true)], CopyStatus::Unknown),
            (&[(1, true), (2, false), (3, false), (4, true)], CopyStatus::BelowQuorum),
            (&[], CopyStatus::Unknown),
        ] {
            assert_eq!(copy_status_for(responses), expected, "{responses:?}");
        }

        assert_eq!(
            ChunkSurvey::default().copy_status(chunk, &[]),
            CopyStatus::BelowQuorum,
            "the cell's nodes are not known"
        );
    }
}
