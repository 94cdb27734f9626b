//! The bounds of the host agent.

use std::time::Duration;

/// A log is begun anew at this size, and the one before is kept.
pub const LOG_BYTES_MAX: u64 = 64 << 20;
/// A disk is measured for this long, or with this many bytes, for each of two sizes of writes.
pub const MEASURED_FOR: Duration = Duration::from_secs(1);
pub const MEASURED_BYTES: u64 = 128 << 20;
pub const REACH_TIMEOUT: Duration = Duration::from_secs(3);
/// What a machine needs to join, and below what it is warned.
pub const DISK_BYTES_MIN: u64 = 8 << 30;
pub const MEMORY_BYTES_MIN: u64 = 1 << 30;
pub const MEMORY_BYTES_ADVISED: u64 = 12 << 30;
pub const SYNCS_MIN: u64 = 10;
pub const SYNCS_ADVISED: u64 = 200;
