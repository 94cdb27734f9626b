//! Bounds of the client.

use std::time::Duration;

/// Batches, or parts of one file, that are in progress at a time.
pub const WORKERS: usize = 4;
/// Larger files are cut into pieces, and smaller ones are sent whole in batches.
pub const SMALL_FILE_BYTES_MAX: u64 = 256 << 10;
/// The size of an uploaded part or a downloaded range.
pub const PART_BYTES: u64 = 8 << 20;
/// Parts grow so that a file has about this many at most. S3 allows 10,000, and parts end early at a piece boundary.
pub const PARTS_MAX: u64 = 9_000;
pub const RESPONSE_BYTES_MAX: usize = 2 * PART_BYTES as usize;
/// Pieces of a file's previous object are remembered this far before and after the current position.
pub const PIECE_WINDOW_BYTES: u64 = 2 << 30;

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
/// A `credential_process` runs again this long before its credentials expire, but not more often than the interval.
pub const CREDENTIALS_RENEWAL_MARGIN: Duration = Duration::from_secs(600);
pub const CREDENTIAL_PROCESS_INTERVAL: Duration = Duration::from_secs(30);
/// Tries of a request that fails, and of one that the server is too busy for. The latter take about two minutes.
pub const TRIES: u32 = 6;
pub const TRIES_WHILE_UNAVAILABLE: u32 = 24;
pub const RETRY_PAUSE_MIN: Duration = Duration::from_millis(25);
pub const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often a refused batch of copies is reduced before its files are uploaded instead.
pub const COPY_ROUNDS_MAX: u32 = 12;

pub const KEY_BYTES_MAX: usize = 1_024;
pub const NAME_BYTES_MAX: usize = 512;
pub const PATH_BYTES_MAX: usize = 32 << 10;
/// An ACL of about 500 users and groups, the most that ext4 stores.
pub const ACL_BYTES_MAX: usize = 4 << 10;
/// A line of an archive manifest. Escaping can triple the size of a path.
pub const LINE_BYTES_MAX: u64 = 4 * PATH_BYTES_MAX as u64;
pub const HEADER_BYTES_MAX: u64 = 16 << 10;
/// Stretches of an archive manifest that are sent as references to the previous one.
pub const REPEATS_MAX: usize = 100_000;
pub const REPEAT_BYTES_MIN: u64 = 1 << 10;

/// A directory with more entries is read in several passes.
pub const SORTED_NAMES_MAX: usize = if cfg!(test) { 3 } else { 250_000 };
/// A file can change again within this time and keep its ctime, on file systems with and without fractions of seconds.
pub const FINE_TICK_MS: i64 = 50;
pub const COARSE_TICK_MS: i64 = 2_000;
/// Blocks of zeros of this size are restored as holes.
pub const HOLE_BYTES: usize = 64 << 10;

pub const ARCHIVES_LISTED_MAX: usize = 100_000;
/// Recent archives that are searched for one of the same directory.
pub const PREVIOUS_CANDIDATES_MAX: usize = 100;
/// Problems that a result includes. All problems are printed when they occur.
pub const PROBLEMS_KEPT_MAX: usize = 100;
/// An estimate samples the pieces once it has seen this many distinct ones.
pub const SAMPLE_PIECES_MAX: usize = if cfg!(test) { 1_000 } else { 800_000 };
/// With the standard blueprints, objects up to this size are not deduplicated.
pub const INLINE_BYTES_MAX: u64 = 16 << 10;
