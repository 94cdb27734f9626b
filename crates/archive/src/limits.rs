//! Limits and timeouts of the archive client.

use std::time::Duration;

/// The number of batches, or parts of one file, that are processed concurrently.
pub const CONCURRENT_TASKS_MAX: usize = 4;
/// Files up to this size are sent unsplit, in batches. Larger files are split into pieces, the content-defined units of
/// deduplication.
pub const SMALL_FILE_BYTES_MAX: u64 = 256 << 10;
/// The size of an uploaded part or a downloaded range.
pub const PART_BYTES: u64 = 8 << 20;
/// The part size is increased so that a file has at most about this many parts. This leaves a margin below S3's limit
/// of 10,000, because parts end early at a piece boundary.
pub const PARTS_MAX: u64 = 9_000;
pub const RESPONSE_BYTES_MAX: usize = 2 * PART_BYTES as usize;
/// To find duplicates, the client keeps the pieces of a file's object in the previous archive that lie within this
/// distance of the offset that is being uploaded.
pub const PIECE_WINDOW_BYTES: u64 = 2 << 30;

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
/// A `credential_process` runs again this long before its credentials expire, but at most once per
/// `CREDENTIAL_PROCESS_INTERVAL_MIN`.
pub const CREDENTIALS_RENEWAL_MARGIN: Duration = Duration::from_secs(600);
pub const CREDENTIAL_PROCESS_INTERVAL_MIN: Duration = Duration::from_secs(30);
/// The maximum number of attempts for a failing request. If the server is unavailable, `ATTEMPTS_WHILE_UNAVAILABLE_MAX`
/// applies instead, so that retries continue for about two minutes.
pub const ATTEMPTS_MAX: u32 = 6;
pub const ATTEMPTS_WHILE_UNAVAILABLE_MAX: u32 = 24;
pub const RETRY_PAUSE_MIN: Duration = Duration::from_millis(25);
pub const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// How many times a rejected batch of server-side copies is reduced and retried before its files are uploaded instead.
pub const COPY_RETRIES_MAX: u32 = 12;

pub const KEY_BYTES_MAX: usize = 1_024;
pub const ARCHIVE_NAME_BYTES_MAX: usize = 512;
pub const PATH_BYTES_MAX: usize = 32 << 10;
/// The maximum size of a file's POSIX ACL. It holds about 500 users and groups, which is the limit of ext4.
pub const ACL_BYTES_MAX: usize = 4 << 10;
/// The maximum length of a line in an archive manifest. Escaping can triple the size of a path.
pub const LINE_BYTES_MAX: u64 = 4 * PATH_BYTES_MAX as u64;
pub const HEADER_BYTES_MAX: u64 = 16 << 10;
/// The maximum number of ranges of an archive manifest that are sent as references to the previous manifest.
pub const SHARED_RANGES_MAX: usize = 100_000;
pub const SHARED_RANGE_BYTES_MIN: u64 = 1 << 10;

/// The maximum number of directory entries that are sorted in memory. A larger directory is read in several passes.
pub const SORTED_NAMES_MAX: usize = if cfg!(test) { 3 } else { 250_000 };
/// A file can change twice within this time and keep the same ctime. The fine value applies to file systems with
/// sub-second timestamps, and the coarse value to the others.
pub const FINE_CTIME_RESOLUTION_MS: i64 = 50;
pub const COARSE_CTIME_RESOLUTION_MS: i64 = 2_000;
/// Blocks of zeros of this size are restored as holes.
pub const SPARSE_BLOCK_BYTES: usize = 64 << 10;

pub const ARCHIVES_LISTED_MAX: usize = 100_000;
/// The number of recent archives that are searched for a previous archive of the same directory.
pub const PREVIOUS_CANDIDATES_MAX: usize = 100;
/// The maximum number of problems, such as unreadable files, that a command's result lists. All problems are printed
/// when they occur.
pub const PROBLEMS_KEPT_MAX: usize = 100;
/// The deduplication estimate keeps at most this many distinct pieces in memory, and samples them if there are more.
pub const SAMPLE_PIECES_MAX: usize = if cfg!(test) { 1_000 } else { 800_000 };
/// With the standard blueprints, objects up to this size are not deduplicated.
pub const INLINE_BYTES_MAX: u64 = 16 << 10;
