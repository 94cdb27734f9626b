//! Size limits and timeouts of the move protocol.

use std::time::Duration;

/// Size of a call or an answer: a chunk of the largest size, or a page.
pub const MESSAGE_BYTES_MAX: usize = 20 << 20;
/// Timeout of one call to one node.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a call that blocks the account's requests and can be retried on another node.
pub const ORDER_TIMEOUT: Duration = Duration::from_secs(2);
/// Concurrent chunk transfers per page. Small chunks get more concurrency, up to the byte limit, to hide latency between regions.
pub const CHUNKS_AT_ONCE: std::ops::RangeInclusive<usize> = 4..=32;
pub const CHUNK_BYTES_AT_ONCE: u64 = 2 << 20;
/// Versions that are copied from a deposed cell at once.
pub const RESCUES_AT_ONCE: usize = 8;
/// Undo log pages sent per page of rows. While the log is behind, most copied objects are replaced before undo records can share their blobs, so the
/// log has priority.
pub const UNDO_PAGES_PER_ROUND: usize = 16;

/// The source is fenced once a round of catching up takes at most this long. The bound doubles with each round that takes longer.
pub const LAST_ROUND_FIRST: Duration = Duration::from_millis(50);
pub const LAST_ROUND_MAX: Duration = Duration::from_secs(1);
/// How long a node waits for uploads that have begun, before the fence ends them.
pub const UPLOADS_AWAITED: Duration = Duration::from_millis(150);
/// How long a move postpones its cutover for uploads through cell endpoints. Endpoints can hold new uploads this long.
pub const ENDPOINT_UPLOADS_AWAITED: Duration = Duration::from_secs(10);
/// How long a node holds back new uploads for a fence that may never come.
pub const UPLOADS_HELD: Duration = Duration::from_secs(1);
/// How long a mover works inside the fence before it asks the directory to let the source serve again.
pub const FENCE_PATIENCE: Duration = Duration::from_millis(1_500);
/// Cutover attempts before a move fails.
pub const FENCES_MAX: u64 = 10;

/// While a cell is busy with tenant requests, a mover pauses for this multiple of its working time.
pub const BUSY_PAUSE_FACTOR: u32 = 4;
pub const BUSY_PAUSE_MAX: Duration = Duration::from_secs(5);

const _: () = assert!(UPLOADS_AWAITED.as_millis() * 2 < UPLOADS_HELD.as_millis());
