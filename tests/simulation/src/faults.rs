//! The faults of the cell simulation, and the profiles from which a run draws them at random.

use crate::{
    clocks::{PauseKind, SLOWDOWN_PERMILLE_MAX},
    host::CrashKind,
    net::AckKind,
};
use bulkhead_cell_chunks::disk;
use bulkhead_service::env::Rng;
use std::ops::Range;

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
    Requests,
    /// Only the direction from the callee to the caller is blocked, so responses are lost.
    Responses,
}

/// A fault that the simulation injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Crash(AzNumber, CrashKind),
    /// All nodes crash at the same time.
    CrashAll(CrashKind),
    /// The power fails right after an acknowledgement of this kind is sent. The last field is the number of such
    /// acknowledgements to skip first.
    PowerCutAfterAck(AckKind, PowerCutTarget, u64),
    /// Every node loses power in the middle of a disk operation of its chunk store. The operation is chosen at random
    /// from the node's next N operations, where N is the value in this variant.
    PowerCutDuringIo(u64),
    /// Cuts an AZ off from the other nodes.
    IsolateFromNodes(AzNumber),
    /// Cuts an AZ off from the other nodes and the routers.
    IsolateFromAll(AzNumber),
    /// Blocks messages from the first AZ to the second.
    OneWayPartition(AzNumber, AzNumber),
    /// Messages from the first AZ to the second take up to this many milliseconds longer.
    SlowLink(AzNumber, AzNumber, u64),
    /// Loses this many messages per thousand. Each loss breaks its connection.
    MessageLoss(u64),
    /// Each disk operation takes up to this many milliseconds.
    SlowDisk(AzNumber, u64),
    /// Like `SlowDisk`, on all nodes.
    SlowDisks(u64),
    /// Forces an election by isolating the leader. The first node that then votes for a new leader loses power right
    /// after its vote. When it restarts, it can reach the old leader, but not the new one.
    ForcedElection,
    /// From now on, the wall clocks of one AZ are off by this many milliseconds, and all other clocks are correct. Only
    /// one AZ is skewed at a time, because the cell would accept a wrong time on which two AZs agree.
    ClockSkew(AzNumber, i64),
    /// From now on, both clocks of the nodes in an AZ lose this many milliseconds per second, until the node restarts.
    SlowClocks(AzNumber, u64),
    /// The nodes in an AZ do nothing while time passes.
    Pause(AzNumber, PauseKind),
    /// The chunk store's disk fails once. Read errors are injected only in the AZ that is allowed to lose data, because
    /// a copy in another AZ may be the last intact one.
    DiskError(AzNumber, disk::DiskFault),
    /// The next sync of the Raft log fails.
    LogSyncFailure(AzNumber),
    /// Flips this many bits in the chunk store. This always happens in the same AZ, because a cell cannot survive bit
    /// rot in two AZs.
    BitRot(u64),
    /// A node loses its data and is replaced. Runs with bit rot do not use this fault.
    Wipe(AzNumber),
    /// A healthy node is replaced.
    Replace(AzNumber),
    /// The leader transfers leadership to a node in this AZ.
    TransferLeadership(AzNumber),
    /// A router's process or machine stops.
    RouterDown(RouterIndex, CrashKind),
    /// Blocks messages between a router and an AZ.
    RouterNodePartition(RouterIndex, AzNumber, BlockedDirection),
    /// Blocks messages between a router and the clients.
    RouterClientPartition(RouterIndex, BlockedDirection),
    /// Messages between a router and an AZ take up to this many milliseconds longer.
    RouterSlowLink(RouterIndex, AzNumber, u64),
}

/// The nodes that lose power when an acknowledgement is sent. The variant names appear in the simulation's trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PowerCutTarget {
    /// Only the node that sent the acknowledgement.
    Sender,
    /// The sender and the receiver of the acknowledgement.
    Both,
    All,
}

impl Fault {
    pub fn is_network_fault(self) -> bool {
        match self {
            Self::IsolateFromNodes(_)
            | Self::IsolateFromAll(_)
            | Self::OneWayPartition(..)
            | Self::SlowLink(..)
            | Self::MessageLoss(_)
            | Self::ForcedElection
            | Self::Pause(_, PauseKind::Machine)
            | Self::RouterNodePartition(..)
            | Self::RouterClientPartition(..)
            | Self::RouterSlowLink(..) => true,
            Self::Crash(..)
            | Self::CrashAll(_)
            | Self::PowerCutAfterAck(..)
            | Self::PowerCutDuringIo(_)
            | Self::SlowDisk(..)
            | Self::SlowDisks(_)
            | Self::ClockSkew(..)
            | Self::SlowClocks(..)
            | Self::Pause(_, PauseKind::Process)
            | Self::DiskError(..)
            | Self::LogSyncFailure(_)
            | Self::BitRot(_)
            | Self::Wipe(_)
            | Self::Replace(_)
            | Self::TransferLeadership(_)
            | Self::RouterDown(..) => false,
        }
    }
}

