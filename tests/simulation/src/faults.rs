//! The faults of a run, drawn at random from its seed.

use crate::{host::Down, net::Moment};
use bulkhead_cell_chunks::disk;
use bulkhead_service::env::Rng;

/// One of the cell's three AZs, counted from 1, with one node or three. Those of a second cell follow.
pub type Slot = usize;
pub const SLOTS: usize = 3;
/// One of the routers, counted from 0.
pub type RouterAt = usize;
const ROUTERS: usize = 2;

/// The direction that is blocked between a caller and a callee: router and node, or client and router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gap {
    Both,
    /// Requests are blocked.
    There,
    /// Answers are blocked.
    Back,
}

/// A fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Crash(Slot, Down),
    /// All nodes at once.
    CrashAll(Down),
    /// The power fails at the moment when such an answer is given, after some that are let pass.
    CutAt(Moment, Whom, u64),
    /// All nodes lose power in the middle of a disk operation of the chunk store, each within this many operations.
    CutInDisk(u64),
    /// Cuts a node off from the other nodes.
    Isolate(Slot),
    /// Cuts a node off from the other nodes and the routers.
    CutOff(Slot),
    /// Blocks messages from the first to the second.
    OneWay(Slot, Slot),
    /// Messages from the first to the second take up to this many milliseconds longer.
    SlowLink(Slot, Slot, u64),
    /// This many of a thousand messages are lost and break their connection.
    Loss(u64),
    /// Each disk operation takes up to this many milliseconds.
    SlowDisk(Slot, u64),
    /// The same on all nodes.
    SlowDisks(u64),
    /// Isolates the leader. The node that then votes for another one loses power right
    /// after its vote. When it is back, it reaches the old leader, but not the new one.
    Coup,
    /// The wall clock is off by this many milliseconds from now on, and all others are set
    /// right: if two of three were off, the cell would take the wrong time for the right one.
    Clock(Slot, i64),
    /// The chunk store's disk fails once. Reads fail only in the slot with bit rot, because the copy elsewhere may be the last whole one.
    Disk(Slot, disk::Fault),
    /// The next sync of the Raft log fails.
    LogSync(Slot),
    /// Flips this many bits of the chunk store, always in the same slot: a cell does not survive bit rot in two.
    Rot(u64),
    /// A node loses its data and is replaced. Not in runs with bit rot.
    Wipe(Slot),
    /// A healthy node is replaced.
    Replace(Slot),
    /// The leader hands over to the node in this slot.
    HandOver(Slot),
    /// A router's process or machine stops.
    RouterDown(RouterAt, Down),
    /// Blocks messages between a router and a slot.
    RouterCut(RouterAt, Slot, Gap),
    /// Blocks messages between a router and the clients.
    RouterAway(RouterAt, Gap),
    /// Messages between a router and a slot take up to this many milliseconds longer.
    RouterSlow(RouterAt, Slot, u64),
}

/// Which nodes lose power when an answer is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Whom {
    /// The one that gave it.
    Him,
    /// The one that gave it and the one that got it.
    Both,
    All,
}

impl Fault {
    pub fn is_of_network(self) -> bool {
        match self {
            Self::Isolate(_)
            | Self::CutOff(_)
            | Self::OneWay(..)
            | Self::SlowLink(..)
            | Self::Loss(_)
            | Self::Coup
            | Self::RouterCut(..)
            | Self::RouterAway(..)
            | Self::RouterSlow(..) => true,
            Self::Crash(..)
            | Self::CrashAll(_)
            | Self::CutAt(..)
            | Self::CutInDisk(_)
            | Self::SlowDisk(..)
            | Self::SlowDisks(_)
            | Self::Clock(..)
            | Self::Disk(..)
            | Self::LogSync(_)
            | Self::Rot(_)
            | Self::Wipe(_)
            | Self::Replace(_)
            | Self::HandOver(_)
            | Self::RouterDown(..) => false,
        }
    }
}

/// The kind of faults in a run: some runs have only one kind, others have all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Weather {
    Calm,
    Crashes,
    Network,
    /// Disks that fail, are slow and rot.
    Disks,
    /// Power cuts at the worst moments, on disks that are slower than the network.
    Cuts,
    /// Changes of the leader, and power cuts right after votes.
    Votes,
    /// Nodes are wiped and replaced, and leadership is handed over.
    Members,
    /// Routers stop, and their messages to and from nodes and clients are lost, late or blocked in one direction.
    Routers,
    All,
    /// As `All`, four times as long and with more writes: the log is purged, and nodes that were away catch up by checkpoint.
    Long,
    /// Two cells with crashes, power cuts and faults of the network, between which the account moves.
    Moves,
}

