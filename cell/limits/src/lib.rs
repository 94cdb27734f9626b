//! Defines all numeric limits of a cell. A limit is in this file if several parts of the cell need it, and otherwise in
//! the module for its part.

mod admission;
pub mod archive;
mod chunks;
pub mod coding;
pub mod dedup;
pub mod encryption;
pub mod endpoint;
pub mod feeds;
pub mod identity_providers;
mod index;
mod jobs;
pub mod journals;
pub mod minio_admin;
pub mod moves;
pub mod named_keys;
pub mod notifications;
pub mod packs;
mod quarantine;
pub mod queue_maintenance;
pub mod queue_requests;
pub mod queues;
pub mod restrictions;
mod s3;
pub mod sns;
pub mod space;
pub mod sqs;
pub mod standalone;
pub mod undo;
pub mod usage;
pub mod vouchers;

pub use self::{admission::*, chunks::*, index::*, jobs::*, quarantine::*, s3::*};

use std::time::Duration;

/// The largest single PUT, part or copy: 5 GiB, as in S3.
pub const PART_BYTES_MAX: u64 = 5 << 30;
/// Parts of one upload are numbered 1 to this, as in S3.
pub const PART_NUMBER_MAX: u16 = 10_000;
/// Keys, versions, uploads or parts of one listing page, as in S3.
pub const LIST_KEYS_MAX: usize = 1_000;
/// Tags of a bucket, as in S3.
pub const BUCKET_TAGS_MAX: usize = 50;
/// The largest difference at which two clocks still count as agreeing.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
/// The largest command. A CompleteUpload of 10,000 parts fits.
pub const RAFT_ENTRY_BYTES_MAX: usize = 1 << 20;
/// The largest body that a blueprint may store in the index. Many must fit one Raft entry, so that entries batch.
pub const INLINE_BYTES_MAX: usize = 64 << 10;
const _: () = assert!(INLINE_BYTES_MAX * 16 <= RAFT_ENTRY_BYTES_MAX);
/// Timeout for committing a command to the index. For a request with a body, it is counted from the end of the body,
/// since the client decides how long sending takes.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Keys that one command deletes. This many fit in one Raft entry, however long they are.
pub const DELETE_COMMAND_KEYS_MAX: usize = 250;
const _: () = assert!(DELETE_COMMAND_KEYS_MAX * (1_024 + 256) <= RAFT_ENTRY_BYTES_MAX);
/// How long a router may stall while reading a response or sending a body, and how far it may fall behind the minimum
/// rate. Much longer than the router's own limits for slow clients: otherwise the cell would abort such requests first,
/// and appear broken to the router.
pub const ROUTER_STALL_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Size of the file that reserves space for startup, taken from the disk's reserve of 1 GiB. A node that cannot start
/// for lack of space deletes the file, because opening the index flushes up to 128 MiB of its write-ahead log and
/// creates new files.
pub const STARTUP_RESERVE_BYTES: u64 = 256 << 20;
/// Interval between checks whether there is space to recreate the startup reserve file.
pub const STARTUP_RESERVE_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// A development node scales the startup reserve file with its write-ahead log while this much is free beyond the
/// disk's reserve.
pub const STARTUP_RESERVE_SCALING_FREE_BYTES: u64 = 2 << 30;
/// The smallest size of a startup reserve file that is scaled with the write-ahead log. It applies while the log is
/// shorter than [`STARTUP_RESERVE_STEP_BYTES`].
pub const STARTUP_RESERVE_BYTES_MIN: u64 = 4 << 20;
pub const STARTUP_RESERVE_STEP_BYTES: u64 = 1 << 20;
/// Interval between adjustments of a startup reserve file that is scaled with the write-ahead log.
pub const STARTUP_RESERVE_RESIZE_INTERVAL: Duration = Duration::from_secs(2);
/// A write-ahead log is idle if it grows by at most this many bytes during [`IDLE_WAL_SAMPLES`] adjustments of the
/// startup reserve file.
pub const IDLE_WAL_GROWTH_BYTES: u64 = 256 << 10;
pub const IDLE_WAL_SAMPLES: u32 = 10;
/// Size of a request body of the admin API.
pub const ADMIN_BODY_BYTES_MAX: usize = 64 << 10;
/// The maximum size of the request with which the control plane stores, in a cell, the information that it needs for
/// its own recovery. This includes the list of the fleet's cells.
pub const FLEET_RECOVERY_DATA_BYTES_MAX: usize = 896 << 10;
/// The maximum size of one account's restrictions, as JSON.
pub const RESTRICTIONS_BODY_BYTES_MAX: usize = 2 << 20;
/// A page of restrictions includes no further account once it has reached this size.
pub const RESTRICTIONS_PAGE_BYTES: usize = 32 << 10;
/// The maximum number of accounts that a node's summary of restrictions lists in each category, such as accounts with
/// paused rules or unsent writes.
pub const ACCOUNTS_NEEDING_ACTION_MAX: usize = 64;
/// The number of sessions and share links that an account can revoke within eight days. Sign-outs may use at most half
/// of this limit.
pub const REVOKED_SESSIONS_MAX: usize = 4_096;
/// How long a node waits for a peer's part of the status summary that the cell reports to the control plane. The
/// control plane waits twice as long for the whole summary.
pub const PEER_SUMMARY_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout of a call of the admin API.
pub const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Extents that a storage report lists individually. The control plane fetches the report every few seconds.
pub const EXTENTS_LISTED_MAX: usize = 2_048;
/// How long the total capacity that accounts have reserved is cached. Computing it reads every account.
pub const RESERVATIONS_CACHE_TTL: Duration = Duration::from_secs(10);
/// Versions to which lifecycle rules are applied at once.
pub const LIFECYCLE_ROWS_PER_PAGE: usize = 10_000;
/// The number of keys that the preview of an imported bucket's lifecycle rules reports for each rule.
pub const IMPORT_EXAMPLE_KEYS_PER_RULE: usize = 3;
/// Timeout for background work to finish when the process shuts down.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// The object quota of the account that is used for probes (synthetic requests). It holds one small object per router
/// at a time.
pub const PROBE_OBJECTS_MAX: u64 = 10_000;
/// The byte quota of the account for probes.
pub const PROBE_BYTES_MAX: u64 = 16 << 20;
