//! Limits of the index, and of the background jobs that change nothing but the index.

use super::{EPOCH_ROTATION_INTERVAL, RAFT_ENTRY_BYTES_MAX};
use std::time::Duration;

/// The smallest part, except for the last of an upload: 5 MiB, as in S3.
pub const PART_BYTES_MIN: u64 = 5 << 20;
/// The largest object: 5 TiB, as in S3.
pub const OBJECT_BYTES_MAX: u64 = 5 << 40;
/// Buckets of one account.
pub const BUCKETS_PER_ACCOUNT_MAX: u64 = 1_000;
/// Access keys of one account. Deleting an account deletes them all in one command.
pub const ACCESS_KEYS_PER_ACCOUNT_MAX: u64 = 100;
/// Multipart uploads in progress of one account.
pub const UPLOADS_PER_ACCOUNT_MAX: u64 = 100_000;
/// The maximum number of leftover rows of a deleted bucket's uploads that one command deletes.
pub const DELETED_BUCKET_ROWS_PER_COMMAND: usize = 64;
/// The rows that one command examines for dates in the future, and the size of those that it changes.
pub const REDATED_ROWS_PER_COMMAND: usize = 512;
pub const REDATED_BYTES_PER_COMMAND: usize = 256 << 10;
/// The accounts that one search for dates in the future examines, and the pause after a search that finds no work.
pub const REDATED_ACCOUNTS_PER_SEARCH: usize = 256;
pub const REDATING_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two ticks, measured by a monotonic clock. Ticks are a replicated counter that measures time
/// for expiry: see `bulkhead_cell_jobs::ticks`.
pub const TICK_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between checks whether a tick is due.
pub const TICK_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of complete ticks for which the outcome of a write is kept, so that a retry returns the same outcome.
/// This is at least 15 minutes.
pub const OUTCOME_RETENTION_TICKS: u64 = 15;
const _: () =
    assert!(OUTCOME_RETENTION_TICKS * TICK_INTERVAL.as_secs() >= 10 * 60, "a request may be retried for ten minutes");
/// Recorded outcomes that one command expires: more than one, so that the table shrinks after a burst.
pub const OUTCOMES_EXPIRED_PER_COMMAND: usize = 4;
/// Recorded outcomes that a tick expires, so that the table also shrinks without writes.
pub const OUTCOMES_EXPIRED_PER_TICK: usize = 4_096;
/// The limit of recorded outcomes before data format 14. Later formats use `Capacity::recorded_outcomes_max`. At the
/// limit, writes are throttled, since expiring an outcome early could execute a request twice.
pub const LEGACY_OUTCOMES_MAX: u64 = 4_000_000;
/// How often a node records when access keys were last used. A new use is recorded only if it is [`KEY_USE_RESOLUTION`]
/// later than the recorded one, and for at most [`BUFFERED_KEY_USES_MAX`] keys.
pub const KEY_USES_FLUSH_INTERVAL: Duration = Duration::from_secs(10);
pub const KEY_USE_RESOLUTION: Duration = Duration::from_secs(60 * 60);
pub const BUFFERED_KEY_USES_MAX: usize = 4_096;
/// How long an upload may write under one upload epoch (a period to which a node's new blobs belong). After that, the
/// epoch is closed and the upload is rejected.
pub const UPLOAD_EPOCH_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
/// The maximum number of open epochs of one node: one per rotation during the maximum lifetime of an epoch, plus a
/// margin for rotation commands whose outcome was unknown.
pub const UPLOAD_EPOCHS_PER_NODE_MAX: usize = 320;
const _: () =
    assert!(UPLOAD_EPOCH_LIFETIME.as_secs() < UPLOAD_EPOCHS_PER_NODE_MAX as u64 * EPOCH_ROTATION_INTERVAL.as_secs());
/// The number of garbage rows (each lists a blob that is no longer referenced) that one command deletes. This many fit
/// in one Raft entry.
pub const GARBAGE_ROWS_PER_COMMAND: usize = 512;
const _: () = assert!(GARBAGE_ROWS_PER_COMMAND * 32 <= RAFT_ENTRY_BYTES_MAX);
/// A node that runs a lifecycle pass must report its progress at least this often. Otherwise another node takes over.
pub const LIFECYCLE_LEASE: Duration = Duration::from_secs(5 * 60);
