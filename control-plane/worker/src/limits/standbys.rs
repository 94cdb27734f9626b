//! Limits and timeouts for the tasks that update standbys and replicate buckets.

use std::time::Duration;

/// The pause before polling the change feed again after a standby has caught up. It doubles, up to
/// `FEED_POLL_PAUSE_MAX`, while the account does not change.
pub const FEED_POLL_PAUSE_MIN: Duration = Duration::from_millis(100);
pub const FEED_POLL_PAUSE_MAX: Duration = Duration::from_secs(2);
/// How often a standby's digests (checksums of its contents) are compared with the account's. Each comparison also
/// writes `CANARY_BYTES` of test data to the standby's cell, to check that it accepts writes.
pub const DIGEST_COMPARISON_INTERVAL: Duration = Duration::from_secs(60);
pub const CANARY_BYTES: usize = 1 << 10;
/// The interval at which a replication job polls for new object versions.
pub const QUEUE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of destination buckets that a replication job reports to the control plane because it has not
/// been told which cells they are in.
pub const UNROUTED_DESTINATIONS_MAX: usize = 1_024;
/// The number of replication queues of one account that are processed concurrently, and the number of object versions
/// per queue that are replicated concurrently.
pub const CONCURRENT_QUEUES: usize = 8;
pub const CONCURRENT_VERSIONS: usize = 8;
/// After this many consecutive transient failures, a destination is skipped for the rest of the pass over the
/// replication queue.
pub const CONSECUTIVE_FAILURES_MAX: usize = 2 * CONCURRENT_VERSIONS;
/// The initial pause after a pass that could not replicate all versions in a queue. It doubles up to
/// `PENDING_QUEUE_PAUSE_MAX` for a queue of pending versions, and up to `FAILED_QUEUE_PAUSE_MAX` for a queue of
/// versions that have failed before.
pub const QUEUE_PAUSE_INITIAL: Duration = Duration::from_secs(2);
pub const PENDING_QUEUE_PAUSE_MAX: Duration = Duration::from_secs(30);
pub const FAILED_QUEUE_PAUSE_MAX: Duration = Duration::from_secs(10 * 60);
