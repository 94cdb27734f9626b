//! Bounds of the jobs that erasure code blobs and free their copies.

use std::time::Duration;

/// Pause between two passes over a queue.
pub const INTERVAL: Duration = Duration::from_secs(2);
/// Queue entries that are read at once, and blobs in one command.
pub const PAGE_ENTRIES: usize = 512;
/// Blobs that a node codes before it records them in the index.
pub const BATCH_BLOBS: usize = 32;
/// Their total length. A larger blob is a batch of its own.
pub const BATCH_BYTES: u64 = 256 << 20;
/// Memory for the chunks that a node is coding. Each takes three times its length.
pub const MEMORY_BYTES: usize = 256 << 20;
/// Timeout for coding one chunk.
pub const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// Rate for each disk of a node at the pace `gentle`, or while tenants' requests queue for admission.
pub const BYTES_PER_SECOND_BUSY: u64 = 4 << 20;
/// Pause before a blob that could not be coded is retried.
pub const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Unreadable blobs that a node remembers. Others are retried in every pass.
pub const FAILURES_MAX: usize = 4_096;
/// A node starts no new blob while it cannot store the shards of this many. The index does not count their shards.
pub const UNSTORED_BLOBS_MAX: usize = 32;
/// Chunks whose shards are surveyed at once. A larger blob is surveyed alone.
pub const SURVEY_CHUNKS: u64 = 2_048;
