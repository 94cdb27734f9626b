//! The faults of the cell simulation, and the profiles from which a run draws them at random.

use crate::{host::CrashKind, net::AckKind};
use bulkhead_cell_chunks::disk;
use bulkhead_service::env::Rng;

/// One of the cell's three AZs, counted from 1. The AZs of a second cell are numbered 4 to 6.
pub type AzNumber = usize;
pub const AZ_COUNT: usize = 3;
/// One of the routers, counted from 0.
pub type RouterIndex = usize;
const ROUTER_COUNT: usize = 2;

/// The direction that is blocked between a caller and a callee: router and node, or client and router.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockedDirection {
    Both,
    /// Only the direction from the caller to the callee is blocked, so requests are lost.
    There,
    /// Only the direction from the callee to the caller is blocked, so responses are lost.
    Back,
}

/// A fault that the simulation injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Crash(AzNumber, CrashKind),
    /// All nodes crash at the same time.
    CrashAll(CrashKind),
    /// The power fails right after an acknowledgement of this kind. The number of such acknowledgements to skip first
    /// is given by the last field.
    CutAt(AckKind, PowerCutTarget, u64),
    /// All nodes lose power in the middle of a disk operation of the chunk store, each within this many operations.
    CutInDisk(u64),
    /// Cuts an AZ off from the other nodes.
    Isolate(AzNumber),
    /// Cuts an AZ off from the other nodes and the routers.
    CutOff(AzNumber),
    /// Blocks messages from the first AZ to the second.
    OneWay(AzNumber, AzNumber),
    /// Messages from the first AZ to the second take up to this many milliseconds longer.
    SlowLink(AzNumber, AzNumber, u64),
    /// Loses this many messages per thousand. Each loss breaks its connection.
    Loss(u64),
    /// Each disk operation takes up to this many milliseconds.
    SlowDisk(AzNumber, u64),
    /// Like `SlowDisk`, on all nodes.
    SlowDisks(u64),
    /// Forces an election by isolating the leader. The node that then votes for another one loses power right after its
    /// vote. When it restarts, it reaches the old leader, but not the new one.
    Coup,
    /// From now on, the wall clocks of one AZ are off by this many milliseconds, and all other clocks are correct. Only
    /// one AZ is skewed at a time, because the cell would accept a wrong time on which two AZs agree.
    Clock(AzNumber, i64),
    /// The chunk store's disk fails once. Read errors are injected only in the AZ that has bit rot, because a copy in
    /// another AZ may be the last intact one.
    Disk(AzNumber, disk::DiskFault),
    /// The next sync of the Raft log fails.
    LogSync(AzNumber),
    /// Flips this many bits in the chunk store. This always happens in the same AZ, because a cell cannot survive bit
    /// rot in two.
    Rot(u64),
    /// A node loses its data and is replaced. Runs with bit rot do not use this fault.
    Wipe(AzNumber),
    /// A healthy node is replaced.
    Replace(AzNumber),
    /// The leader transfers leadership to a node in this AZ.
    HandOver(AzNumber),
    /// A router's process or machine stops.
    RouterDown(RouterIndex, CrashKind),
    /// Blocks messages between a router and an AZ.
    RouterCut(RouterIndex, AzNumber, BlockedDirection),
    /// Blocks messages between a router and the clients.
    RouterAway(RouterIndex, BlockedDirection),
    /// Messages between a router and an AZ take up to this many milliseconds longer.
    RouterSlow(RouterIndex, AzNumber, u64),
}

/// The nodes that lose power when an acknowledgement is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PowerCutTarget {
    /// The node that sent the acknowledgement.
    Him,
    /// The sender and the receiver of the acknowledgement.
    Both,
    All,
}

impl Fault {
    pub fn is_network_fault(self) -> bool {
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

/// The mix of faults in a run. Some runs have only one kind, and others have all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultProfile {
    Calm,
    Crashes,
    Network,
    /// Disk errors, slow disks and bit rot.
    Disks,
    /// Power cuts at the worst moments, on disks that are slower than the network.
    Cuts,
    /// Changes of the leader, and power cuts right after votes.
    Votes,
    /// Nodes are wiped and replaced, and leadership is handed over.
    Members,
    /// Routers stop, and their messages to and from nodes and clients are lost, delayed or blocked in one direction.
    Routers,
    All,
    /// Like `All`, but four times as long and with more writes, so the log is purged and nodes that were down catch up
    /// from a checkpoint.
    Long,
    /// Two cells with crashes, power cuts and faults of the network, between which the account moves.
    Moves,
}

/// The first seed of [`FaultProfile::Moves`].
pub const FIRST_SEED_WITH_MOVES: u64 = 1_000_000;

/// The profiles that are assigned to seeds round-robin, so that 16 consecutive seeds cover all of them.
pub const PROFILE_CYCLE: [FaultProfile; 16] = [
    FaultProfile::All,
    FaultProfile::Cuts,
    FaultProfile::Members,
    FaultProfile::Disks,
    FaultProfile::Votes,
    FaultProfile::Network,
    FaultProfile::Long,
    FaultProfile::Crashes,
    FaultProfile::Routers,
    FaultProfile::Cuts,
    FaultProfile::Members,
    FaultProfile::Disks,
    FaultProfile::Votes,
    FaultProfile::All,
    FaultProfile::Cuts,
    FaultProfile::Calm,
];

impl FaultProfile {
    pub fn for_seed(seed: u64) -> Self {
        if seed >= FIRST_SEED_WITH_MOVES {
            return Self::Moves;
        }
        PROFILE_CYCLE[usize::try_from(seed % PROFILE_CYCLE.len() as u64).expect("the index fits in usize")]
    }

