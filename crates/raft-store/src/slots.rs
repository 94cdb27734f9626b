//! Pure functions for slots, the permanent positions in a Raft group. A node that replaces another inherits its slot.
//!
//! A slot is stored with its node in the membership, so a single log entry both removes a node and gives its slot to
//! the replacement. A member with a slot stays in the group even if it has no vote. A group with one node in each AZ
//! stores no slots, unless it has been recovered from the loss of most voters. Without a stored slot, a voter's slot
//! number is its id.

use crate::types::{Membership, Peer};
use bulkhead_model::{Az, api::cell::Member};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A position in the group. Its number is the id of the first node that held it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Slot {
    /// A slot of a group that was formed without stored slots. All members vote, and a cell places its chunks on a hash
    /// ring.
    HashRing(u64),
    /// A slot of a group that was formed with stored slots. A cell spreads its chunks evenly over such slots.
    EvenSpread(u64),
}

impl Slot {
    pub fn number(self) -> u64 {
        match self {
            Self::HashRing(number) | Self::EvenSpread(number) => number,
        }
    }
}

/// The slot of every node that has finished joining. While a voter is replaced, two nodes have the same slot.
pub(crate) fn assigned_slots(membership: &Membership) -> BTreeMap<u64, Slot> {
    let default_slots = membership.voter_ids().map(|id| (id, Slot::HashRing(id)));
    let mut slots: BTreeMap<_, _> = default_slots.collect();
    slots.extend(membership.nodes().filter_map(|(id, peer)| Some((*id, peer.slot?))));
    slots
}

pub(crate) fn was_formed_with_slots(membership: &Membership) -> bool {
    membership.nodes().any(|(_, peer)| matches!(peer.slot, Some(Slot::EvenSpread(_))))
}

/// Returns whether any AZ occurs more than once.
pub(crate) fn has_duplicate_az<'a>(mut azs: impl Iterator<Item = &'a Az>) -> bool {
    let mut seen_azs = BTreeSet::new();
    azs.any(|az| !seen_azs.insert(az))
}

/// Chooses `count` voters for a new group: the first node of each AZ, then the second, and so on.
pub(crate) fn initial_voters(members: &[Member], count: usize) -> BTreeSet<u64> {
    let mut ranked: Vec<_> = members.iter().enumerate().collect();
    ranked.sort_by_key(|(index, member)| members[..*index].iter().filter(|earlier| earlier.az == member.az).count());
    ranked.into_iter().take(count).map(|(_, member)| member.node.0).collect()
}

/// The new nodes and the voters after the leaving nodes have been replaced.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ReplacementPlan {
    /// The new nodes, with the slots that they inherit.
    pub replacements: BTreeMap<u64, Peer>,
    pub voters: BTreeSet<u64>,
}

/// Gives the slot and the vote of each node that is not in `next_members` to a new node in the same AZ.
///
/// # Errors
/// Fails unless, afterwards, every slot has exactly one node and every node has a slot.
pub(crate) fn plan_replacements(
    membership: &Membership,
    next_members: &BTreeSet<u64>,
) -> Result<ReplacementPlan, String> {
    let previous_slots = assigned_slots(membership);
    let mut node_by_slot = BTreeMap::new();
    for (id, slot) in previous_slots.iter().filter(|(id, _)| next_members.contains(id)) {
        if let Some(other) = node_by_slot.insert(*slot, *id) {
            return Err(format!("nodes {other} and {id} have the same slot; list only one of them"));
        }
    }

    let mut replacements = BTreeMap::new();
    for (id, peer) in membership.nodes().filter(|(id, _)| next_members.contains(id) && !previous_slots.contains_key(id))
    {
        let is_in_az = |old_node: &u64| membership.get_node(old_node).is_some_and(|old_node| old_node.az == peer.az);
        let Some((_, slot)) =
            previous_slots.iter().find(|(old_node, slot)| is_in_az(old_node) && !node_by_slot.contains_key(*slot))
        else {
            return Err(format!("node {id} has no slot to inherit, because no node in {} is leaving", peer.az));
        };
        node_by_slot.insert(*slot, *id);
        replacements.insert(*id, Peer { slot: Some(*slot), ..peer.clone() });
    }

    if let Some((id, _)) = previous_slots.iter().find(|(_, slot)| !node_by_slot.contains_key(*slot)) {
        return Err(format!("node {id} cannot leave without a replacement in its AZ; list all nodes that stay"));
    }

    let newest_voter_set = membership.get_joint_config().last().into_iter().flatten();
    let mut voters: BTreeSet<_> =
        newest_voter_set.filter_map(|id| node_by_slot.get(previous_slots.get(id)?).copied()).collect();
    // In a group that was formed without slots, all members vote, except those that a recovery has expelled.
    if !was_formed_with_slots(membership) {
        voters.extend(replacements.keys());
    }
    Ok(ReplacementPlan { replacements, voters })
}
