//! Bounds of the jobs that erasure code blobs and free their copies.

use std::time::Duration;

/// Pause between two passes over a queue of blobs that wait to be coded or to have their copies freed.
pub const CODING_SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of entries of a coding queue that are read at once, and of blobs in one command.
pub const CODING_QUEUE_PAGE_ENTRIES: usize = 512;
/// The maximum number of blobs in a batch, which a node codes before it records them in the index.
pub const CODING_BATCH_BLOBS_MAX: usize = 32;
/// The maximum total length of the blobs in a batch. A larger blob is a batch of its own.
pub const CODING_BATCH_BYTES_MAX: u64 = 256 << 20;
/// Memory for the chunks that a node is coding. Each takes three times its length.
pub const CODING_MEMORY_BYTES_MAX: usize = 256 << 20;
/// Timeout for coding one chunk.
pub const CHUNK_CODING_TIMEOUT: Duration = Duration::from_secs(30);
/// The coding rate for each disk of a node when the setting `cell.coding` is `gentle`, or while tenants' requests queue
/// for admission.
pub const THROTTLED_BYTES_PER_SECOND: u64 = 4 << 20;
/// Pause before a blob that could not be coded is retried.
pub const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The maximum number of unreadable blobs that a node remembers in order to delay their retries. Further ones are
/// retried in every pass.
pub const REMEMBERED_FAILURES_MAX: usize = 4_096;
/// A node starts coding no new blob while this many blobs have failed to store their shards. This bounds the partial
/// shards, which the index does not count.
pub const SHARD_WRITE_FAILED_BLOBS_MAX: usize = 32;
/// The maximum number of chunks whose shards are looked up on the nodes at once. A larger blob is looked up on its own.
pub const SHARD_LOOKUP_CHUNKS_MAX: u64 = 2_048;
