//! Chooses the nodes that hold a chunk, one in each AZ. The choice is deterministic, so every node computes the same
//! result.
//!
//! A chunk is placed on slots (the positions of nodes in the cell), so a replacement node that inherits a slot gets
//! exactly the chunks of its predecessor. Cells whose nodes were given slots when the cell was created
//! (`Slot::EvenSpread`) use rendezvous hashing, which fills the nodes evenly. All other cells use a hash ring.
//!
//! The shards of an erasure-coded chunk are assigned round-robin to the AZs, and within an AZ round-robin to its nodes.
//! Both orders depend on the chunk, so every node gets the same share of data shards. The order of the AZs must not
//! depend on slots, because a replacement in a cell with one node per AZ has a new slot.
//!
//! Placement must never change by accident. The hash therefore has fixed keys, and the tests have golden vectors.

use crate::ChunkId;
use bulkhead_model::{NodeId, api::cell::Member, erasure::ErasureScheme};
use bulkhead_raft_store::{RaftStatus, Slot};
use consistent_hash::{DefaultHash, Node, StaticHashRing};
use std::collections::{BTreeMap, BTreeSet};

/// The number of points of each node on the hash ring. Changing it would move chunks.
const POINTS_PER_NODE: usize = 128;

/// The cell's nodes, and the placement of chunks on them.
pub struct Topology {
    members: BTreeMap<NodeId, Member>,
    voters: Vec<NodeId>,
    /// The node that occupies each slot, keyed by slot number.
    node_by_slot: BTreeMap<u64, NodeId>,
    ranking_method: RankingMethod,
}

/// How the slots are ranked for a chunk.
enum RankingMethod {
    Ring(StaticHashRing<'static, u64, (), DefaultHash>),
    Rendezvous,
}

impl Topology {
    /// All nodes, in the order of their ids.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    /// Whether a node votes in the cell's Raft group.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node)
    }

    /// Creates the topology of a cell that was created without assigning slots, in which each node's id serves as its
    /// slot on the hash ring. The order of the nodes does not matter.
    pub fn new(members: Vec<Member>) -> Self {
        let voters: Vec<_> = members.iter().map(|member| member.node).collect();
        let slots = voters.iter().map(|node| (*node, Slot::HashRing(node.0))).collect();
        Self::from_status(&RaftStatus { members, voters, slots, ..RaftStatus::default() })
    }

    /// Creates the topology from the status of the cell's Raft group. If two nodes have the same slot, the one with the
    /// higher id is replacing the other, and gets the chunks.
    pub fn from_status(raft_status: &RaftStatus) -> Self {
        let mut node_by_slot = BTreeMap::new();
        node_by_slot.extend(raft_status.slots.iter().map(|(node, slot)| (slot.number(), *node)));
        let ranking_method = match raft_status.slots.values().next() {
            Some(Slot::EvenSpread(_)) => RankingMethod::Rendezvous,
            Some(Slot::HashRing(_)) | None => {
                let points: Vec<_> =
                    node_by_slot.keys().map(|slot| Node::new(*slot).quantity(POINTS_PER_NODE)).collect();
                RankingMethod::Ring(StaticHashRing::new(DefaultHash, points.into_iter()))
            }
        };

        let members = raft_status.members.iter().map(|member| (member.node, member.clone())).collect();
        Self { members, voters: raft_status.voters.clone(), node_by_slot, ranking_method }
    }

    /// Returns the nodes that should hold this chunk. All slots are ranked by the chunk's hash, and the highest-ranked
    /// node of each AZ is chosen. For a shard, the result is a single node.
    pub fn replica_nodes(&self, id: ChunkId) -> Vec<&Member> {
        if let Some(shard) = id.as_shard() {
            return Vec::from_iter(self.shard_nodes(shard.chunk_id, shard.scheme).get(shard.number).copied());
        }

        match &self.ranking_method {
            RankingMethod::Ring(ring) => {
                let key = (id.blob.to_le_bytes(), id.index);
                self.first_of_each_az(ring.calc_candidates(&key).map(|candidate| candidate.key))
            }
            RankingMethod::Rendezvous => self.first_of_each_az(self.ranked_slots(id)),
        }
    }

    /// Returns the nodes that can store a chunk while one of its [replicas](Self::replica_nodes) is down. These are all
    /// other nodes, in an order that depends on the chunk.
    pub fn substitute_nodes(&self, id: ChunkId) -> Vec<&Member> {
        let replicas = self.replica_nodes(id);
        self.ranked_slots(id)
            .filter_map(|slot| self.member_in_slot(slot))
            .filter(|member| !replicas.contains(member))
            .collect()
    }