/// The mix of faults in a run. Some profiles have only one kind of fault, and others have all kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultProfile {
    NoFaults,
    Crashes,
    Network,
    /// Disk errors, slow disks and bit rot.
    Disks,
    /// Power cuts right after acknowledgements or during disk operations, on disks that are slower than the network.
    PowerCuts,
    /// Changes of the leader, and power cuts right after votes.
    Elections,
    /// Nodes are wiped and replaced, and leadership is handed over.
    MembershipChanges,
    /// Routers stop, and their messages to and from nodes and clients are lost, delayed or blocked in one direction.
    Routers,
    All,
    /// Like `All`, but four times as long and with more writes, so the Raft log is truncated and nodes that were down
    /// catch up from a checkpoint.
    Long,
    /// The account moves between two cells, which suffer crashes, power cuts and network faults.
    Moves,
    /// The only node of a standalone cell crashes and loses power.
    Standalone,
    /// All nodes read under leases while clocks run slowly, nodes are paused or cut off, and the leader changes.
    Leases,
}

/// The seeds that use [`FaultProfile::Leases`].
pub const LEASE_SEEDS: Range<u64> = 300_000..400_000;
/// The seeds that use [`FaultProfile::Standalone`].
pub const STANDALONE_SEEDS: Range<u64> = 400_000..500_000;
/// The first of the seeds that use [`FaultProfile::Moves`].
pub const FIRST_SEED_WITH_MOVES: u64 = 1_000_000;

/// The profiles that are assigned to seeds round-robin, so that 16 consecutive seeds cover all of them.
pub const PROFILE_CYCLE: [FaultProfile; 16] = [
    FaultProfile::All,
    FaultProfile::PowerCuts,
    FaultProfile::MembershipChanges,
    FaultProfile::Disks,
    FaultProfile::Elections,
    FaultProfile::Network,
    FaultProfile::Long,
    FaultProfile::Crashes,
    FaultProfile::Routers,
    FaultProfile::PowerCuts,
    FaultProfile::MembershipChanges,
    FaultProfile::Disks,
    FaultProfile::Elections,
    FaultProfile::All,
    FaultProfile::PowerCuts,
    FaultProfile::NoFaults,
];

impl FaultProfile {
    pub fn for_seed(seed: u64) -> Self {
        if seed >= FIRST_SEED_WITH_MOVES {
            return Self::Moves;
        }
        if STANDALONE_SEEDS.contains(&seed) {
            return Self::Standalone;
        }
        if LEASE_SEEDS.contains(&seed) {
            return Self::Leases;
        }
        PROFILE_CYCLE[usize::try_from(seed % PROFILE_CYCLE.len() as u64).expect("the index fits in usize")]
    }

    /// The number of AZs in all cells together.
    pub fn total_azs(self) -> usize {
        if self == Self::Standalone {
            return 1;
        }
        if self == Self::Moves { 2 * AZ_COUNT } else { AZ_COUNT }
    }

    /// How long the clients send requests.
    pub fn load_duration_ms(self) -> u64 {
        if self == Self::Long { 80_000 } else { 20_000 }
    }

    /// The longest pause of a client between two operations.
    pub fn think_time_max_ms(self) -> u64 {
        match self {
            Self::Long | Self::MembershipChanges => 120,
            Self::PowerCuts | Self::Elections | Self::Standalone => 80,
            Self::NoFaults | Self::Crashes | Self::Network | Self::Disks | Self::All => 250,
            Self::Routers | Self::Moves => 120,
            Self::Leases => 400,
        }
    }

    /// Returns the number of Raft log bytes between two checkpoints.
    pub fn checkpoint_log_bytes(self) -> u64 {
        match self {
            Self::Long | Self::MembershipChanges | Self::Standalone => 16 << 10,
            Self::NoFaults
            | Self::Crashes
            | Self::Network
            | Self::Disks
            | Self::PowerCuts
            | Self::Elections
            | Self::Routers
            | Self::Moves
            | Self::Leases
            | Self::All => 64 << 10,
        }
    }

