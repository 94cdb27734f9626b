//! Bounds of the cell's part in moving an account.

use super::{CHUNK_BYTES_MAX, PART_NUMBER_MAX, RAFT_ENTRY_BYTES_MAX, dedup::UPLOAD_WEIGHT_MAX};
use std::time::Duration;

/// Inline bodies of one page that are stored as chunks at once.
pub const SPILLS_AT_ONCE: usize = 32;
/// Exported blobs whose account a node remembers. The node holds up to twice as many.
pub const EXPORTED_BLOBS_KEPT: usize = 65_536;
/// Other cells for which a node caches the result of the key agreement.
pub const SHARED_SECRETS_MAX: usize = 4_096;
/// Rows of one page. Applying them delays the writes of other accounts.
pub const PAGE_ROWS_MAX: usize = 512;
/// Size of a page's rows and inline bodies, unless it has only one row. The target adds the origins of blobs.
pub const PAGE_BYTES_MAX: usize = 256 << 10;
const _: () = assert!(PAGE_BYTES_MAX * 3 <= RAFT_ENTRY_BYTES_MAX);
/// The same for a page with a large row of format 14, such as an object with a manifest. Commands of that format may be larger.
pub const LARGE_PAGE_BYTES_MAX: usize = 1_280 << 10;
const _: () = assert!(LARGE_PAGE_BYTES_MAX * 3 <= bulkhead_replica::limits::RAFT_ENTRY_BYTES_MAX);
/// The largest record of an object, with its origins. Weights are estimates, and each part adds a segment, a run and a checksum.
const RECORD_BYTES_MAX: usize = UPLOAD_WEIGHT_MAX as usize * 5 / 4 + PART_NUMBER_MAX as usize * 144;
const _: () = assert!(PAGE_BYTES_MAX * 3 + RECORD_BYTES_MAX <= bulkhead_replica::limits::RAFT_ENTRY_BYTES_MAX);
/// What a row may take in a page beyond its size in the feed: its inline body, later tags, and its bucket.
pub const ROW_GROWTH_MAX: usize = 32 << 10;
/// A page takes no further objects or entries of the feed once its blobs have this size.
pub const PAGE_BLOB_BYTES: u64 = 32 << 20;
/// The target usually has most packs of a manifest already. They count with the length of its object, but with at least this fraction of their size.
pub const PAGE_PACK_FRACTION: u64 = 16;
/// Bytes of the feed that one page covers.
pub const PAGE_FEED_BYTES: usize = 2 << 20;
/// A call takes no further page after this size or time.
pub const BATCH_BYTES: usize = 4 << 20;
pub const BATCH_TIME: Duration = Duration::from_secs(2);
const _: () = assert!((BATCH_BYTES + RECORD_BYTES_MAX) * 2 <= bulkhead_moves::limits::MESSAGE_BYTES_MAX);
/// Blobs of one batch that are stored ahead of their pages.
pub const STAGED_BLOBS_MAX: usize = 10_240;
/// A follower's position is written down when it has read so many entries, or after so long.
pub const READ_NOTED_ENTRIES: u64 = 128;
pub const READ_NOTED_EVERY: Duration = Duration::from_secs(60 * 60);
/// How long a node keeps a page for whose chunks it waits, after the last one came.
pub const ARRIVAL_KEPT: Duration = Duration::from_secs(60);
/// Pages and objects for whose chunks a node waits at once, and those of one account among them.
pub const ARRIVALS_MAX: usize = 256;
pub const ARRIVALS_PER_ACCOUNT_MAX: usize = 64;
/// Pages and batches among the arrivals of one account. Two workers on the same copy must not displace each other's.
pub const PAGE_ARRIVALS_MAX: usize = 2 * (bulkhead_moves::limits::BATCHES_PER_RUN + 1);
/// Destination buckets in the replication rules of one bucket.
pub const DESTINATIONS_MAX: usize = 16;
/// Queues of replication that a cell names at once, versions in one answer, and their size after which it takes no more.
pub const QUEUES_MAX: usize = 4_096;
pub const QUEUED_MAX: usize = 128;
pub const QUEUED_BYTES: usize = 2 << 20;
/// Replicating accounts in one answer, and the destination buckets that are listed for each.
pub const SOURCES_PER_CALL: usize = 512;
pub const LISTED_DESTINATIONS_MAX: usize = 256;
/// Unsent changes in one answer, after which it takes no further entry of the feed.
pub const UNSENT_PER_CALL: usize = 256;
/// Rescued messages that a node remembers, at 56 bytes each. A forgotten message may be delivered again.
pub const RESCUES_REMEMBERED_MAX: usize = 250_000;
/// Days for which a version that a failover left behind is kept, unless it is locked for longer.
pub const UNSENT_KEPT_DAYS: u32 = 30;
/// How long the target waits for its clock to reach the source's. Versions are ordered by their times.
pub const CLOCK_AWAITED: Duration = Duration::from_secs(1);
/// Commands that one call spends on digests.
pub const SUMS_PER_CALL: usize = 8;
/// Rows and chunk bytes that one call of an inspection reads.
pub const INSPECTED_ROWS: usize = 256;
pub const INSPECTED_BYTES: u64 = 16 << 20;
/// Shared blobs of all accounts that one call of an inspection examines.
pub const INSPECTED_SHARED_BLOBS: usize = 65_536;
/// How long a transfer waits for a lost chunk to be repaired or found unrecoverable, and how often it reads the chunk again.
pub const LOST_CHUNK_AWAITED: Duration = Duration::from_secs(5);
pub const LOST_CHUNK_LOOK: Duration = Duration::from_millis(250);
const _: () = assert!(LOST_CHUNK_AWAITED.as_millis() * 2 <= bulkhead_moves::limits::CALL_TIMEOUT.as_millis());
/// Lost chunks that a node lists at once.
pub const LOST_CHUNKS_LISTED: usize = 256;
/// Objects that a node lists for all lost chunks of shared blobs together.
pub const HOLDERS_LISTED: usize = 16 * LOST_CHUNKS_LISTED;
/// Pages of rows that a node searches for such objects each time it lists its lost chunks.
pub const HOLDER_PAGES_PER_CALL: usize = 64;
/// A node is busy when tenants use more of its concurrency limit.
pub const BUSY_PERCENT: u64 = 50;
/// A node is also busy for this long once so many stages of tenants' requests, and over 1% of them, were slow within that time.
pub const BUSY_PERIOD: Duration = Duration::from_secs(2);
pub const BUSY_SLOW_STAGES: u64 = 10;
/// Interval between checks whether the uploads that a fence waits for have ended.
pub const UPLOADS_LOOK: Duration = Duration::from_millis(2);
/// Interval between checks for rows of discarded copies, and the pause between two commands that delete some.
pub const SWEEP_LOOK: Duration = Duration::from_secs(2);
pub const SWEEP_PAUSE: Duration = Duration::from_millis(5);
/// Accounts that a cell names as its largest.
pub const LARGEST_MAX: usize = 8;

const _: () = assert!(CHUNK_BYTES_MAX as usize + (1 << 20) <= bulkhead_moves::limits::MESSAGE_BYTES_MAX);

/// The periods in the summary of an account's deliveries to one replication destination.
pub const DELIVERY_PERIODS_MAX: usize = 64;
/// The versions that one call examines for lost replicas. With their keys, they must fit into a command.
pub const RESEND_VERSIONS_PER_CALL: usize = 500;
/// More than the clocks of two cells differ.
pub const CLOCK_MARGIN: Duration = Duration::from_secs(60);
