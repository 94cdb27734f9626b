//! The limits and timeouts of the host agent.

use std::time::Duration;

/// A log is rotated at this size, and the previous file is kept.
pub const LOG_BYTES_MAX: u64 = 64 << 20;
/// The disk benchmark runs once with small writes and once with large ones. Each run stops after this duration, or
/// after [`DISK_TEST_BYTES`].
pub const DISK_TEST_DURATION: Duration = Duration::from_secs(1);
pub const DISK_TEST_BYTES: u64 = 128 << 20;
pub const REACHABILITY_TIMEOUT: Duration = Duration::from_secs(3);
/// The limits for reading the metrics of one process. Prometheus waits for ten seconds by default.
pub const METRICS_TIMEOUT: Duration = Duration::from_secs(5);
pub const METRICS_BYTES_MAX: usize = 64 << 20;
/// A machine cannot join if it is below this or another `_MIN` value. Below a `_RECOMMENDED` value, it gets a warning.
pub const DISK_BYTES_MIN: u64 = 8 << 30;
pub const MEMORY_BYTES_MIN: u64 = 1 << 30;
pub const MEMORY_BYTES_RECOMMENDED: u64 = 12 << 30;
pub const SYNCS_PER_SECOND_MIN: u64 = 10;
pub const SYNCS_PER_SECOND_RECOMMENDED: u64 = 200;
/// A host with less than this percentage of its memory available kills the nodes that exceed their memory limit.
pub const LOW_MEMORY_PERCENT: u64 = 10;
/// The maximum number of node directories that a report lists for one disk.
pub const DISK_DIRECTORIES_REPORTED_MAX: usize = 64;