    /// The number of AZs in all cells together.
    pub fn total_azs(self) -> usize {
        if self == Self::Moves { 2 * AZ_COUNT } else { AZ_COUNT }
    }

    /// How long the clients send requests.
    pub fn load_duration_ms(self) -> u64 {
        if self == Self::Long { 80_000 } else { 20_000 }
    }

    /// The longest pause of a client between two operations.
    pub fn think_time_ms(self) -> u64 {
        match self {
            Self::Long | Self::Members => 120,
            Self::Cuts | Self::Votes => 80,
            Self::Calm | Self::Crashes | Self::Network | Self::Disks | Self::All => 250,
            Self::Routers | Self::Moves => 120,
        }
    }

    /// Returns the number of Raft log bytes between two checkpoints.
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

    /// Draws the next fault. Returns the delay until it starts and its duration, both in milliseconds, and the fault.
    /// Returns `None` for the profile without faults.
    pub fn next_fault(self, rng: &Rng) -> Option<(u64, u64, Fault)> {
        let pick = |faults: &[fn(&Rng) -> Fault]| faults[random_index(rng, faults.len())](rng);
        let (fault, max_delay_ms, max_duration_ms) = match self {
            Self::Calm => return None,
            Self::Crashes => (pick(&[crash, crash, crash, router_down]), 3_000, 6_000),
            Self::Network => (pick(&[network_fault, network_fault, router_link_fault]), 3_000, 6_000),
            Self::Disks => {
                (pick(&[disk_fault, disk_fault, disk_fault, bit_rot, bit_rot, crash, network_fault]), 2_000, 5_000)
            }
            Self::Cuts => {
                (pick(&[power_cut, power_cut, power_cut, slow_disks, slow_disks, crash, network_fault]), 1_500, 4_000)
            }
            Self::Votes => (
                pick(&[
                    |_| Fault::Coup,
                    |_| Fault::Coup,
                    |_| Fault::Coup,
                    power_cut_after_vote,
                    slow_disks,
                    leadership_transfer,
                ]),
                1_500,
                5_000,
            ),
            Self::Routers => (
                pick(&[
                    router_down,
                    router_link_fault,
                    router_link_fault,
                    router_link_fault,
                    crash,
                    network_fault,
                    leadership_transfer,
                ]),
                1_500,
                5_000,
            ),
            Self::Members => {
                (pick(&[membership_change, membership_change, crash, network_fault, power_cut]), 3_000, 5_000)
            }
            Self::All => (
                pick(&[
                    crash,
                    crash,
                    network_fault,
                    router_link_fault,
                    disk_fault,
                    power_cut,
                    clock_skew,
                    bit_rot,
                    leadership_transfer,
                    slow_disks,
                    router_fault,
                ]),
                3_000,
                6_000,
            ),
            Self::Moves => (
                in_random_cell(pick(&[crash, crash, network_fault, network_fault, power_cut, router_fault]), rng),
                4_000,
                3_000,
            ),
            Self::Long => (
                pick(&[
                    crash,
                    crash,
                    network_fault,
                    disk_fault,
                    power_cut,
                    clock_skew,
                    bit_rot,
                    leadership_transfer,
                    router_fault,
                ]),
                4_000,
                20_000,
            ),
        };

        Some((1 + rng.below(max_delay_ms), 1 + rng.below(max_duration_ms), fault))
    }
}

/// Moves a fault to the second cell with a probability of one half.
fn in_random_cell(fault: Fault, rng: &Rng) -> Fault {
    let az_offset = random_index(rng, 2) * AZ_COUNT;
    match fault {
        Fault::Crash(az, crash_kind) => Fault::Crash(az + az_offset, crash_kind),
        Fault::Isolate(az) => Fault::Isolate(az + az_offset),
        Fault::CutOff(az) => Fault::CutOff(az + az_offset),
        Fault::OneWay(from, to) => Fault::OneWay(from + az_offset, to + az_offset),
        Fault::SlowLink(from, to, max_delay_ms) => Fault::SlowLink(from + az_offset, to + az_offset, max_delay_ms),
        Fault::RouterCut(router, az, direction) => Fault::RouterCut(router, az + az_offset, direction),
        Fault::RouterSlow(router, az, max_delay_ms) => Fault::RouterSlow(router, az + az_offset, max_delay_ms),
        other => other,
    }
}

fn random_index(rng: &Rng, len: usize) -> usize {
    usize::try_from(rng.below(len as u64)).expect("the index fits in usize")
}

fn random_az(rng: &Rng) -> AzNumber {
    1 + random_index(rng, AZ_COUNT)
}

fn random_az_pair(rng: &Rng) -> (AzNumber, AzNumber) {
    let from = random_az(rng);
    let to = 1 + random_index(rng, AZ_COUNT - 1);
    (from, if to >= from { to + 1 } else { to })
}

fn random_crash_kind(rng: &Rng) -> CrashKind {
    if rng.below(3) == 0 { CrashKind::Kill } else { CrashKind::Power }
}

fn crash(rng: &Rng) -> Fault {
    let crash_kind = random_crash_kind(rng);
    if rng.below(6) == 0 { Fault::CrashAll(crash_kind) } else { Fault::Crash(random_az(rng), crash_kind) }
}

fn router_fault(rng: &Rng) -> Fault {
    if rng.below(3) == 0 { router_down(rng) } else { router_link_fault(rng) }
}

fn router_down(rng: &Rng) -> Fault {
    Fault::RouterDown(random_index(rng, ROUTER_COUNT), random_crash_kind(rng))
}

fn router_link_fault(rng: &Rng) -> Fault {
    let router = random_index(rng, ROUTER_COUNT);
    let az = random_az(rng);
    let direction = [BlockedDirection::Both, BlockedDirection::There, BlockedDirection::Back, BlockedDirection::Back]
        [random_index(rng, 4)];
    match rng.below(6) {
        0 => Fault::RouterAway(router, direction),
        1 => Fault::RouterSlow(router, az, 20 + rng.below(2_000)),
        2 => Fault::Loss(10 + rng.below(200)),
        _ => Fault::RouterCut(router, az, direction),
    }
}

fn network_fault(rng: &Rng) -> Fault {
    let (from, to) = random_az_pair(rng);
    match rng.below(6) {
        0 => Fault::Isolate(from),
        1 => Fault::CutOff(from),
        2 | 3 => Fault::OneWay(from, to),
        4 => Fault::SlowLink(from, to, 20 + rng.below(800)),
        _ => Fault::Loss(10 + rng.below(200)),
    }
}

fn disk_fault(rng: &Rng) -> Fault {
    let az = random_az(rng);
    match rng.below(8) {
        0 => Fault::Disk(az, disk::DiskFault::Write(rng.below(8))),
        1 => Fault::Disk(az, disk::DiskFault::Sync(rng.below(8))),
        2 => Fault::Disk(az, disk::DiskFault::Directory(rng.below(3))),
        3 => Fault::Disk(az, disk::DiskFault::Read(rng.below(8))),
        4 => Fault::Disk(az, disk::DiskFault::WriteNoSpace(rng.below(8))),
        5 => Fault::LogSync(az),
        _ => Fault::SlowDisk(az, 10 + rng.below(900)),
    }
}

fn bit_rot(rng: &Rng) -> Fault {
    Fault::Rot(1 + rng.below(200))
}

/// Makes all disks slower than the network, by a little or by a lot.
fn slow_disks(rng: &Rng) -> Fault {
    Fault::SlowDisks(10 + rng.below(10 + rng.below(400)))
}

fn power_cut(rng: &Rng) -> Fault {
    let ack_kind = match rng.below(6) {
        0 => return Fault::CutInDisk(1 + rng.below(8)),
        1 => AckKind::Append,
        2 | 3 => AckKind::Chunk,
        _ => AckKind::Outcome,
    };

    let target = match rng.below(4) {
        0 => PowerCutTarget::Him,
        1 => PowerCutTarget::Both,
        _ => PowerCutTarget::All,
    };

    Fault::CutAt(ack_kind, target, rng.below(6))
}

fn power_cut_after_vote(rng: &Rng) -> Fault {
    Fault::CutAt(AckKind::Vote, PowerCutTarget::Him, rng.below(2))
}

fn leadership_transfer(rng: &Rng) -> Fault {
    Fault::HandOver(random_az(rng))
}

fn membership_change(rng: &Rng) -> Fault {
    match rng.below(4) {
        0 => Fault::HandOver(random_az(rng)),
        1 => Fault::Wipe(random_az(rng)),
        _ => Fault::Replace(random_az(rng)),
    }
}

/// Skews a clock by up to an hour, in either direction.
fn clock_skew(rng: &Rng) -> Fault {
    const HOUR_MS: i64 = 3_600_000;
    Fault::Clock(random_az(rng), HOUR_MS - i64::try_from(rng.below(2 * 3_600_000)).expect("two hours"))
}
