//! Asks the nodes which chunks they have.

use bulkhead_cell_chunks::{ChunkId, ChunkStore, replicate::COPIES_NEEDED};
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

    /// Compares the known copies of a chunk with the nodes that should have one.
    pub fn copies(&self, chunk: ChunkId, replicas: &[Member]) -> Holders {
        let has = || replicas.iter().map(|member| self.has(member.node, chunk));
        let there = has().filter(|has| *has == Some(true)).count();
        if there < COPIES_NEEDED {
            return if has().any(|has| has.is_none()) { Holders::Unknown } else { Holders::TooFew };
        }
        if there == replicas.len() { Holders::All } else { Holders::Enough }
    }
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
