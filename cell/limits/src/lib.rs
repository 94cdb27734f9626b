//! Every bound in the cell. A number that bounds something lives here or nowhere: here if several parts of the cell need it, otherwise in the file of
//! its part.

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
pub mod moves;
pub mod named_keys;
pub mod notifications;
pub mod packs;
mod poison;
pub mod queue_requests;
pub mod queue_upkeep;
pub mod queues;
mod s3;
pub mod sns;
pub mod sqs;
pub mod undo;
pub mod usage;

pub use self::{admission::*, chunks::*, index::*, jobs::*, poison::*, s3::*};

use std::time::Duration;

/// The largest single PUT, part or copy: 5 GiB, as in S3.
pub const PART_BYTES_MAX: u64 = 5 << 30;
/// Parts of one upload are numbered 1 to this, as in S3.
pub const PART_NUMBER_MAX: u16 = 10_000;
/// Keys, versions, uploads or parts of one listing page, as in S3.
pub const LIST_KEYS_MAX: usize = 1_000;
/// Tags of a bucket, as in S3.
pub const BUCKET_TAGS_MAX: usize = 50;
/// Clocks that differ by more disagree.
pub const CLOCKS_AGREE: Duration = Duration::from_secs(60);
/// The largest command. A CompleteUpload of 10,000 parts fits.
pub const RAFT_ENTRY_BYTES_MAX: usize = 1 << 20;
/// The largest body that a blueprint may store in the index. Many must fit one Raft entry, so that entries batch.
pub const INLINE_BYTES_MAX: usize = 64 << 10;
const _: () = assert!(INLINE_BYTES_MAX * 16 <= RAFT_ENTRY_BYTES_MAX);
/// Timeout for the commit of a request with a body. Counted from the end of the body, since the client decides how long that takes.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Keys that one command deletes. So many fit one Raft entry, however long they are.
pub const DELETE_COMMAND_KEYS_MAX: usize = 250;
const _: () = assert!(DELETE_COMMAND_KEYS_MAX * (1_024 + 256) <= RAFT_ENTRY_BYTES_MAX);
/// How long a router may stall in reading an answer or sending a body, and how far it may fall behind the least rate. Much longer than the
/// router's own limits for slow clients: otherwise the cell would end such requests first, and look broken to the router.
pub const ROUTER_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Size of the file that reserves space for a start, taken from the disk's reserve of 1 GiB. A node that cannot start for lack of space
/// deletes it: opening the index flushes up to 128 MiB of its write-ahead log and begins new files.
pub const START_ROOM_BYTES: u64 = 256 << 20;
/// Interval between checks whether there is space to create that file again.
pub const START_ROOM_LOOK: Duration = Duration::from_secs(60);
/// A development node scales that file with its write-ahead log while this much is free beyond the disk's reserve.
pub const START_ROOM_AMPLE_BYTES: u64 = 2 << 30;
/// The size of a scaled file while the write-ahead log is shorter than one step.
pub const START_ROOM_BYTES_MIN: u64 = 4 << 20;
pub const START_ROOM_STEP_BYTES: u64 = 1 << 20;
/// Interval between adjustments of a scaled file.
pub const START_ROOM_SCALED_LOOK: Duration = Duration::from_secs(2);
/// A write-ahead log is idle if it grows by at most this many bytes during this many adjustments.
pub const IDLE_WAL_GROWTH_BYTES: u64 = 256 << 10;
pub const IDLE_WAL_LOOKS: u32 = 10;
/// Size of a request body of the admin API.
pub const ADMIN_BODY_BYTES_MAX: usize = 64 << 10;
/// The same for the control plane's recovery notes, which list the cells of the fleet.
pub const FLEET_NOTES_BYTES_MAX: usize = 896 << 10;
/// The restrictions of one account, as JSON.
pub const RESTRICTIONS_BODY_BYTES_MAX: usize = 2 << 20;
/// A list of restrictions ends with the account that reaches this size.
pub const RESTRICTIONS_PAGE_BYTES: usize = 32 << 10;
/// The accounts of each kind that a node's summary lists.
pub const PENDING_ACCOUNTS_MAX: usize = 64;
/// The sessions and share links that an account can revoke in eight days. Signing out can use half of them.
pub const REVOKED_SESSIONS_MAX: usize = 4_096;
/// How long a node waits for a peer's part of the cell's summary. The control plane waits twice as long for the whole.
pub const PEER_SUMMARY_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout of a call of the admin API.
pub const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Extents that a storage report lists individually. The control plane fetches the report every few seconds.
pub const EXTENTS_LISTED: usize = 2_048;
/// How long the sum of the accounts' reservations is cached: counting it reads every account.
pub const RESERVED_FRESH: Duration = Duration::from_secs(10);
/// Versions to which rules are applied at once.
pub const LIFECYCLE_ROWS_PER_PAGE: usize = 10_000;
/// Timeout for background work to end when the process is told to stop.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// The quota of the account for probes, which has one small object for each router at a time.
pub const PROBE_OBJECTS_MAX: u64 = 10_000;
/// The same in bytes.
pub const PROBE_BYTES_MAX: u64 = 16 << 20;
