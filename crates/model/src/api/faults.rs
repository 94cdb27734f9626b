//! Fault injection: the part of a node's admin API that certifications and fault tests use.
//!
//! | call | body | answer |
//! |---|---|---|
//! | `PUT /admin/v1/drill` | [`Mark`] | `204`; `409` where the node must not be marked |
//! | `GET /admin/v1/drill` | – | [`FaultStatus`] |
//! | `DELETE /admin/v1/drill` | – | `204`; idempotent: ends every fault and the mark |
//! | `GET /admin/v1/drill/left` | – | [`Left`] buckets of interrupted certifications |
//! | `POST /admin/v1/drill/fault` | [`Fault`] | `204`; `409` on a node that is not marked |
//! | `PUT /admin/v1/drill/ballast` | [`Ballast`] | `204`; `409` on a node that is not marked for certification |
//!
//! The node itself enforces this: it refuses faults without a mark, even from the holder of its token. Where a tenant has a bucket, a mark for
//! certification is refused; once set, it ends only by time or by its owner.

use crate::{AccountId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The longest duration of a mark, in seconds.
pub const MARK_SECONDS_MAX: u64 = 24 * 60 * 60;

/// What a node is marked for. Faults are injected only into marked nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// Certification of a cell that has no tenants yet: it must have no buckets, and until the mark ends only the certification creates any.
    Certify,
    /// A fault test in a cell that may be broken at any time. Only where the node's configuration or the blueprint `dev` allows it.
    #[serde(rename = "drill")]
    Test,
}

/// Marks a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mark {
    pub purpose: Purpose,
    /// The mark ends by itself after this time. 1 to [`MARK_SECONDS_MAX`].
    pub seconds: u64,
}

/// A leftover bucket of a reserved account, not of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Left {
    pub account: AccountId,
    pub bucket: String,
}

/// A node's mark and its current faults.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultStatus {
    pub purpose: Option<Purpose>,
    pub until: Option<Timestamp>,
    /// The delay added to every flush. Milliseconds.
    pub flush_delay_ms: u64,
    /// Nodes that this one cannot reach.
    pub cut_from: Vec<NodeId>,
    /// The error of its wall clock. Milliseconds.
    pub clock_offset_ms: i64,
    /// Disk space that the fault takes up, in bytes.
    pub filled_bytes: u64,
    /// The disks that are throttled, hung or failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drives: Vec<DriveStatus>,
}

/// The work that a disk has done while it was throttled, since the node started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriveStatus {
    pub path: PathBuf,
    pub busy_ms: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

/// A fault to inject into the node that gets the call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Fault {
    /// Kills the process at once, as `kill -9` does. There is no answer.
    Kill,
    /// Freezes the process with its connections open. Milliseconds.
    Pause { ms: u64 },
    /// Delays every flush of chunks and log; 0 ends it. Milliseconds.
    SlowDisk { ms: u64 },
    /// Limits each chunk disk to this rate and seek time, without a page cache. A rate of 0 ends the limit.
    ThrottleDisks { bytes_per_second: u64, seek_ms: u64 },
    /// Blocks every call of the chunk store to the disk with this directory.
    HangDisk { path: PathBuf },
    /// Fails every call of the chunk store to the disk with this directory.
    FailDisk { path: PathBuf },
    /// Takes a disk out of service until the fault ends. A node's only disk forgets its chunks instead, like an empty
    /// replacement. Requires a mark for certification, and a cell without tenants' buckets.
    LoseDisk { path: PathBuf },
    /// Drops what the node sends to these nodes; an empty list ends it. For a cut in both directions, inject it into those nodes too.
    Partition { from: Vec<NodeId> },
    /// Flips so many bits in the chunk store's files, at positions derived from the seed.
    Corrupt { bits: u64, seed: u64 },
    /// Fills the disk until only this much is free. Repeated with more, it frees some.
    FillDisk { leave_bytes: u64 },
    /// Shifts the wall clock as this process sees it; 0 ends it. Milliseconds.
    ClockJump { ms: i64 },
    /// Acknowledges chunks without storing them, like a disk that lies.
    DropChunks { drop: bool },
    /// Puts the requests of all accounts into one queue, so that the busiest account gets the most.
    UnfairQueue { unfair: bool },
    /// Ends every fault that can end: disk faults, cuts, the clock, the filled disk, dropped chunks, the queue.
    Mend,
}

/// Usage that a cell under certification adds to the real one, to come close to its capacity. Zero ends it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ballast {
    pub bytes: u64,
    pub objects: u64,
}
