//! The hardware that a blueprint assumes for each node.

use super::{Blueprint, BlueprintError, GIB, MIB, is_default};
use serde::{Deserialize, Serialize};

/// The maximum number of data disks in one node.
pub const DISKS_MAX: u32 = 64;

/// The hardware of one node. A component that is not declared is not checked, and the limits derived from it keep their
/// defaults.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Hardware {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cores: Option<u32>,
    /// Bandwidth in each direction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_bytes_per_second: Option<u64>,
    /// The size of a flash disk that holds the index and the Raft log, and no chunks. `None` if they share the first
    /// data disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index_disk_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disks: Option<Disks>,
}

/// The disks that hold a node's chunks. The sizes and rates describe one disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Disks {
    pub count: u32,
    /// Space in the file system. The average, if the disks differ.
    pub bytes: u64,
    /// Sustained sequential rate.
    pub bytes_per_second: u64,
    /// Average time of a random access; 0 for flash.
    #[serde(default, skip_serializing_if = "is_default")]
    pub seek_ms: u64,
}

impl Blueprint {
    pub(super) fn validate_hardware(&self) -> Result<(), BlueprintError> {
        let Hardware { cores, network_bytes_per_second, index_disk_bytes, disks } = self.hardware;
        let disk_value = |getter: fn(Disks) -> u64| disks.map(getter);
        let bounds = [
            ("hardware.cores", cores.map(u64::from), 1, 4096),
            ("hardware.network_bytes_per_second", network_bytes_per_second, MIB, 1 << 40),
            ("hardware.index_disk_bytes", index_disk_bytes, GIB, 1 << 50),
            ("hardware.disks.count", disk_value(|disks| disks.count.into()), 1, DISKS_MAX.into()),
            ("hardware.disks.bytes", disk_value(|disks| disks.bytes), MIB, 1 << 50),
            ("hardware.disks.bytes_per_second", disk_value(|disks| disks.bytes_per_second), MIB, 1 << 40),
            ("hardware.disks.seek_ms", disk_value(|disks| disks.seek_ms), 0, 1000),
        ];

        for (field, actual, min, max) in bounds {
            self.check_range(field, actual.unwrap_or(min), min, max, "other hardware is not supported")?;
        }

        if index_disk_bytes.is_some() && disks.is_none() {
            let reason = "the index disk holds no chunks";
            return Err(self.invalid_error("hardware.disks", "missing".into(), "declared".into(), reason));
        }
        Ok(())
    }
}