    /// Returns the node that holds each shard of a chunk, indexed by shard number. The result is empty if the cell has
    /// no members.
    pub fn shard_nodes(&self, chunk: ChunkId, scheme: ErasureScheme) -> Vec<&Member> {
        let mut members_by_az = BTreeMap::<_, Vec<&Member>>::new();
        for member in self.ranked_slots(chunk.whole_chunk_id()).filter_map(|slot| self.member_in_slot(slot)) {
            members_by_az.entry(&member.az).or_default().push(member);
        }

        let mut az_members: Vec<_> = members_by_az.into_values().collect();
        let first_az_index = hash(chunk.whole_chunk_id()).checked_rem(az_members.len() as u64).unwrap_or(0);
        az_members.rotate_left(first_az_index as usize);

        let round_robin = az_members.iter().cycle().take(scheme.total_shards()).enumerate();
        round_robin.map(|(number, nodes)| nodes[number / az_members.len() % nodes.len()]).collect()
    }

    fn ranked_slots(&self, id: ChunkId) -> impl Iterator<Item = u64> {
        let chunk_hash = hash(id);
        let mut scored_slots: Vec<_> = self.node_by_slot.keys().map(|slot| (mix(chunk_hash, *slot), *slot)).collect();
        scored_slots.sort_unstable();
        scored_slots.into_iter().map(|(_, slot)| slot)
    }

    fn member_in_slot(&self, slot: u64) -> Option<&Member> {
        self.members.get(self.node_by_slot.get(&slot)?)
    }

    fn first_of_each_az(&self, slots: impl Iterator<Item = u64>) -> Vec<&Member> {
        let mut seen_azs = BTreeSet::new();
        let members = slots.filter_map(|slot| self.member_in_slot(slot));
        members.filter(|member| seen_azs.insert(&member.az)).collect()
    }
}

fn hash(id: ChunkId) -> u64 {
    [(id.blob >> 64) as u64, id.blob as u64, id.index.into()].into_iter().fold(0, mix)
}