    /// Draws the next fault. Returns the delay until it starts and its duration, both in milliseconds, and the fault.
    /// Returns `None` for the profile without faults.
    pub fn next_fault(self, rng: &Rng) -> Option<(u64, u64, Fault)> {
        let pick = |faults: &[fn(&Rng) -> Fault]| faults[random_index(rng, faults.len())](rng);
        let (fault, max_delay_ms, max_duration_ms) = match self {
            Self::NoFaults => return None,
            Self::Standalone => (standalone_fault(rng), 2_500, 1_000),
            // Most of these faults outlast a lease, and some also an election timeout.
            Self::Leases => (lease_fault(rng), 1_000, if rng.below(6) == 0 { 4_000 } else { 600 }),
            Self::Crashes => (pick(&[random_crash, random_crash, random_crash, random_router_crash]), 3_000, 6_000),
            Self::Network => (pick(&[network_fault, network_fault, router_link_fault]), 3_000, 6_000),
            Self::Disks => (
                pick(&[disk_fault, disk_fault, disk_fault, bit_rot, bit_rot, random_crash, network_fault]),
                2_000,
                5_000,
            ),
            Self::PowerCuts => (
                pick(&[
                    random_power_cut,
                    random_power_cut,
                    random_power_cut,
                    slow_disks,
                    slow_disks,
                    random_crash,
                    network_fault,
                ]),
                1_500,
                4_000,
            ),
            Self::Elections => (
                pick(&[
                    |_| Fault::ForcedElection,
                    |_| Fault::ForcedElection,
                    |_| Fault::ForcedElection,
                    power_cut_after_vote,
                    slow_disks,
                    leadership_transfer,
                ]),
                1_500,
                5_000,
            ),
            Self::Routers => (
                pick(&[
                    random_router_crash,
                    router_link_fault,
                    router_link_fault,
                    router_link_fault,
                    random_crash,
                    network_fault,
                    leadership_transfer,
                ]),
                1_500,
                5_000,
            ),
            Self::MembershipChanges => (
                pick(&[membership_change, membership_change, random_crash, network_fault, random_power_cut]),
                3_000,
                5_000,
            ),
            Self::All => (
                pick(&[
                    random_crash,
                    random_crash,
                    network_fault,
                    router_link_fault,
                    disk_fault,
                    random_power_cut,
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
                in_random_cell(
                    pick(&[random_crash, random_crash, network_fault, network_fault, random_power_cut, router_fault]),
                    rng,
                ),
                4_000,
                3_000,
            ),
            Self::Long => (
                pick(&[
                    random_crash,
                    random_crash,
                    network_fault,
                    disk_fault,
                    random_power_cut,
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

/// Applies the fault to the second cell instead of the first, with a probability of one half.
fn in_random_cell(fault: Fault, rng: &Rng) -> Fault {
    let az_offset = random_index(rng, 2) * AZ_COUNT;
    match fault {
        Fault::Crash(az, crash_kind) => Fault::Crash(az + az_offset, crash_kind),
        Fault::IsolateFromNodes(az) => Fault::IsolateFromNodes(az + az_offset),
        Fault::IsolateFromAll(az) => Fault::IsolateFromAll(az + az_offset),
        Fault::OneWayPartition(from, to) => Fault::OneWayPartition(from + az_offset, to + az_offset),
        Fault::SlowLink(from, to, max_delay_ms) => Fault::SlowLink(from + az_offset, to + az_offset, max_delay_ms),
        Fault::RouterNodePartition(router, az, direction) => {
            Fault::RouterNodePartition(router, az + az_offset, direction)
        }
        Fault::RouterSlowLink(router, az, max_delay_ms) => Fault::RouterSlowLink(router, az + az_offset, max_delay_ms),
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

fn random_crash(rng: &Rng) -> Fault {
    let crash_kind = random_crash_kind(rng);
    if rng.below(6) == 0 { Fault::CrashAll(crash_kind) } else { Fault::Crash(random_az(rng), crash_kind) }
}

fn router_fault(rng: &Rng) -> Fault {
    if rng.below(3) == 0 { random_router_crash(rng) } else { router_link_fault(rng) }
}

fn random_router_crash(rng: &Rng) -> Fault {
    Fault::RouterDown(random_index(rng, ROUTER_COUNT), random_crash_kind(rng))
}

fn router_link_fault(rng: &Rng) -> Fault {
    let router = random_index(rng, ROUTER_COUNT);
    let az = random_az(rng);
    let direction =
        [BlockedDirection::Both, BlockedDirection::Requests, BlockedDirection::Responses, BlockedDirection::Responses]
            [random_index(rng, 4)];
    match rng.below(6) {
        0 => Fault::RouterClientPartition(router, direction),
        1 => Fault::RouterSlowLink(router, az, 20 + rng.below(2_000)),
        2 => Fault::MessageLoss(10 + rng.below(200)),
        _ => Fault::RouterNodePartition(router, az, direction),
    }
}

fn network_fault(rng: &Rng) -> Fault {
    let (from, to) = random_az_pair(rng);
    match rng.below(6) {
        0 => Fault::IsolateFromNodes(from),
        1 => Fault::IsolateFromAll(from),
        2 | 3 => Fault::OneWayPartition(from, to),
        4 => Fault::SlowLink(from, to, 20 + rng.below(800)),
        _ => Fault::MessageLoss(10 + rng.below(200)),
    }
}

fn disk_fault(rng: &Rng) -> Fault {
    let az = random_az(rng);
    match rng.below(8) {
        0 => Fault::DiskError(az, disk::DiskFault::WriteError(rng.below(8))),
        1 => Fault::DiskError(az, disk::DiskFault::SyncError(rng.below(8))),
        2 => Fault::DiskError(az, disk::DiskFault::DirectoryError(rng.below(3))),
        3 => Fault::DiskError(az, disk::DiskFault::ReadError(rng.below(8))),
        4 => Fault::DiskError(az, disk::DiskFault::WriteNoSpace(rng.below(8))),
        5 => Fault::LogSyncFailure(az),
        _ => Fault::SlowDisk(az, 10 + rng.below(900)),
    }
}

fn bit_rot(rng: &Rng) -> Fault {
    Fault::BitRot(1 + rng.below(200))
}

/// Makes all disks slower than the network, by a little or by a lot.
fn slow_disks(rng: &Rng) -> Fault {
    Fault::SlowDisks(10 + rng.below(10 + rng.below(400)))
}

fn random_power_cut(rng: &Rng) -> Fault {
    let ack_kind = match rng.below(6) {
        0 => return Fault::PowerCutDuringIo(1 + rng.below(8)),
        1 => AckKind::Append,
        2 | 3 => AckKind::Chunk,
        _ => AckKind::Outcome,
    };

    let target = match rng.below(4) {
        0 => PowerCutTarget::Sender,
        1 => PowerCutTarget::Both,
        _ => PowerCutTarget::All,
    };

    Fault::PowerCutAfterAck(ack_kind, target, rng.below(6))
}

/// Returns a fault that a cell with one copy must survive without losing data.
fn standalone_fault(rng: &Rng) -> Fault {
    match rng.below(8) {
        0 | 1 => Fault::CrashAll(random_crash_kind(rng)),
        2 | 3 => Fault::PowerCutAfterAck(AckKind::Outcome, PowerCutTarget::Sender, rng.below(6)),
        4 | 5 => Fault::PowerCutDuringIo(1 + rng.below(8)),
        6 => Fault::LogSyncFailure(1),
        _ => slow_disks(rng),
    }
}

fn lease_fault(rng: &Rng) -> Fault {
    let (az, other_az) = random_az_pair(rng);
    match rng.below(16) {
        0 | 1 => Fault::SlowClocks(az, SLOWDOWN_PERMILLE_MAX),
        2 => Fault::SlowClocks(az, rng.below(SLOWDOWN_PERMILLE_MAX)),
        3 | 4 => Fault::Pause(az, PauseKind::Process),
        5 | 6 => Fault::Pause(az, PauseKind::Machine),
        7 | 8 => Fault::IsolateFromNodes(az),
        9 | 10 => Fault::SlowLink(az, other_az, 50 + rng.below(300)),
        11 => network_fault(rng),
        12 => Fault::Crash(az, random_crash_kind(rng)),
        _ => leadership_transfer(rng),
    }
}

fn power_cut_after_vote(rng: &Rng) -> Fault {
    Fault::PowerCutAfterAck(AckKind::Vote, PowerCutTarget::Sender, rng.below(2))
}

fn leadership_transfer(rng: &Rng) -> Fault {
    Fault::TransferLeadership(random_az(rng))
}

fn membership_change(rng: &Rng) -> Fault {
    match rng.below(4) {
        0 => Fault::TransferLeadership(random_az(rng)),
        1 => Fault::Wipe(random_az(rng)),
        _ => Fault::Replace(random_az(rng)),
    }
}

/// Skews a clock by up to an hour, in either direction.
fn clock_skew(rng: &Rng) -> Fault {
    const HOUR_MS: i64 = 3_600_000;
    Fault::ClockSkew(random_az(rng), HOUR_MS - i64::try_from(rng.below(2 * 3_600_000)).expect("two hours"))
}
