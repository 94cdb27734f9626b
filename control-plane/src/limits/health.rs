//! Thresholds of the health checks for capacity and for hosts.

use std::time::Duration;

/// A cell with less free space than this, which is a common size of an upload's parts, is full. A small cell must also
/// have less than 1% free.
pub const FULL_CELL_FREE_BYTES_MAX: u64 = 8 << 20;
/// How long a cell counts as full after it has refused an upload, unless space is freed.
pub const REFUSED_UPLOAD_REPORT_DURATION: Duration = Duration::from_secs(10 * 60);
/// How often a cell's usage is sampled to estimate its growth, and how many samples are kept.
pub const GROWTH_SAMPLE_INTERVAL: Duration = Duration::from_hours(1);
pub const GROWTH_SAMPLES_MAX: usize = 7 * 24;
/// A shorter history gives no estimate.
pub const GROWTH_HISTORY_MIN: Duration = Duration::from_hours(6);
/// A cell that will be full within this time is reported.
pub const FULL_SOON_WITHIN: Duration = Duration::from_hours(30 * 24);
/// A node's disks are reported if live data leaves less than this share of the space that it can use.
pub const DISK_ROOM_PERCENT_MIN: u64 = 10;
/// How long the result of fitting a successor to the hosts is reused while no host changes.
pub const SUCCESSOR_ADVICE_AGE_MAX: Duration = Duration::from_secs(60);
/// A host's restart, the delivery of a configuration, or a pause in a cell's replacement is a problem only if it lasts
/// this long.
pub const TRANSITION_REPORT_AFTER: Duration = Duration::from_secs(60);
/// The maximum number of hosts that one list in a problem's description names.
pub const HOSTS_LISTED_MAX: usize = 8;
