//! Fault injection: the part of a node's admin API that certifications and fault tests use. A node accepts faults only
//! while it has a *permit*, a temporary permission to inject them.
//!
//! The node itself enforces this: it rejects faults without a permit, even from a caller that has its admin token. A
//! permit for certification is rejected if a tenant has a bucket in the cell. Once granted, a permit lasts until it
//! expires or its owner removes it.

use crate::{AccountId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The longest duration of a permit, in seconds.
pub const FAULT_PERMIT_SECONDS_MAX: u64 = 24 * 60 * 60;

/// The purpose of a [`FaultPermit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultPermitPurpose {
    /// Certification of a cell that has no tenants yet. The cell must have no buckets, and only the certification can
    /// create any until the permit expires.
    Certify,
    /// A fault test in a cell that holds no real data. Allowed only by the node's configuration or by the blueprint
    /// `dev`.
    #[serde(rename = "drill")]
    Test,
}

/// Gives a node a temporary permission to inject faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultPermit {
    pub purpose: FaultPermitPurpose,
    /// The number of seconds after which the permit expires, from 1 to [`FAULT_PERMIT_SECONDS_MAX`].
    pub seconds: u64,
}

/// A bucket that an interrupted certification left behind. It belongs to a reserved account, not to a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftoverBucket {
    pub account: AccountId,
    pub bucket: String,
}

/// A node's permit and its current faults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultStatus {
    pub purpose: Option<FaultPermitPurpose>,
    #[serde(rename = "until")]
    pub permit_expires_at: Option<Timestamp>,
    /// The delay added to every flush, in milliseconds.
    pub flush_delay_ms: u64,
    /// Nodes that this one cannot reach.
    #[serde(rename = "cut_from")]
    pub partitioned_from: Vec<NodeId>,
    /// The offset applied to the node's wall clock, in milliseconds.
    pub clock_offset_ms: i64,
    /// The disk space used by [`Fault::FillDisk`], in bytes.
    pub filled_bytes: u64,
    /// The disks that are throttled, hung or failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "drives")]
    pub disks_with_injected_faults: Vec<FaultyDiskStats>,
}

/// The work that a disk has done while it was throttled, since the node started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultyDiskStats {
    pub path: PathBuf,
    pub busy_ms: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// A fault to inject into the node that gets the call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Fault {
    /// Kills the process immediately, as `kill -9` does. No response is sent.
    Kill,
    /// Freezes the process for this many milliseconds, with its connections open.
    Pause { ms: u64 },
    /// Delays every flush of chunks and of the log by this many milliseconds; 0 clears the fault.
    SlowDisk { ms: u64 },
    /// Limits each chunk disk to this rate and seek time, without a page cache. A rate of 0 ends the limit.
    ThrottleDisks { bytes_per_second: u64, seek_ms: u64 },
    /// Blocks every call of the chunk store to the disk with this directory.
    HangDisk { path: PathBuf },
    /// Fails every call of the chunk store to the disk with this directory.
    FailDisk { path: PathBuf },
    /// Takes a disk out of service until the fault is cleared. If it is the node's only disk, it loses its chunks
    /// instead, as if it had been replaced by an empty one. Requires a permit for certification, and a cell without
    /// tenants' buckets.
    LoseDisk { path: PathBuf },
    /// Drops the messages that the node sends to these nodes; an empty list clears the fault. For a partition in both
    /// directions, inject it into those nodes too.
    Partition { from: Vec<NodeId> },
    /// Flips this many bits in the chunk store's files, at positions derived from the seed.
    Corrupt { bits: u64, seed: u64 },
    /// Fills the disk until only this many bytes are free. Injecting it again with a larger value frees space.
    FillDisk { leave_bytes: u64 },
    /// Shifts this process's wall clock by this many milliseconds; 0 clears the fault.
    ClockJump { ms: i64 },
    /// Acknowledges chunks without storing them, like a disk that silently drops writes.
    DropChunks { drop: bool },
    /// Disables fair queueing: the requests of all accounts share one queue, so the busiest account gets the largest
    /// share.
    UnfairQueue { unfair: bool },
    /// Clears every reversible fault: disk faults, partitions, the clock offset, the filled disk, dropped chunks and
    /// the unfair queue.
    #[serde(rename = "mend")]
    ClearAll,
}

/// Simulated usage that a cell under certification adds to its real usage, to come close to its capacity. Zero removes
/// it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SimulatedUsage {
    pub bytes: u64,
    pub objects: u64,
}
