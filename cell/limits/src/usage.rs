//! Bounds of the books of what accounts use.

use std::time::Duration;

/// How long usage is kept by the hour.
pub const METERED_KEPT: Duration = Duration::from_secs(100 * 24 * 3600);
/// Rows that one command looks at to delete old ones, or to count versions.
pub const METERED_ROWS_PER_COMMAND: usize = 1_000;
/// How often a node reports the requests that it has served. What a node has not reported when it dies is lost.
pub const TRAFFIC_EVERY: Duration = Duration::from_secs(30);
/// How often a node looks whether all nodes read the format of usage.
pub const FORMAT_LOOK: Duration = Duration::from_secs(2);
/// Buckets and accounts of which a node notes requests between two reports. Those of others are not counted.
pub const TRAFFIC_NOTED_MAX: usize = 16_384;
/// Buckets and accounts in one report.
pub const TRAFFIC_ROWS_PER_COMMAND: usize = 4_096;
/// Reports that wait for a leader. When there are more, the oldest is lost.
pub const TRAFFIC_REPORTS_MAX: usize = 32;
/// Pause between two commands that count the versions from before an upgrade.
pub const COUNT_PAUSE: Duration = Duration::from_millis(200);
/// How often old hours are looked for.
pub const METERED_EXPIRE_EVERY: Duration = Duration::from_secs(24 * 3600);
/// Accounts in one answer.
pub const USED_ACCOUNTS_PER_ANSWER: usize = 100;
/// Periods of one question for usage: the hours of a month, and one.
pub const PERIODS_MAX: usize = 745;
/// Periods in a response of GetAccountUsage.
pub const TENANT_PERIODS_DEFAULT: u32 = 30;
pub const TENANT_PERIODS_MAX: u32 = 100;
/// Buckets in a response of GetAccountUsage.
pub const TENANT_BUCKETS_MAX: usize = 100;
/// Buckets times hours in a response of GetAccountUsage. A bucket has at most two rows for each hour.
pub const TENANT_BUCKET_HOURS_MAX: u32 = 24_000;
const _: () = assert!(TENANT_PERIODS_MAX * 24 <= TENANT_BUCKET_HOURS_MAX, "a page must have room for one bucket");
