//! Whether enough nodes have room on their disks. Every write adds to the log and the index of all nodes, also of those whose disks are
//! full. The cell survives if one of them fails for lack of space, so writes are accepted while most nodes and most
//! voters have room, and no longer.

use super::ChunkStore;
use bulkhead_cell_limits::ROOM_LOOKS_SILENT;
use bulkhead_model::{NodeId, api::cell::Member};
use bulkhead_replica::ReportPart;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering},
};
use tokio::time::Instant;

/// The path at which nodes of builds from before the reports ask whether a disk has room.
pub const ROOM_PATH: &str = "/chunks/room";
/// Asks a node how many bytes its disk lacks. Nodes of older builds ignore this, and only report whether the disk has room.
const HOW_MUCH: [u8; 1] = [1];

/// What the nodes last said of their disks, and whether room is scarce.
#[derive(Debug, Default)]
pub struct DiskSpaceWatch {
    heard: Mutex<BTreeMap<NodeId, Heard>>,
    is_scarce: AtomicBool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Heard {
    votes: bool,
    /// The node's last answer was that its disk is full.
    is_full: bool,
    /// Questions without an answer since then.
    silent: u32,
    /// The bytes that the disk lacked in the last round; `None` if the node did not report them.
    missing: Option<u64>,
}

/// A node's answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Room {
    is_full: bool,
    missing: Option<u64>,
}

impl Room {
    /// One byte that is 0 for a full disk, then optionally the missing bytes.
    fn decode(answer: &[u8]) -> Self {
        let Some((0, missing)) = answer.split_first() else { return Self { is_full: false, missing: Some(0) } };
        Self { is_full: true, missing: missing.try_into().ok().map(u64::from_be_bytes) }
    }
}

impl DiskSpaceWatch {
    /// Processes a round of answers; `None` means no answer. Nodes that were not asked are dropped.
    fn take(&self, answers: &[(NodeId, Option<Room>)], votes: impl Fn(NodeId) -> bool) {
        let mut heard = self.heard.lock();
        let before = std::mem::take(&mut *heard);
        for (node, room) in answers {
            let last = before.get(node).copied().unwrap_or_default();
            let votes = votes(*node);
            let now = match *room {
                Some(Room { is_full, missing }) => Heard { votes, is_full, silent: 0, missing },
                None => Heard { votes, silent: last.silent.saturating_add(1), missing: None, ..last },
            };
            heard.insert(*node, now);
        }
        let counts = all_and_voters(&heard).map(|nodes| {
            let full = nodes.iter().filter(|heard| heard.is_full).count();
            let silent = nodes.iter().filter(|heard| !heard.is_full && heard.silent >= ROOM_LOOKS_SILENT).count();
            (nodes.len(), full, silent)
        });
        let is_scarce = counts.iter().any(|&(nodes, full, silent)| is_scarce(nodes, full, silent));
        let [(_, full, silent), _] = counts;
        drop(heard);
        if self.is_scarce.swap(is_scarce, Ordering::Relaxed) != is_scarce {
            tracing::warn!(is_scarce, full, silent, "the cell's disk-full status changed");
        }
    }

    /// The bytes that each node must free so that a majority has room; `None` if too few nodes have reported theirs.
    fn missing(&self) -> Option<u64> {
        let [of_all, of_voters] = all_and_voters(&self.heard.lock()).map(|nodes| {
            let mut known: Vec<_> = nodes.iter().filter_map(|heard| heard.missing).collect();
            known.sort_unstable();
            known.get(nodes.len() / 2).copied()
        });
        Some(of_all?.max(of_voters?)).filter(|missing| *missing > 0)
    }
}

/// The two sets of nodes of which a majority must have room.
fn all_and_voters(heard: &BTreeMap<NodeId, Heard>) -> [Vec<Heard>; 2] {
    [heard.values().copied().collect(), heard.values().copied().filter(|heard| heard.votes).collect()]
}

/// Whether at least one node is full and no majority is known to have room. Pure.
fn is_scarce(nodes: usize, full: usize, silent: usize) -> bool {
    full > 0 && nodes.saturating_sub(full + silent) <= nodes / 2
}

impl ChunkStore {
    /// Whether object bodies are refused because too few nodes have room for the log and index entries that come with them.
    pub fn is_room_scarce(&self) -> bool {
        self.shared.rooms.is_scarce.load(Ordering::Relaxed)
    }

    /// The bytes of objects whose deletion would end a scarcity; `None` if there is none, or the amount is unknown.
    pub fn missing_bytes(&self) -> Option<u64> {
        let missing = self.shared.rooms.missing()?;
        let topology = self.shared.topology.load_full()?;
        // The nodes of an AZ share one copy of each object.
        let azs: BTreeSet<_> = topology.members().map(|member| &member.az).collect();
        Some(missing.saturating_mul(topology.members().len().div_ceil(azs.len().max(1)) as u64))
    }
}