/// The first seed of [`Weather::Moves`].
pub const FIRST_WITH_MOVES: u64 = 1_000_000;

/// Assigned to seeds in turn, so that 16 seeds in a row cover all kinds.
pub const YEAR: [Weather; 16] = [
    Weather::All,
    Weather::Cuts,
    Weather::Members,
    Weather::Disks,
    Weather::Votes,
    Weather::Network,
    Weather::Long,
    Weather::Crashes,
    Weather::Routers,
    Weather::Cuts,
    Weather::Members,
    Weather::Disks,
    Weather::Votes,
    Weather::All,
    Weather::Cuts,
    Weather::Calm,
];

impl Weather {
    pub fn of(seed: u64) -> Self {
        if seed >= FIRST_WITH_MOVES {
            return Self::Moves;
        }
        YEAR[usize::try_from(seed % YEAR.len() as u64).expect("few")]
    }

    /// Slots of all cells together.
    pub fn slots(self) -> usize {
        if self == Self::Moves { 2 * SLOTS } else { SLOTS }
    }

    /// How long clients work, milliseconds.
    pub fn load_ms(self) -> u64 {
        if self == Self::Long { 80_000 } else { 20_000 }
    }

    /// The longest pause of a client between two operations, milliseconds.
    pub fn think_ms(self) -> u64 {
        match self {
            Self::Long | Self::Members => 120,
            Self::Cuts | Self::Votes => 80,
            Self::Calm | Self::Crashes | Self::Network | Self::Disks | Self::All => 250,
            Self::Routers | Self::Moves => 120,
        }
    }

    /// Bytes of the log between two checkpoints.
    pub fn checkpoint_log_bytes(self) -> u64 {
        match self {
            Self::Long | Self::Members => 16 << 10,
            Self::Calm
            | Self::Crashes
            | Self::Network
            | Self::Disks
            | Self::Cuts
            | Self::Votes
            | Self::Routers
            | Self::Moves
            | Self::All => 64 << 10,
        }
    }

    /// The next fault, how long until it comes and how long it lasts, milliseconds. `None` in calm weather.
    pub fn next(self, rng: &Rng) -> Option<(u64, u64, Fault)> {
        let any = |faults: &[fn(&Rng) -> Fault]| faults[at(rng, faults.len())](rng);
        let (fault, calm, lasts) = match self {
            Self::Calm => return None,
            Self::Crashes => (any(&[crash, crash, crash, router_down]), 3_000, 6_000),
            Self::Network => (any(&[network, network, router_link]), 3_000, 6_000),
            Self::Disks => (any(&[disks, disks, disks, rot, rot, crash, network]), 2_000, 5_000),
            Self::Cuts => (any(&[cut, cut, cut, slow, slow, crash, network]), 1_500, 4_000),
            Self::Votes => {
                (any(&[|_| Fault::Coup, |_| Fault::Coup, |_| Fault::Coup, vote_cut, slow, hand_over]), 1_500, 5_000)
            }
            Self::Routers => {
                (any(&[router_down, router_link, router_link, router_link, crash, network, hand_over]), 1_500, 5_000)
            }
            Self::Members => (any(&[member, member, crash, network, cut]), 3_000, 5_000),
            Self::All => (
                any(&[crash, crash, network, router_link, disks, cut, clock, rot, hand_over, slow, router]),
                3_000,
                6_000,
            ),
            Self::Moves => (in_any_cell(any(&[crash, crash, network, network, cut, router]), rng), 4_000, 3_000),
            Self::Long => (any(&[crash, crash, network, disks, cut, clock, rot, hand_over, router]), 4_000, 20_000),
        };
        Some((1 + rng.below(calm), 1 + rng.below(lasts), fault))
    }
}

/// The same fault, in the first cell or in the second.
fn in_any_cell(fault: Fault, rng: &Rng) -> Fault {
    let by = at(rng, 2) * SLOTS;
    match fault {
        Fault::Crash(slot, how) => Fault::Crash(slot + by, how),
        Fault::Isolate(slot) => Fault::Isolate(slot + by),
        Fault::CutOff(slot) => Fault::CutOff(slot + by),
        Fault::OneWay(from, to) => Fault::OneWay(from + by, to + by),
        Fault::SlowLink(from, to, most) => Fault::SlowLink(from + by, to + by, most),
        Fault::RouterCut(router, slot, gap) => Fault::RouterCut(router, slot + by, gap),
        Fault::RouterSlow(router, slot, most) => Fault::RouterSlow(router, slot + by, most),
        other => other,
    }
}

