//! Bounds of usage metering.

use std::time::Duration;

/// How long hourly usage is kept.
pub const USAGE_RETENTION: Duration = Duration::from_secs(100 * 24 * 3600);
/// The number of rows that one command examines to delete expired usage records, or to count noncurrent object
/// versions.
pub const SCANNED_ROWS_PER_COMMAND: usize = 1_000;
/// How often a node reports the requests that it has served. Counts that a node has not reported when it crashes are
/// lost.
pub const TRAFFIC_REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Buckets and accounts whose requests a node counts between two reports. Requests of further ones are not counted.
pub const TRAFFIC_COUNTERS_MAX: usize = 16_384;
/// The maximum number of buckets and accounts in one traffic report.
pub const TRAFFIC_ROWS_PER_COMMAND: usize = 4_096;
/// The maximum number of traffic reports that a node keeps while it cannot commit them, for example for lack of a
/// leader. When there are more, the oldest is lost.
pub const PENDING_TRAFFIC_REPORTS_MAX: usize = 32;
/// The pause between two commands of the one-time count of the versions that were written before an upgrade added
/// version counting.
pub const VERSION_COUNT_PAUSE: Duration = Duration::from_millis(200);
/// How often expired hourly usage records are deleted.
pub const USAGE_EXPIRY_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The maximum number of accounts in one response to a usage query.
pub const USAGE_ACCOUNTS_PER_RESPONSE: usize = 100;
/// Periods in one usage query: the hours of a month, plus one.
pub const PERIODS_MAX: usize = 745;
/// Periods in a response of GetAccountUsage.
pub const TENANT_USAGE_PERIODS_DEFAULT: u32 = 30;
pub const TENANT_USAGE_PERIODS_MAX: u32 = 100;
/// Buckets in a response of GetAccountUsage.
pub const USAGE_PAGE_BUCKETS_MAX: usize = 100;
/// The maximum product of buckets and hours in a response of GetAccountUsage. A bucket has at most two rows for each
/// hour.
pub const USAGE_PAGE_BUCKET_HOURS_MAX: u32 = 24_000;
const _: () =
    assert!(TENANT_USAGE_PERIODS_MAX * 24 <= USAGE_PAGE_BUCKET_HOURS_MAX, "a page must have room for one bucket");
