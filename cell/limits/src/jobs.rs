//! Limits of background jobs.
//!
//! The census compares a node's chunks with the index, and scrub reads and verifies every chunk. An upload epoch is a
//! period to which a node's new blobs belong. A disk's pace is the rate of background I/O that it currently allows.

use super::{DELETE_COMMAND_KEYS_MAX, REPAIRS_QUEUED_MAX};
use std::time::Duration;

/// Background jobs that can be deferred wait while tenants use more than this percentage of the node's concurrency
/// limit.
pub const TENANT_LOAD_PERCENT_MAX: u64 = 25;
/// How long a node keeps purging an account after the last request for it. It checks for requests every
/// [`PURGE_POLL_INTERVAL`].
pub const PURGE_REQUEST_TTL: Duration = Duration::from_secs(60);
pub const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which a node measures where its disk space is, and the age at which a result counts as unknown.
pub const SPACE_REPORT_INTERVAL: Duration = Duration::from_secs(3);
pub const SPACE_REPORT_AGE_MAX: Duration = Duration::from_secs(60);
/// Interval between polls of the outbox, the queue of messages that the cell must deliver to the control plane.
pub const OUTBOX_INTERVAL: Duration = Duration::from_millis(250);
/// Outbox messages that are sent in one step.
pub const OUTBOX_MESSAGES_PER_STEP: usize = 32;
/// Timeout for one outbox message: the control plane's response, and the commit of its acknowledgement.
pub const OUTBOX_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two upload epochs of a node. Bytes that were never referenced can be freed only after their epoch
/// is closed.
pub const EPOCH_ROTATION_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Timeout for opening an upload epoch.
pub const EPOCH_OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the leader waits beyond [`super::UPLOAD_EPOCH_LIFETIME`] before it closes an epoch that its node has not
/// closed. If the node has left the cell, the leader waits only this long after the epoch was opened.
pub const ABANDONED_EPOCH_CLOSE_DELAY: Duration = Duration::from_secs(60 * 60);
/// Interval between passes over the garbage rows, which list the blobs that are no longer referenced.
pub const GARBAGE_INTERVAL: Duration = Duration::from_secs(10);
/// Garbage rows that are read at once.
pub const GARBAGE_PAGE_ROWS: usize = 1_024;
/// How long garbage rows are kept after their grace period, so that every running node can free their chunks first.
pub const GARBAGE_ROW_RETENTION: Duration = Duration::from_secs(10 * 60);
/// Timeout for one command of the garbage job.
pub const GARBAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Local chunks that the census compares with the index at once.
pub const CENSUS_PAGE_LOCAL_CHUNKS: usize = 1_024;
/// Blobs of the index that the census compares at once.
pub const CENSUS_PAGE_BLOBS: usize = 1_024;
/// The maximum total number of chunks in the blobs that the census compares at once.
pub const CENSUS_PAGE_CHUNKS: u64 = 4_096;
/// Timeout for a linearizable view for the census.
pub const CENSUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause after each page of the census.
pub const CENSUS_PAUSE: Duration = Duration::from_millis(5);
/// Interval between checks whether a census is due, or can continue.
pub const CENSUS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The census pauses while this many of the node's missing copies are queued for repair. The rest of the repair queue
/// is for copies that readers find missing.
pub const CENSUS_QUEUED_REPAIRS_MAX: usize = REPAIRS_QUEUED_MAX / 2;
/// The maximum number of chunks without a reachable intact copy that stay in the repair queue. More of them would keep
/// the census from queueing repairable chunks.
pub const REPAIRS_WITHOUT_SOURCE_MAX: usize = CENSUS_QUEUED_REPAIRS_MAX / 8 * 7;
/// While the census pauses, chunks with one copy left are still queued, until the repair queue has this many of the
/// node's missing copies.
pub const URGENT_REPAIRS_QUEUED_MAX: usize = REPAIRS_QUEUED_MAX / 4 * 3;
/// Interval between adjustments of a disk's pace.
pub const PACE_ADJUST_INTERVAL: Duration = Duration::from_millis(250);
/// The p99 latency of tenant requests that background I/O must not push a disk beyond, until the blueprint's own
/// objective is known.
pub const DEFAULT_LATENCY_OBJECTIVE: Duration = Duration::from_millis(250);
/// Concurrent background operations on one disk.
pub const BACKGROUND_OPERATIONS_MAX: u32 = 16;
/// Limits how far background I/O on a disk is throttled. The pause after an operation is at most its size divided by
/// this rate.
pub const BACKGROUND_BYTES_PER_SECOND_MIN: u64 = 16 << 20;
/// Longest time until a job notices a new disk.
pub const DISK_JOB_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Concurrent repairs for each disk of a node. Each holds one chunk in memory.
pub const REPAIRS_PER_DISK: usize = 4;
/// Memory for the chunks that a node is repairing.
pub const REPAIR_MEMORY_BYTES_MAX: usize = 512 << 20;
/// The next round of repair starts without a pause after a round that made this many copies.
pub const REPAIR_COPIES_TO_SKIP_PAUSE: usize = 256;
/// The reported rate of repair is the average over this time.
pub const REPAIR_RATE_WINDOW: Duration = Duration::from_secs(60);
/// Interval between checks whether tenants use the disk.
pub const BUSY_SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// Rate of tenants' operations above which the disk counts as busy.
pub const BUSY_OPERATIONS_PER_SECOND: u64 = 2;
/// The highest rate of scrub on one disk.
pub const SCRUB_BYTES_PER_SECOND_MAX: u64 = 256 << 20;
/// The minimum rate of scrub while tenants do not use the disk.
pub const SCRUB_IDLE_BYTES_PER_SECOND: u64 = 32 << 20;
/// Timeout for reading one chunk.
pub const SCRUB_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between saves of scrub's progress.
pub const SCRUB_SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between checks for missing copies.
pub const REPAIR_INTERVAL: Duration = Duration::from_secs(1);
/// How long a repair round keeps starting repairs. Each round sorts the missing copies anew, so that the chunks most at
/// risk are repaired first.
pub const REPAIR_ROUND_DURATION: Duration = Duration::from_secs(30);
/// Rate of repair for each disk while tenants' requests queue for admission to the node.
pub const REPAIR_BYTES_PER_SECOND_MIN: u64 = 16 << 20;
/// Timeout for making one copy.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for asking a peer which chunks it has, or the index whether they are needed.
pub const CHUNK_QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Payload that one step of compaction copies.
pub const COMPACTION_STEP_BYTES: u64 = 64 << 20;
/// Pause when another step of compaction would achieve nothing.
pub const COMPACTION_INTERVAL: Duration = Duration::from_secs(5);
/// The rate of compaction on each disk when the setting `cell.compaction` is `gentle`, or while tenants' requests queue
/// for admission to the node.
pub const COMPACTION_THROTTLED_BYTES_PER_SECOND: u64 = 16 << 20;
/// Timeout for asking the index whether the records of an extent in trash are needed.
pub const TRASH_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between checks whether a pass of lifecycle rules is due.
pub const LIFECYCLE_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// How long a leader waits for a follower to start a pass, so that the leader is free for tenants' writes.
pub const LIFECYCLE_LEADER_WAIT: Duration = Duration::from_secs(15 * 60);
/// The maximum number of expirations, and of transitions, in one page of a lifecycle pass. Equals the number of keys
/// that one command can delete.
pub const LIFECYCLE_ACTIONS_PER_PAGE: usize = DELETE_COMMAND_KEYS_MAX;
/// A page of a lifecycle pass also ends once its storage class transitions rewrite this many bytes of object records.
/// One record can list ten thousand parts.
pub const TRANSITIONED_BYTES_PER_PAGE: usize = 256 << 10;
/// Timeout for one command of a lifecycle pass.
pub const LIFECYCLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts for each command of a lifecycle pass.
pub const LIFECYCLE_ATTEMPTS: usize = 10;
/// The damaged copies and shards that a node remembers across a restart. Scrub finds any others again.
pub const SAVED_DAMAGED_CHUNKS_MAX: usize = 32_768;
/// How many of the remembered damaged copies and shards are verified again before each round of repair.
pub const DAMAGE_RECHECKS_PER_ROUND: usize = 256;
/// How often a node looks for data disks that have no label yet.
pub const DISK_LABEL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a cell whose index was recovered from an older state keeps the chunks that the index has no record of.
pub const RECOVERY_CHUNK_RETENTION: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The number of upload epochs that are skipped when a cell's index is recovered. It exceeds the number that the lost
/// changes can have opened, so that no blob id is reused.
pub const RECOVERY_EPOCHS_SKIPPED: u64 = 1 << 24;