fn at(rng: &Rng, of: usize) -> usize {
    usize::try_from(rng.below(of as u64)).expect("few")
}

fn slot(rng: &Rng) -> Slot {
    1 + at(rng, SLOTS)
}

fn two(rng: &Rng) -> (Slot, Slot) {
    let from = slot(rng);
    let to = 1 + at(rng, SLOTS - 1);
    (from, if to >= from { to + 1 } else { to })
}

fn down(rng: &Rng) -> Down {
    if rng.below(3) == 0 { Down::Kill } else { Down::Power }
}

fn crash(rng: &Rng) -> Fault {
    let how = down(rng);
    if rng.below(6) == 0 { Fault::CrashAll(how) } else { Fault::Crash(slot(rng), how) }
}

fn router(rng: &Rng) -> Fault {
    if rng.below(3) == 0 { router_down(rng) } else { router_link(rng) }
}

fn router_down(rng: &Rng) -> Fault {
    Fault::RouterDown(at(rng, ROUTERS), down(rng))
}

fn router_link(rng: &Rng) -> Fault {
    let router = at(rng, ROUTERS);
    let slot = slot(rng);
    let gap = [Gap::Both, Gap::There, Gap::Back, Gap::Back][at(rng, 4)];
    match rng.below(6) {
        0 => Fault::RouterAway(router, gap),
        1 => Fault::RouterSlow(router, slot, 20 + rng.below(2_000)),
        2 => Fault::Loss(10 + rng.below(200)),
        _ => Fault::RouterCut(router, slot, gap),
    }
}

fn network(rng: &Rng) -> Fault {
    let (from, to) = two(rng);
    match rng.below(6) {
        0 => Fault::Isolate(from),
        1 => Fault::CutOff(from),
        2 | 3 => Fault::OneWay(from, to),
        4 => Fault::SlowLink(from, to, 20 + rng.below(800)),
        _ => Fault::Loss(10 + rng.below(200)),
    }
}

fn disks(rng: &Rng) -> Fault {
    let slot = slot(rng);
    match rng.below(8) {
        0 => Fault::Disk(slot, disk::Fault::Write(rng.below(8))),
        1 => Fault::Disk(slot, disk::Fault::Sync(rng.below(8))),
        2 => Fault::Disk(slot, disk::Fault::Directory(rng.below(3))),
        3 => Fault::Disk(slot, disk::Fault::Read(rng.below(8))),
        4 => Fault::Disk(slot, disk::Fault::WriteNoSpace(rng.below(8))),
        5 => Fault::LogSync(slot),
        _ => Fault::SlowDisk(slot, 10 + rng.below(900)),
    }
}

fn rot(rng: &Rng) -> Fault {
    Fault::Rot(1 + rng.below(200))
}

/// Disks that are a little to much slower than the network.
fn slow(rng: &Rng) -> Fault {
    Fault::SlowDisks(10 + rng.below(10 + rng.below(400)))
}

fn cut(rng: &Rng) -> Fault {
    let moment = match rng.below(6) {
        0 => return Fault::CutInDisk(1 + rng.below(8)),
        1 => Moment::Append,
        2 | 3 => Moment::Chunk,
        _ => Moment::Outcome,
    };
    let whom = match rng.below(4) {
        0 => Whom::Him,
        1 => Whom::Both,
        _ => Whom::All,
    };
    Fault::CutAt(moment, whom, rng.below(6))
}

fn vote_cut(rng: &Rng) -> Fault {
    Fault::CutAt(Moment::Vote, Whom::Him, rng.below(2))
}

fn hand_over(rng: &Rng) -> Fault {
    Fault::HandOver(slot(rng))
}

fn member(rng: &Rng) -> Fault {
    match rng.below(4) {
        0 => Fault::HandOver(slot(rng)),
        1 => Fault::Wipe(slot(rng)),
        _ => Fault::Replace(slot(rng)),
    }
}

/// Sets a clock wrong by up to an hour, in either direction.
fn clock(rng: &Rng) -> Fault {
    const HOUR_MS: i64 = 3_600_000;
    Fault::Clock(slot(rng), HOUR_MS - i64::try_from(rng.below(2 * 3_600_000)).expect("two hours"))
}
