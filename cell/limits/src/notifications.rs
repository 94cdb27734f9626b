//! Limits of bucket notifications and of listeners, the clients that receive a bucket's events as a stream.

use std::time::Duration;

/// The maximum number of notification rules of one bucket, size of a rule's id, and size of a filter's prefix or
/// suffix, as in S3.
pub const RULES_MAX: usize = 100;
pub const RULE_ID_BYTES_MAX: usize = 255;
pub const FILTER_BYTES_MAX: usize = 1_024;
/// The maximum size of a bucket's encoded notification rules. Every write to the bucket reads them.
pub const RULES_BYTES_MAX: usize = 64 << 10;

/// Listeners of one account, and of a cell. One command copies an event to all listeners of its bucket.
pub const LISTENERS_PER_ACCOUNT_MAX: u64 = 32;
pub const LISTENERS_PER_CELL_MAX: u64 = 2_048;
/// Listeners that lag behind are disconnected once an account's queued messages exceed its message quota divided by
/// this number.
pub const LISTENER_QUOTA_DIVISOR: u64 = 2;
/// How long a listener stays registered after its node stops renewing its lease, and how often the node renews it.
pub const LISTENER_LEASE_DURATION: Duration = Duration::from_secs(120);
pub const LISTENER_RENEWAL_INTERVAL: Duration = Duration::from_secs(20);
/// How long a listener retries a command. Far longer than an election.
pub const LISTENER_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
const _: () = assert!(
    2 * (LISTENER_RENEWAL_INTERVAL.as_secs() + LISTENER_RETRY_TIMEOUT.as_secs()) < LISTENER_LEASE_DURATION.as_secs()
);
/// The pause between two reads of a listener's queue, and the maximum number of events in one read.
pub const LISTENER_POLL_INTERVAL: Duration = Duration::from_millis(100);
pub const LISTENER_BATCH_MAX: usize = 256;
/// How often a listener of a whole account looks for created and deleted buckets.
pub const LISTENER_BUCKET_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time that a stream may be idle. A router aborts a response after a minute without data.
pub const LISTENER_PING_INTERVAL_MAX: Duration = Duration::from_secs(10);
