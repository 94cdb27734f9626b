//! Bounds of writing and reading backups.

use std::time::Duration;

/// A pack is written once it has this size. The last one before an index may be smaller.
pub const PACK_BYTES: usize = 64 << 20;
/// An index is written once its pages have this size, or after so long. An interrupted backup goes on from the last one.
pub const INDEX_BYTES: usize = 64 << 20;
pub const INDEX_EVERY: Duration = Duration::from_secs(60);
/// Size of the summary in front of an index, and of any one read.
pub const READ_BYTES_MAX: usize = 32 << 20;
/// Blobs of at least this size are stored once in a chain, up to so many. Smaller blobs that objects share may take the first half of the places.
pub const KNOWN_BLOB_BYTES: u64 = 1 << 20;
pub const KNOWN_BLOBS_MAX: usize = 2 << 20;
/// Tries of one page. Its objects may be deleted while it is read.
pub const PAGE_TRIES: usize = 5;
/// Names in one listing of the target, and requests for them.
pub const NAMES_MAX: usize = 1 << 20;
pub const LIST_REQUESTS_MAX: usize = 4_096;
/// Timeout of one request to an S3 store, and its tries.
pub const STORE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
pub const STORE_TRIES: u32 = 4;
pub const STORE_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Limits of one request for the credentials of a role.
pub const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(5);
pub const CREDENTIALS_BYTES_MAX: usize = 64 << 10;
/// Credentials are renewed this long before they expire. EC2 offers new ones at least five minutes ahead.
pub const CREDENTIALS_RENEWAL_MARGIN: Duration = Duration::from_secs(4 * 60);
/// Summaries or pages that are read at once.
pub const SUMMARIES_AT_ONCE: usize = 16;
/// Missing or short files that a worker reports for the control plane to check.
pub const GAPS_MAX: usize = 100;
/// Interval at which a backup reports its progress.
pub const BYTES_REPORTED_EVERY: Duration = Duration::from_millis(500);
/// Pause before a worker continues an interrupted backup by itself. It doubles up to [`BACKUP_RETRY_PAUSE`].
pub const WRITE_RETRY_PAUSE_FIRST: Duration = Duration::from_secs(1);
/// Interval between two searches for new accounts and drills, and the pause after a backup that has failed.
pub const DUE_LOOK: Duration = Duration::from_secs(60);
pub const BACKUP_RETRY_PAUSE: Duration = Duration::from_secs(5 * 60);
pub const RESTORE_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Objects that a restore stores at once, and keys that it tells apart in memory.
pub const OBJECTS_AT_ONCE: usize = 8;
pub const KEYS_MAX: usize = 10_000_000;
/// What a restore names of all that it has left out.
pub const NAMED_MAX: usize = 100;
/// The longest interval of backups, and the most days of the other settings.
pub const EVERY_HOURS_MAX: u32 = 7 * 24;
pub const DAYS_MAX: u32 = 3_650;
/// The skipped chunks that an index lists. A complete chain with this many is not extended.
pub const SKIPPED_CHUNKS_MAX: usize = 4_096;