/// Mixes a number into a hash, with the constants of the `SplitMix64` generator.
fn mix(hash: u64, number: u64) -> u64 {
    let hash = hash.wrapping_add(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn member(node: u64) -> Member {
        let az = ["az-a", "az-b", "az-c"][node as usize % 3].parse().expect("the AZ name is valid");
        Member { node: NodeId(node), az, peer_address: ([127, 0, 0, 1], 1000).into() }
    }

    fn hash_ring_topology(nodes_per_az: u64) -> Topology {
        Topology::new((1..=nodes_per_az * 3).map(member).collect())
    }

    /// Builds a topology with the given nodes of a nine-node cell. Node 10 has the slot of node 1.
    fn topology_with_slots(make_slot: fn(u64) -> Slot, nodes: std::ops::RangeInclusive<u64>) -> Topology {
        let slots = nodes.clone().map(|node| (NodeId(node), make_slot((node - 1) % 9 + 1))).collect();
        Topology::from_status(&RaftStatus { members: nodes.map(member).collect(), slots, ..RaftStatus::default() })
    }

    fn replica_nodes(topology: &Topology, blob: u128, index: u32) -> Vec<u64> {
        topology.replica_nodes(ChunkId { blob, index }).iter().map(|member| member.node.0).collect()
    }

    #[test]
    fn placement_matches_golden_values() {
        let topology = hash_ring_topology(3);
        let chunks = [(0, 0), (1 << 64, 0), (1 << 64, 1), ((7 << 64) | 99, 5), (u128::MAX, u32::MAX)];
        assert_eq!(
            chunks.map(|(blob, index)| replica_nodes(&topology, blob, index)),
            [[6, 7, 2], [5, 1, 3], [7, 9, 5], [5, 6, 1], [3, 5, 1]]
        );

        let rendezvous_topology = topology_with_slots(Slot::EvenSpread, 1..=9);
        assert_eq!(
            chunks.map(|(blob, index)| replica_nodes(&rendezvous_topology, blob, index)),
            [[3, 5, 7], [4, 9, 2], [3, 4, 2], [8, 1, 3], [4, 6, 8]]
        );
    }

    #[test]
    fn three_node_cell_places_every_chunk_on_all_nodes() {
        let mut nodes = replica_nodes(&hash_ring_topology(1), 5, 6);
        nodes.sort_unstable();
        assert_eq!(nodes, [1, 2, 3]);
    }

    #[test]
    fn hash_ring_spreads_chunks_roughly_evenly() {
        let topology = hash_ring_topology(3);
        let mut counts = BTreeMap::<u64, u32>::new();
        for number in 0..3_000 {
            for node in replica_nodes(&topology, number, 0) {
                *counts.entry(node).or_default() += 1;
            }
        }

        assert_eq!(counts.len(), 9);
        assert!(counts.values().all(|count| (700..1_300).contains(count)), "{counts:?}");
    }

    #[test]
    fn rendezvous_hashing_fills_nodes_evenly() {
        let topology = topology_with_slots(Slot::EvenSpread, 1..=9);
        let mut counts = [0; 9];
        for number in 0..60_000_u32 {
            let blob = (u128::from(number / 1_000) << 64) | u128::from(number % 1_000 / 4);
            replica_nodes(&topology, blob, number % 4).into_iter().for_each(|node| counts[node as usize - 1] += 1);
        }
        assert!(counts.iter().all(|count| (19_600..20_400).contains(count)), "{counts:?}");
    }

    fn shard_nodes(topology: &Topology, blob: u128, scheme: ErasureScheme) -> Vec<u64> {
        ChunkId { blob, index: 0 }.shard_ids(scheme).flat_map(|id| replica_nodes(topology, blob, id.index)).collect()
    }

    #[test]
    fn shard_placement_is_stable_and_spreads_data_shards_evenly() {
        let topology = topology_with_slots(Slot::EvenSpread, 1..=9);
        let mut counts = [0; 9];
        assert_eq!(shard_nodes(&topology, 1 << 64, ErasureScheme::FivePlusFour), [4, 2, 9, 1, 8, 3, 7, 5, 6]);
        for blob in 0..1_800 {
            shard_nodes(&topology, blob, ErasureScheme::FivePlusFour)[..5]
                .iter()
                .for_each(|node| counts[*node as usize - 1] += 1);
        }

        assert!(counts.iter().all(|count| (900..1_100).contains(count)), "{counts:?}");
    }

    proptest! {
        #[test]
        fn each_az_has_a_third_of_the_shards_on_as_many_nodes_as_possible(blob: u128, nodes_per_az in 1..7_usize) {
            let topology = hash_ring_topology(nodes_per_az as u64);
            for scheme in ErasureScheme::ALL {
                let nodes = shard_nodes(&topology, blob, scheme);
                prop_assert_eq!(nodes.len(), scheme.total_shards());
                for node in &nodes {
                    let shards_in_az = nodes.iter().filter(|other| *other % 3 == node % 3).count();
                    let shards_on_node = nodes.iter().filter(|other| *other == node).count();
                    prop_assert_eq!(shards_in_az, scheme.shards_per_az());
                    prop_assert!(shards_on_node <= scheme.shards_per_az().div_ceil(nodes_per_az));
                }
            }
        }

        #[test]
        fn replacement_gets_the_shards_of_its_predecessor(blob: u128) {
            let holders = |nodes| shard_nodes(&topology_with_slots(Slot::EvenSpread, nodes), blob, ErasureScheme::NinePlusSix);
            let expected: Vec<_> = holders(1..=9).into_iter().map(|node| if node == 1 { 10 } else { node }).collect();
            prop_assert_eq!(&holders(1..=10), &expected, "during the change");
            prop_assert_eq!(&holders(2..=10), &expected);
        }

        #[test]
        fn shards_keep_their_az_when_one_of_three_nodes_is_replaced(blob: u128) {
            let azs = |nodes: std::ops::RangeInclusive<u64>| {
                let topology = Topology::new(nodes.map(member).collect());
                shard_nodes(&topology, blob, ErasureScheme::FivePlusFour).into_iter().map(|node| node % 3).collect::<Vec<_>>()
            };
            prop_assert_eq!(azs(1..=4), azs(1..=3), "during the change");
            prop_assert_eq!(azs(2..=4), azs(1..=3));
        }

        #[test]
        fn replacement_inherits_chunks_and_no_other_chunk_moves(blob: u128, index: u32) {
            for make_slot in [Slot::HashRing, Slot::EvenSpread] {
                let before = replica_nodes(&topology_with_slots(make_slot, 1..=9), blob, index);
                let expected: Vec<_> = before.into_iter().map(|node| if node == 1 { 10 } else { node }).collect();
                prop_assert_eq!(&replica_nodes(&topology_with_slots(make_slot, 1..=10), blob, index), &expected, "during the change");
                prop_assert_eq!(&replica_nodes(&topology_with_slots(make_slot, 2..=10), blob, index), &expected);
            }
        }

        #[test]
        fn every_chunk_is_in_every_az_once(blob: u128, index in 0..1_u32 << 31, nodes_per_az in 1..6_u64) {
            let topology = hash_ring_topology(nodes_per_az);
            let azs: BTreeSet<_> = topology.replica_nodes(ChunkId { blob, index }).iter().map(|member| member.az.clone()).collect();
            prop_assert_eq!(azs.len(), 3);
            prop_assert_eq!(topology.replica_nodes(ChunkId { blob, index }).len(), 3);
        }
    }
}
