//! The state of a node's chunk store, and requests to scrub it.

use super::{ErasureCodingStats, NodeDisk, RepairProgress, ShardDiskCounts, ShortenedUndoLogs, SpaceBreakdown};
use crate::{Az, NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The chunk store of one node: its disk, its extents, and the results of its background jobs. The jobs' counters are
/// reset when the process restarts, but the progress of the scrub is kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeStorage {
    pub node: NodeId,
    pub az: Az,
    /// The cell's time when the node responded. Ages are relative to it.
    pub now: Timestamp,
    /// The time of the machine's own clock. The nodes of a cell agree on a common time, so a wrong clock is visible
    /// only here.
    #[serde(default)]
    #[serde(rename = "machine_clock")]
    pub machine_time: Option<Timestamp>,
    /// The node's clock and trusted time. `None` until the node keeps a trusted time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<crate::clock::ClockReport>,
    /// The time of the index, while its format does not allow setting it back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_time: Option<Timestamp>,
    /// All disks together.
    #[serde(rename = "disk")]
    pub disk_totals: DiskStatus,
    /// Where the space of the disks is. `None` if the node has not measured it recently, or runs version 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<SpaceBreakdown>,
    /// `None` if no undo log is shortened, or if `space` is `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shortened_undo_logs: Option<ShortenedUndoLogs>,
    /// The individual disks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<NodeDisk>,
    /// `None` unless the node stores several shards of a chunk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard_disks: Option<ShardDiskCounts>,
    /// The remaining repair work. `None` if no copies are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "redundancy")]
    pub repair_progress: Option<RepairProgress>,
    /// `None` in a replicated cell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "coding")]
    pub erasure_coding: Option<ErasureCodingStats>,
    pub chunks: u64,
    /// The extents, oldest first. If the blueprint declares its disks and the node has thousands of extents, those with
    /// the fewest dead bytes are combined into one last entry.
    pub extents: Vec<ExtentStatus>,
    pub trash: TrashStatus,
    /// Copies known to be missing on this node, damaged ones included.
    #[serde(rename = "missing")]
    pub missing_copies: u64,
    /// Chunks whose only record on this node is damaged.
    #[serde(rename = "corrupt")]
    pub corrupt_chunks: u64,
    /// The number of missing copies, on any node, that this node has queued for repair.
    pub repair_backlog: u64,
    /// Chunks in the backlog of which no node has a copy.
    #[serde(rename = "without_source")]
    pub chunks_without_intact_copy: u64,
    pub repaired_copies: u64,
    pub repaired_bytes: u64,
    /// The number of unreferenced chunks that were marked for removal by compaction. `freed_bytes` is the size of their
    /// records.
    pub freed_chunks: u64,
    pub freed_bytes: u64,
    /// The number of this node's open upload epochs (periods in which it writes blobs). Unreferenced blobs are freed
    /// only after their epoch closes.
    #[serde(rename = "open_epochs")]
    pub open_upload_epochs: u64,
    pub census: CensusStatus,
    pub scrub: ScrubStatus,
}

impl NodeStorage {
    /// Live bytes, and dead bytes that compaction will free.
    pub fn live_and_dead_bytes(&self) -> (u64, u64) {
        self.extents.iter().fold((0, 0), |(live, dead), extent| (live + extent.live_bytes, dead + extent.dead_bytes))
    }
}

/// Extents that compaction has emptied. An extent is removed once each of its records is proven to be garbage or to
/// have a copy in another extent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TrashStorage")]
pub struct TrashStatus {
    /// Extents waiting for removal, and their bytes on the disk.
    pub extents: u64,
    pub bytes: u64,
    /// Removed extents, and the bytes that this freed.
    pub removed_extents: u64,
    pub removed_bytes: u64,
    /// Records in removed extents that were garbage according to the index, and their bytes.
    #[serde(rename = "dead")]
    pub dead_records: u64,
    pub dead_bytes: u64,
    /// Records in removed extents that have a copy in another extent of the disk.
    #[serde(rename = "moved")]
    pub moved_records: u64,
    /// Records in the trash that turned out to be still needed, and were therefore kept. Any value above 0 indicates a
    /// problem.
    #[serde(rename = "rescued")]
    pub still_needed_records: u64,
}

/// A node's chunk disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DiskStorage")]
pub struct DiskStatus {
    pub condition: DiskCondition,
    /// Writes are rejected because the free space has dropped to the reserve.
    pub full: bool,
    /// Bytes that may still be allocated; `None` if the disk does not report it.
    pub free_bytes: Option<u64>,
    pub reserve_bytes: u64,
    /// Latency of fsyncs and of reads over the last minute.
    #[serde(rename = "sync")]
    pub sync_latency: DiskLatency,
    #[serde(rename = "read")]
    pub read_latency: DiskLatency,
}

/// The health of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DiskCondition {
    Healthy,
    /// The disk has failed an operation or returned wrong bytes. Reads and writes continue.
    Suspect {
        #[serde(rename = "why")]
        reason: String,
    },
    /// The disk has failed too often. Only reads continue.
    Failed {
        #[serde(rename = "why")]
        reason: String,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskLatency {
    pub samples: u64,
    pub p99_microseconds: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExtentStorage")]
pub struct ExtentStatus {
    pub extent: String,
    pub state: String,
    #[serde(rename = "live")]
    pub live_bytes: u64,
    #[serde(rename = "dead")]
    pub dead_bytes: u64,
    /// Damaged records that are neither replaced nor freed.
    #[serde(rename = "corrupt")]
    pub corrupt_records: u64,
}

/// The census: a comparison of all chunks on this node with the index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CensusStorage")]
pub struct CensusStatus {
    /// The start of the running census, or of the last one if none is running.
    #[serde(rename = "began")]
    pub started_at: Option<Timestamp>,
    /// End of the last complete census.
    #[serde(rename = "ended")]
    pub finished_at: Option<Timestamp>,
    #[serde(rename = "chunks")]
    pub checked_chunks: u64,
    #[serde(rename = "freed")]
    pub freed_chunks: u64,
    #[serde(rename = "missing")]
    pub missing_chunks: u64,
}

/// The progress of the scrub, which reads and verifies every chunk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ScrubStorage")]
pub struct ScrubStatus {
    /// All chunks that existed at this time have been verified since then.
    #[serde(rename = "whole_since")]
    pub verified_since: Option<Timestamp>,
    /// Start of the running pass.
    #[serde(rename = "began")]
    pub started_at: Option<Timestamp>,
    #[serde(rename = "read")]
    pub read_chunks: u64,
    #[serde(rename = "of")]
    pub total_chunks: u64,
    #[serde(rename = "damaged")]
    pub damaged_chunks: u64,
}

/// Requests that a node verify all its chunks now, because another node is being replaced. The scrub runs once for each
/// node replacement, and starts again if the node restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScrubRequest {
    /// The id of the node that replaces the old one. Requests with the same id refer to the same scrub.
    pub new_node: NodeId,
}

/// The response to a [`ScrubRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ScrubProgress {
    /// Every chunk has been read since the first request, and the damaged ones were queued for repair.
    pub finished: bool,
}
