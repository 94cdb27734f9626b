//! The errors that the chunk store returns to its callers and to other nodes.
//!
//! A failed put may still have stored some bytes. Nothing references them, so they are garbage.

use crate::payload::BlockCrcMismatch;
use std::ops::Range;

/// The reason that a chunk could not be confirmed durable on two nodes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PutError {
    /// Too few replicas stored the chunk. A retry, with the same chunk id or another, may succeed.
    #[error("only {durable} of {needed} required copies were stored: {reason}")]
    NotEnoughReplicas { durable: usize, needed: usize, reason: String },
    /// Every replica that rejected the write did so because its disks have no free space except the reserve, which is
    /// kept for the index and for compaction.
    #[error("the disks have reached their reserve")]
    DiskFull,
    #[error("the chunk was not durable on enough replicas before its deadline")]
    DeadlineExceeded,
    /// The caller passed an empty chunk, or one larger than the cell's chunk size.
    #[error("the chunk size must be 1 to {max} bytes, not {bytes}")]
    InvalidSize { bytes: usize, max: u32 },
    /// The caller passed an id that already belongs to different bytes.
    #[error("a chunk with this id already exists with different content")]
    ContentConflict,
}

/// Why a range of a chunk could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GetError {
    /// Every replica responded, and none has an intact copy.
    #[error("no replica has the chunk: {reason}")]
    Missing { reason: String },
    /// A replica that may have the chunk did not respond.
    #[error("no reachable replica has the chunk: {reason}")]
    Unavailable { reason: String },
    #[error("the chunk was not read before the deadline")]
    DeadlineExceeded,
    /// The caller passed an empty range, or one that extends past the end of the chunk.
    #[error("the range {} to {} is outside the chunk ({len} bytes)", .range.start, .range.end)]
    InvalidRange { range: Range<u32>, len: u32 },
}

/// The reason that a node's chunk store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("the chunk directory: {operation}: {source}")]
    Io { operation: &'static str, source: std::io::Error },
    #[error("the chunk directory belongs to node {found}, not to node {expected}")]
    BelongsToOtherNode { expected: u64, found: u64 },
    /// The blueprint's extent size is too small for its chunk size.
    #[error("the extent size is {extent} bytes, but must be at least {needed} to hold a chunk of {chunk} bytes")]
    ExtentTooSmall { extent: u64, needed: u64, chunk: u32 },
    #[error("extent {name} has format version {found}; this build reads up to {newest}")]
    UnsupportedVersion { name: String, found: u16, newest: u16 },
}

/// The reason that a disk was not added, replaced or removed.
#[derive(Debug, thiserror::Error)]
pub enum DiskChangeError {
    #[error("the node has no disk with this directory")]
    NoSuchDisk,
    #[error("the node already has a disk with this directory")]
    AlreadyExists,
    #[error("the disk is still in service")]
    StillInService,
    #[error("the disk does not respond or is still being opened; retry later, or use another directory")]
    Busy,
    #[error("the disk that holds the node's index cannot be changed; replace the node instead")]
    Unsupported,
    #[error(transparent)]
    Open(#[from] OpenError),
}

/// The reason that one replica did not confirm the write of a chunk.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplicaWriteError {
    #[error("the disk has reached its reserve")]
    DiskFull,
    #[error("the disk failed: {0}")]
    DiskFailed(String),
    #[error("a chunk with this id already exists with different content")]
    ContentConflict,
    #[error("the chunk size must be 1 to {max} bytes, not {bytes}")]
    InvalidSize { bytes: usize, max: u32 },
    #[error("the bytes were damaged in transit: {0}")]
    DamagedInTransit(#[from] BlockCrcMismatch),
    #[error("the deadline passed")]
    DeadlineExceeded,
    #[error("the node is stopping")]
    Stopping,
    /// The peer was not reached, or the connection was lost. The copy may be durable there.
    #[error("the peer did not answer: {0}")]
    Unreachable(String),
    /// The peer sent an invalid response or rejected this node's authentication token.
    #[error("the peer returned {0}")]
    Protocol(String),
}

/// Why one replica did not return the requested bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplicaReadError {
    #[error("it does not have the chunk")]
    Missing,
    /// The copy is damaged and is treated as missing from now on. The repair job makes a new one.
    #[error("its copy is damaged: {0}")]
    Damaged(String),
    #[error("the range {} to {} is outside the chunk ({len} bytes)", .range.start, .range.end)]
    InvalidRange { range: Range<u32>, len: u32 },
    #[error("the deadline passed")]
    DeadlineExceeded,
    #[error("the node is stopping")]
    Stopping,
    /// The copy may be intact but cannot be read now, for example because the peer did not answer, a disk is out of
    /// service, or the kernel is out of memory.
    #[error("the copy cannot be read now: {0}")]
    Unavailable(String),
    /// The peer sent an invalid response or rejected this node's authentication token.
    #[error("the peer returned {0}")]
    Protocol(String),
}
