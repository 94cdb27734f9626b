//! Limits of the cell's part in moving or copying an account to another cell. The account is transferred in sets of
//! index rows called pages, together with the blobs that those rows reference. One call transfers a batch of pages.
//! Later changes are read from the account's change feed.

use super::{CHUNK_BYTES_MAX, PART_NUMBER_MAX, RAFT_ENTRY_BYTES_MAX, dedup::UPLOAD_MANIFEST_BYTES_MAX};
use std::time::Duration;

/// The number of inline bodies of a page that the target writes to chunks concurrently, if they are too large for its
/// index.
pub const CONCURRENT_INLINE_CONVERSIONS_MAX: usize = 32;
/// The number of exported blobs for which a node remembers the owning account. The cache may grow to twice this size.
pub const EXPORTED_BLOBS_CACHED: usize = 65_536;
/// The number of other cells for which a node caches the secret that it shares with them, which results from a key
/// agreement.
pub const SHARED_SECRETS_MAX: usize = 4_096;
/// Rows of one page. Applying them delays the writes of other accounts.
pub const PAGE_ROWS_MAX: usize = 512;
/// The maximum size of a page's rows and inline bodies, unless it has only one row. The command that imports the page
/// is larger, because the target cell adds each blob's origin id (the id under which the blob was encrypted).
pub const PAGE_BYTES_MAX: usize = 256 << 10;
const _: () = assert!(PAGE_BYTES_MAX * 3 <= RAFT_ENTRY_BYTES_MAX);
/// The maximum size of a page that has a large row of data format 14, such as an object with a manifest. Commands of
/// that format may be larger.
pub const LARGE_PAGE_BYTES_MAX: usize = 1_280 << 10;
const _: () = assert!(LARGE_PAGE_BYTES_MAX * 3 <= bulkhead_raft_store::limits::RAFT_ENTRY_BYTES_MAX);
/// The maximum size of an object's record, including the origin ids of its blobs. It has a margin because the sizes of
/// manifests are estimates, and because each part adds a segment, a run and a checksum.
const RECORD_BYTES_MAX: usize = UPLOAD_MANIFEST_BYTES_MAX as usize * 5 / 4 + PART_NUMBER_MAX as usize * 144;
const _: () = assert!(PAGE_BYTES_MAX * 3 + RECORD_BYTES_MAX <= bulkhead_raft_store::limits::RAFT_ENTRY_BYTES_MAX);
/// How much larger a row may be in a page than in its change feed entry. The page adds its inline body, any tags that
/// were set later, and its bucket.
pub const ROW_GROWTH_BYTES_MAX: usize = 32 << 10;
/// A page accepts no further objects or change feed entries once its blobs have this size.
pub const PAGE_BLOB_BYTES: u64 = 32 << 20;
/// Used to estimate how much data a deduplicated object adds to a page. The target usually has most of the object's
/// shared blobs (packs) already, so the packs count as only the length of the object. This discount reduces their size
/// by at most this factor.
pub const PACK_DISCOUNT_FACTOR_MAX: u64 = 16;
/// The maximum size of the change feed entries that one page covers.
pub const PAGE_FEED_BYTES: usize = 2 << 20;
/// A call adds no further page after this size or time.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
pub const BATCH_DURATION_MAX: Duration = Duration::from_secs(2);
const _: () = assert!((BATCH_BYTES_MAX + RECORD_BYTES_MAX) * 2 <= bulkhead_transfer::limits::MESSAGE_BYTES_MAX);
/// The maximum number of blobs of one batch that are stored before their pages are imported.
pub const STAGED_BLOBS_MAX: usize = 10_240;
/// A feed consumer's position is saved when it has read this many entries, or after [`FEED_POSITION_SAVE_INTERVAL`].
pub const FEED_POSITION_SAVE_ENTRIES: u64 = 128;
pub const FEED_POSITION_SAVE_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// How long a node keeps a page that is waiting for its chunks, after the last chunk arrived.
pub const PENDING_IMPORT_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of pending imports (incoming pages and objects that wait for their chunks) on a node, in total
/// and per account.
pub const PENDING_IMPORTS_MAX: usize = 256;
pub const PENDING_IMPORTS_PER_ACCOUNT_MAX: usize = 64;
/// The maximum number of pages and batches among one account's pending imports. It is large enough that two workers
/// that copy the same account do not evict each other's entries.
pub const PENDING_PAGES_PER_ACCOUNT_MAX: usize = 2 * (bulkhead_transfer::limits::BATCHES_PER_PASS_MAX + 1);
/// The most scans of backup chains that a node keeps, and how long it keeps an unused one. A scan is unused while the
/// chunks of one object arrive, which can take hours.
pub const CHAIN_SCANS_MAX: usize = 64;
pub const CHAIN_SCAN_IDLE_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// The most rows that a scan remembers while it computes the digests of a backup. Each takes about 15 bytes of memory.
/// A chain with more rows is read in several passes.
pub const COMPARED_ROWS_PER_PASS_MAX: usize = 2_000_000;
/// Destination buckets in the replication rules of one bucket.
pub const REPLICATION_DESTINATIONS_MAX: usize = 16;
/// Replication queues that a cell lists at once. One response has at most [`QUEUED_VERSIONS_PER_CALL`] versions, and
/// includes no more after [`QUEUED_BYTES_PER_CALL`].
pub const LISTED_QUEUES_MAX: usize = 4_096;
pub const QUEUED_VERSIONS_PER_CALL: usize = 128;
pub const QUEUED_BYTES_PER_CALL: usize = 2 << 20;
/// Replicating accounts in one response, and the destination buckets that are listed for each.
pub const REPLICATING_ACCOUNTS_PER_CALL: usize = 512;
pub const LISTED_DESTINATIONS_MAX: usize = 256;
/// A response includes no further change feed entry once it lists this many unsent writes (writes that had not reached
/// the standby before a failover).
pub const UNSENT_WRITES_PER_CALL: usize = 256;
/// The number of queue messages that a node remembers having recovered after a failover, at 56 bytes each. A forgotten
/// message may be delivered again.
pub const REMEMBERED_UNSENT_WRITES_MAX: usize = 250_000;
/// The number of days for which a version that had not reached the standby before a failover is kept, unless it is
/// locked for longer.
pub const UNSENT_RETENTION_DAYS: u32 = 30;
/// How long the target waits for its clock to catch up with the source's. This is needed because versions are ordered
/// by their timestamps.
pub const CLOCK_WAIT_MAX: Duration = Duration::from_secs(1);
/// The maximum number of commands that one call executes to compute bucket digests (checksums of a bucket's rows).
pub const DIGEST_COMMANDS_PER_CALL: usize = 8;
/// The maximum number of rows, and of chunk bytes, that one call reads when it inspects (verifies) an account's data.
pub const VERIFY_ROWS_PER_CALL: usize = 256;
pub const VERIFY_BYTES_PER_CALL: u64 = 16 << 20;
/// The number of shared blobs, from any account, that one such verification call examines.
pub const VERIFY_SHARED_BLOBS_PER_CALL: usize = 65_536;
/// How long a transfer waits for a lost chunk to be repaired or found unrecoverable, and how often it reads the chunk
/// again.
pub const LOST_CHUNK_WAIT_MAX: Duration = Duration::from_secs(5);
pub const LOST_CHUNK_POLL_INTERVAL: Duration = Duration::from_millis(250);
const _: () = assert!(LOST_CHUNK_WAIT_MAX.as_millis() * 2 <= bulkhead_transfer::limits::CALL_TIMEOUT.as_millis());
/// Lost chunks that a node lists at once.
pub const LISTED_LOST_CHUNKS_MAX: usize = 256;
/// Objects that a node lists for all lost chunks of shared blobs together.
pub const AFFECTED_OBJECTS_LISTED: usize = 16 * LISTED_LOST_CHUNKS_MAX;
/// The maximum number of pages of rows that a node scans to find the objects with lost chunks, each time it lists those
/// chunks.
pub const AFFECTED_OBJECT_PAGES_PER_CALL: usize = 64;
/// The total size of the rows that a node remembers from one such scan, to prove that no object needs a lost chunk.
pub const UNAFFECTED_ROW_BYTES_MAX: usize = AFFECTED_OBJECT_PAGES_PER_CALL * PAGE_BYTES_MAX;
/// A node is busy when tenants use more than this percentage of its concurrency limit.
pub const BUSY_UTILISATION_PERCENT: u64 = 50;
/// A node also counts as busy for this long if, within a period of this length, at least
/// [`TAIL_LATENCY_SLOW_STAGES_MIN`] stages (separately admitted steps) of tenant requests were slow, and these were
/// more than 1% of all stages.
pub const TAIL_LATENCY_WINDOW: Duration = Duration::from_secs(2);
pub const TAIL_LATENCY_SLOW_STAGES_MIN: u64 = 10;
/// The interval between checks whether an account's running uploads have finished, before the account is fenced
/// (blocked) for a move.
pub const UPLOADS_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The interval between checks for leftover rows of discarded account copies, and the pause between two commands that
/// delete such rows.
pub const ROW_CLEANUP_POLL_INTERVAL: Duration = Duration::from_secs(2);
pub const ROW_CLEANUP_PAUSE: Duration = Duration::from_millis(5);
/// The number of largest accounts that a cell reports.
pub const LARGEST_ACCOUNTS_MAX: usize = 8;

const _: () = assert!(CHUNK_BYTES_MAX as usize + (1 << 20) <= bulkhead_transfer::limits::MESSAGE_BYTES_MAX);

/// The maximum number of time periods in the summary of what an account has replicated to one destination.
pub const REPLICATION_SUMMARY_PERIODS_MAX: usize = 64;
/// The versions that one call examines for lost replicas. With their keys, they must fit into a command.
pub const RESEND_VERSIONS_PER_CALL: usize = 500;
/// An upper bound on the difference between the clocks of two cells.
pub const CROSS_CELL_CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
