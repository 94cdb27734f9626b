//! Bounds of the tasks of standbys and of replication by bucket.

use std::time::Duration;

/// Pause after a standby has caught up. It doubles while the account does not change.
pub const FOLLOW_PAUSE_MIN: Duration = Duration::from_millis(100);
pub const FOLLOW_PAUSE_MAX: Duration = Duration::from_secs(2);
/// Interval between two comparisons of digests, each with a canary of this size.
pub const COMPARE_EVERY: Duration = Duration::from_secs(60);
pub const CANARY_BYTES: usize = 1 << 10;
/// Interval at which a replication job asks for new versions.
pub const QUEUES_LOOK: Duration = Duration::from_secs(2);
/// Destination buckets that a job may learn of from queued versions, in addition to those that its cell lists.
pub const UNLISTED_DESTINATIONS_MAX: usize = 1_024;
/// Queues of one account that are worked on at once, and versions of one queue.
pub const QUEUES_AT_ONCE: usize = 8;
pub const REPLICAS_AT_ONCE: usize = 8;
/// Versions in a row that a destination may leave without an answer before the rest of a pass goes on without it.
pub const SILENCES_MAX: usize = 2 * REPLICAS_AT_ONCE;
/// Pause after a pass that has left versions in their queue. It doubles, up to a bound for pending versions and one for failed ones.
pub const QUEUE_PAUSE_FIRST: Duration = Duration::from_secs(2);
pub const PENDING_PAUSE_MAX: Duration = Duration::from_secs(30);
pub const FAILED_PAUSE_MAX: Duration = Duration::from_secs(10 * 60);
