//! Asks the nodes which chunks and shards they have.

use bulkhead_cell_chunks::{ChunkId, ChunkStore, Topology, replicate::COPIES_NEEDED};
use bulkhead_cell_limits::{HELD_IDS_MAX, SURVEY_TIMEOUT};
use bulkhead_model::{NodeId, api::cell::Member};
use bulkhead_service::env::Clock;
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// The chunks that each node has. A node that did not answer is absent.
#[derive(Debug, Default)]
pub struct Survey {
    pub held: BTreeMap<NodeId, HashSet<ChunkId>>,
}

impl Survey {
    /// Asks the nodes that should have these chunks.
    pub async fn of(store: &ChunkStore, chunks: BTreeSet<ChunkId>, clock: &Clock) -> Self {
        let mut asked = BTreeMap::new();
        for chunk in chunks {
            for member in store.placed_on(chunk) {
                asked.entry(member.node).or_insert_with(|| (member, Vec::new())).1.push(chunk);
            }
        }
        Self::ask(store, asked, clock).await
    }

    /// As [`Self::of`], but also asks for the other shards of each shard's chunk, which [`Self::margin`] needs.
    pub async fn with_siblings(store: &ChunkStore, topology: &Topology, ids: &[ChunkId], clock: &Clock) -> Self {
        let mut asked = BTreeMap::new();
        for first in ids.iter().copied().map(first_sibling).collect::<BTreeSet<_>>() {
            for (id, member) in places(topology, first) {
                asked.entry(member.node).or_insert_with(|| (member.clone(), Vec::new())).1.push(id);
            }
        }
        Self::ask(store, asked, clock).await
    }

    async fn ask(store: &ChunkStore, asked: BTreeMap<NodeId, (Member, Vec<ChunkId>)>, clock: &Clock) -> Self {
        let answers = asked.into_iter().map(|(node, (member, chunks))| async move {
            let mut held = HashSet::new();
            for ids in chunks.chunks(HELD_IDS_MAX) {
                match store.held_by(&member, ids, clock.now() + SURVEY_TIMEOUT).await {
                    Ok(has) => held.extend(ids.iter().zip(has).filter(|(_, has)| *has).map(|(id, _)| *id)),
                    Err(error) => {
                        tracing::debug!(%node, %error, "a node does not say which chunks it has");
                        return None;
                    }
                }
            }
            Some((node, held))
        });
        Self { held: futures::future::join_all(answers).await.into_iter().flatten().collect() }
    }

    /// Whether a node has a chunk; `None` when it did not answer.
    pub fn has(&self, node: NodeId, chunk: ChunkId) -> Option<bool> {
        self.held.get(&node).map(|held| held.contains(&chunk))
    }

    /// Compares the known copies of a chunk with the nodes that should have one. A shard has only one such node.
    pub fn copies(&self, chunk: ChunkId, replicas: &[Member]) -> Holders {
        let has = || replicas.iter().map(|member| self.has(member.node, chunk));
        let there = has().filter(|has| *has == Some(true)).count();
        let needed = if chunk.as_shard().is_some() { 1 } else { COPIES_NEEDED };
        if there < needed {
            return if has().any(|has| has.is_none()) { Holders::Unknown } else { Holders::TooFew };
        }
        if there == replicas.len() { Holders::All } else { Holders::Enough }
    }

    /// The margin of a chunk's copies or, given the id of a shard, of the chunk's shards.
    pub fn margin(&self, id: ChunkId, topology: &Topology) -> Margin {
        let answers: Vec<_> = places(topology, id).into_iter().map(|(id, member)| self.has(member.node, id)).collect();
        let present = answers.iter().filter(|has| **has == Some(true)).count();
        let needed = id.as_shard().map_or(1, |shard| shard.scheme.data());
        Margin { spare: present.checked_sub(needed), is_certain: !answers.contains(&None) }
    }
}

/// Maps all shards of a chunk to the first one. The id of a whole chunk is returned unchanged.
pub fn first_sibling(id: ChunkId) -> ChunkId {
    id.as_shard().map_or(id, |shard| id.shard(shard.scheme, 0))
}

/// All copies of a chunk, or all shards of a shard's chunk, with their nodes.
fn places(topology: &Topology, id: ChunkId) -> Vec<(ChunkId, &Member)> {
    match id.as_shard() {
        Some(shard) => id.shards(shard.scheme).zip(topology.shard_holders(shard.chunk, shard.scheme)).collect(),
        None => topology.replicas(id).into_iter().map(|member| (id, member)).collect(),
    }
}

/// How close a chunk is to being lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Margin {
    /// How many more copies or shards may be lost; `None` if too few were found to read the chunk.
    pub spare: Option<usize>,
    /// All nodes answered. Otherwise the margin may be larger.
    pub is_certain: bool,
}

impl Margin {
    /// The next failure makes the chunk unreadable.
    pub const ZERO: Self = Self { spare: Some(0), is_certain: true };
    /// The disks in service do not have enough to read the chunk.
    pub const UNREADABLE: Self = Self { spare: None, is_certain: true };
}

/// The copies of a chunk, compared with those that it should have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holders {
    All,
    /// Enough to acknowledge a write. Repair makes the others.
    Enough,
    TooFew,
    /// A node did not answer, so there may be enough.
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_count_only_where_they_are_to_be_and_silence_is_no_copy() {
        let chunk = ChunkId { blob: 7, index: 0 };
        let member = |(node, az): (u64, &str)| Member {
            node: NodeId(node),
            az: az.parse().expect("a label"),
            peer: ([127, 0, 0, 1], 1).into(),
        };
        let replicas = [(1, "az-a"), (2, "az-b"), (3, "az-c")].map(member);
        let copies = |said: &[(u64, bool)]| {
            let held = |has| if has { HashSet::from([chunk]) } else { HashSet::new() };
            let held = said.iter().map(|(node, has)| (NodeId(*node), held(*has))).collect();
            Survey { held }.copies(chunk, &replicas)
        };
        for (said, expected) in [
            (&[(1, true), (2, true), (3, true)][..], Holders::All),
            (&[(1, true), (2, true), (3, false)], Holders::Enough),
            (&[(1, true), (2, true)], Holders::Enough),
            (&[(1, true), (2, false), (4, true)], Holders::Unknown),
            (&[(1, true), (2, false), (3, false), (4, true)], Holders::TooFew),
            (&[], Holders::Unknown),
        ] {
            assert_eq!(copies(said), expected, "{said:?}");
        }
        assert_eq!(Survey::default().copies(chunk, &[]), Holders::TooFew, "the cell's nodes are not known");
    }
}
