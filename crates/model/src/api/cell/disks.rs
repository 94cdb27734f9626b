//! The individual disks of a node, and the requests that add and replace them.

use super::DiskLatency;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One disk of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeDisk {
    /// The node's directory on the disk, which identifies the disk.
    pub path: String,
    pub state: NodeDiskState,
    /// The reason why the disk is not healthy.
    #[serde(rename = "why")]
    pub reason: Option<String>,
    /// The disk holds the index, so it can be replaced only together with the node.
    pub has_index: bool,
    /// Whether the disk rejects new chunks because its free space has dropped to the reserve.
    pub full: bool,
    /// `None` if unknown.
    pub free_bytes: Option<u64>,
    pub total_bytes: Option<u64>,
    pub extents: u64,
    pub chunks: u64,
    pub live_bytes: u64,
    /// Latency of fsyncs and of reads over the last minute.
    #[serde(rename = "sync")]
    pub sync_latency: DiskLatency,
    #[serde(rename = "read")]
    pub read_latency: DiskLatency,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeDiskState {
    Healthy,
    /// The disk is much slower than the others in its cell. Only the control plane reports this state.
    Slow,
    /// The disk has returned errors or wrong bytes, and is still in service.
    Suspect,
    /// The node is reading the disk's list of chunks.
    Starting,
    Failed,
    /// An operation on the disk has not returned.
    Hung,
    /// The disk was unmounted or emptied.
    Missing,
    /// An operator took the disk out of service.
    Offline,
    /// A state that only a newer build knows.
    #[default]
    #[serde(other)]
    Unknown,
}

impl NodeDiskState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Slow => "slow",
            Self::Suspect => "suspect",
            Self::Starting => "starting",
            Self::Failed => "failed",
            Self::Hung => "hung",
            Self::Missing => "missing",
            Self::Offline => "offline",
            Self::Unknown => "unknown",
        }
    }

    pub fn is_in_service(self) -> bool {
        matches!(self, Self::Healthy | Self::Slow | Self::Suspect)
    }
}

/// The disks of a node that stores several shards of each coded chunk. Each shard requires a separate disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ShardDisks")]
pub struct ShardDiskCounts {
    pub needed: u32,
    /// Disks that are in service and receive new chunks.
    pub writable: u32,
    /// Writable disks that are not full.
    #[serde(rename = "with_room")]
    pub with_free_space: u32,
    /// Whether repair has done all it can: the node is missing only the shards for which it has no disk.
    #[serde(rename = "settled")]
    pub is_all_possible_repair_done: bool,
}

/// The repair work that remains until a node has all its chunks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Redundancy")]
pub struct RepairProgress {
    /// Estimated bytes that remain to be copied; 0 while the node is still counting.
    pub missing_bytes: u64,
    /// The recent rate of repair.
    pub bytes_per_second: u64,
    /// `None` if there is no estimate, for example because repair makes no progress.
    pub seconds_left: Option<u64>,
}

/// Adds an empty disk to a running node, or returns a failed disk to service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddDisk {
    /// The disk's mount point on the node's machine. The node creates a directory in it, named after the node.
    pub path: String,
    /// Accept a directory that is not a file system of its own.
    #[serde(default)]
    #[serde(rename = "shared_device")]
    pub allow_shared_device: bool,
    /// Accept a disk that was used before by this node or by the node that it replaced. The chunks on it are used
    /// again.
    #[serde(default)]
    #[serde(rename = "reuse")]
    pub allow_reuse: bool,
}

/// Takes a disk of a running node out of service, and adds an empty one. The files on the old disk are not changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplaceDisk {
    /// The old disk's path or mount point.
    pub disk: String,
    /// The new disk's mount point. By default, that of the old disk.
    #[serde(default)]
    #[serde(rename = "with")]
    pub new_mount_point: Option<String>,
    /// Accept a directory that is not a file system of its own.
    #[serde(default)]
    #[serde(rename = "shared_device")]
    pub allow_shared_device: bool,
}

/// Takes a disk of a running node out of service without a replacement. The files on the disk are not changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveDisk {
    /// The disk's path or mount point.
    pub disk: String,
}