/// The part of the nodes' reports that says whether a node's disk has more free space than its reserve.
impl ReportPart for ChunkStore {
    fn call(&self) -> (Method, &'static str) {
        (Method::GET, ROOM_PATH)
    }

    fn question(&self, _nodes: usize) -> Vec<u8> {
        HOW_MUCH.into()
    }

    fn answer(&self, question: &[u8]) -> Option<Vec<u8>> {
        let missing = self.local().missing_bytes();
        let mut answer = vec![(missing == 0).into()];
        // An older build takes any longer answer to mean that the disk has room.
        if question == HOW_MUCH {
            answer.extend(missing.to_be_bytes());
        }
        Some(answer)
    }

    fn heard(&self, answers: Vec<(NodeId, Option<Vec<u8>>)>, _asked: Instant) {
        let Some(topology) = self.shared.topology.load_full() else { return };
        let answers = answers.into_iter().chain([(self.shared.node, self.answer(&HOW_MUCH))]);
        let rooms: BTreeMap<_, _> = answers.map(|(node, answer)| (node, answer.as_deref().map(Room::decode))).collect();
        let of = |member: &Member| (member.node, rooms.get(&member.node).copied().flatten());
        self.shared.rooms.take(&topology.members().map(of).collect::<Vec<_>>(), |node| topology.votes(node));
    }

    fn heard_alone(&self, status: StatusCode, _body: &[u8]) -> Option<Vec<u8>> {
        // A build that does not know this call either has room.
        Some(vec![(status != StatusCode::INSUFFICIENT_STORAGE).into()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_go_on_while_most_nodes_have_room() {
        for (nodes, full, silent, expected) in [
            (3, 0, 0, false),
            (3, 1, 0, false),
            (3, 2, 0, true),
            (3, 1, 1, true),
            (3, 0, 2, false),
            (9, 4, 0, false),
            (9, 4, 1, true),
            (1, 1, 0, true),
            (0, 0, 0, false),
        ] {
            assert_eq!(is_scarce(nodes, full, silent), expected, "{full} and {silent} of {nodes}");
        }
    }

    #[test]
    fn learners_with_room_do_not_make_up_for_full_voters() {
        let rooms = DiskSpaceWatch::default();
        for (full, expected) in [(1..=2, true), (3..=6, false), (4..=8, true)] {
            let room = |is_full: bool| Some(Room { is_full, missing: Some(is_full.into()) });
            let answers: Vec<_> = (1..=9).map(|node| (NodeId(node), room(full.contains(&node)))).collect();
            rooms.take(&answers, |node| node.0 <= 3);
            assert_eq!((rooms.is_scarce.load(Ordering::Relaxed), rooms.missing().is_some()), (expected, expected));
        }
    }

    #[test]
    fn a_node_is_as_it_said_last_and_one_that_is_silent_for_long_counts_as_gone() {
        let rooms = DiskSpaceWatch::default();
        let round = |first, second| {
            let room = |has_room: Option<bool>| has_room.map(|has_room| Room::decode(&[has_room.into()]));
            rooms.take(&[(NodeId(1), room(first)), (NodeId(2), room(second)), (NodeId(3), room(Some(true)))], |_| true);
            rooms.is_scarce.load(Ordering::Relaxed)
        };
        assert!(!round(Some(false), Some(true)));
        for _ in 1..ROOM_LOOKS_SILENT {
            assert!(!round(None, None), "it may answer again");
        }
        assert!(round(None, None));
        assert!(!round(None, Some(true)));
    }

    #[test]
    fn the_missing_space_is_what_a_majority_needs_and_is_never_guessed() {
        let lacks = |bytes: u64| Some(Room::decode(&[&[0][..], &bytes.to_be_bytes()].concat()));
        let has_room = Some(Room::decode(&[1]));
        let older_build = Some(Room::decode(&[0]));
        let silent = None;
        let rooms = DiskSpaceWatch::default();
        for (answers, expected) in [
            ([lacks(9), lacks(1), lacks(5)], Some(5)),
            ([lacks(9), silent, silent], None),
            ([lacks(9), has_room, lacks(5)], Some(5)),
            ([lacks(9), has_room, silent], Some(9)),
            ([lacks(9), has_room, has_room], None),
            ([lacks(9), older_build, older_build], None),
        ] {
            rooms.take(&(1..).map(NodeId).zip(answers).collect::<Vec<_>>(), |_| true);
            assert_eq!(rooms.missing(), expected, "{answers:?}");
        }
    }
}
