//! Bounds of the index, and of the background jobs that only change it.

use super::{EPOCH_ROTATION, RAFT_ENTRY_BYTES_MAX};
use std::time::Duration;

/// The smallest part, except for the last of an upload: 5 MiB, as in S3.
pub const PART_BYTES_MIN: u64 = 5 << 20;
/// The largest object: 5 TiB, as in S3.
pub const OBJECT_BYTES_MAX: u64 = 5 << 40;
/// Buckets of one account.
pub const BUCKETS_PER_ACCOUNT_MAX: u64 = 1_000;
/// Access keys of one account. Deleting an account deletes them all in one command.
pub const KEYS_PER_ACCOUNT_MAX: u64 = 100;
/// Uploads in progress of one account.
pub const UPLOADS_PER_ACCOUNT_MAX: u64 = 100_000;
/// Rows of a deleted bucket's uploads that one command deletes.
pub const DROPPED_ROWS_PER_COMMAND: usize = 64;
/// Least time between two ticks of the cell, by a monotonic clock: see `bulkhead_cell_jobs::ticks`.
pub const TICK: Duration = Duration::from_secs(60);
/// Interval between checks whether a tick is due.
pub const TICK_LOOK: Duration = Duration::from_secs(1);
/// Whole ticks for which the outcome of a request is kept: at least 15 minutes.
pub const REPLAY_TICKS: u64 = 15;
const _: () = assert!(REPLAY_TICKS * TICK.as_secs() >= 10 * 60, "a request may be repeated for ten minutes");
/// Recorded outcomes that one command expires: more than one, so that the table shrinks after a burst.
pub const REPLAYS_EXPIRED_PER_COMMAND: usize = 4;
/// Recorded outcomes that a tick expires, so that the table also shrinks without writes.
pub const REPLAYS_EXPIRED_PER_TICK: usize = 4_096;
/// The limit of recorded outcomes before format 14. Later formats use `Capacity::outcomes_max`. At the limit, writes
/// are told to slow down, since expiring an outcome early could execute a request twice.
pub const REPLAYS_MAX: u64 = 4_000_000;
/// How often a node records when access keys were last used, how much later than the recorded use a new one must be, and for how many keys.
pub const KEY_USES_LOOK: Duration = Duration::from_secs(10);
pub const KEY_USE_EVERY: Duration = Duration::from_secs(60 * 60);
pub const KEY_USES_MAX: usize = 4_096;
/// How long an upload may write under one epoch. Then the epoch is closed, and the upload is refused.
pub const EPOCH_LIFE: Duration = Duration::from_secs(24 * 60 * 60);
/// Open epochs of one node: one per rotation in the longest life of an epoch, and some for commands whose outcome was unknown.
pub const EPOCHS_PER_NODE_MAX: usize = 320;
const _: () = assert!(EPOCH_LIFE.as_secs() < EPOCHS_PER_NODE_MAX as u64 * EPOCH_ROTATION.as_secs());
/// Garbage rows that one command deletes. So many fit one Raft entry.
pub const GARBAGE_ROWS_PER_COMMAND: usize = 512;
const _: () = assert!(GARBAGE_ROWS_PER_COMMAND * 32 <= RAFT_ENTRY_BYTES_MAX);
/// A node that makes a pass reports at least this often, or another takes over.
pub const LIFECYCLE_LEASE: Duration = Duration::from_secs(5 * 60);
