//! Size limits and timeouts of the move protocol.

use std::time::Duration;

/// Size of a call or an answer: a chunk of the largest size, or a page.
pub const MESSAGE_BYTES_MAX: usize = 20 << 20;
/// Timeout of one call to one node.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a call that blocks the account's requests and can be retried on another node.
pub const ORDER_TIMEOUT: Duration = Duration::from_secs(2);
/// Concurrent chunk transfers without a window. Small chunks get more concurrency, up to the byte limit, to hide latency between regions.
pub const CHUNKS_AT_ONCE: std::ops::RangeInclusive<usize> = 4..=32;
pub const CHUNK_BYTES_AT_ONCE: u64 = 2 << 20;
/// Bytes of chunks that a job has in flight at first, and at most. One chunk is always allowed.
pub const JOB_WINDOW_FIRST: u64 = 4 << 20;
pub const JOB_WINDOW_BYTES: u64 = 64 << 20;
/// Bytes of chunks that a worker has in flight between two cells, from or to one cell, and in total.
pub const PAIR_WINDOW_BYTES: u32 = 96 << 20;
pub const CELL_WINDOW_BYTES: u32 = 128 << 20;
pub const WORKER_WINDOW_BYTES: u32 = 320 << 20;
const _: () = assert!(PAIR_WINDOW_BYTES < CELL_WINDOW_BYTES && CELL_WINDOW_BYTES * 2 < WORKER_WINDOW_BYTES);
/// Smaller chunks count with these sizes in the window of a job and in the shared windows. This limits the number of connections.
pub const JOB_CHUNK_WEIGHT_MIN: u32 = 128 << 10;
pub const SHARED_CHUNK_WEIGHT_MIN: u32 = 1 << 20;
/// Windows and batches grow only while their calls are faster than this.
pub const CALL_TIME_TARGET: Duration = Duration::from_secs(1);
const _: () = assert!(CALL_TIME_TARGET.as_millis() * 8 <= CALL_TIMEOUT.as_millis());
/// How far a job may run ahead of its rate limit.
pub const RATE_BURST: Duration = Duration::from_millis(50);
/// Pages in one call.
pub const BATCH_PAGES_MAX: u32 = 16;
/// Batches that a run holds at once, and batches of several pages that a worker holds.
pub const BATCHES_PER_RUN: usize = 4;
pub const BATCHES_PER_WORKER: u32 = 32;
/// Backups that one worker writes at once. Each holds a pack and an index in memory.
pub const BACKUPS_PER_WORKER: u32 = 4;
/// A run exports no further batch after this time, so that its caller can report progress.
pub const RUN_TIME: Duration = Duration::from_secs(5);
/// Interval and timeout of a run's checks of which nodes respond and whether they are busy.
pub const NODES_LOOK: Duration = Duration::from_secs(1);
/// Versions that are copied from a deposed cell at once.
pub const RESCUES_AT_ONCE: usize = 8;
/// Undo log pages sent per run of row pages. While the log is behind, most copied objects are replaced before undo records can share their blobs, so the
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
/// A cutover is abandoned after this time, or after as long as this many rounds of catching up if that is longer.
/// Its calls to the source take about four rounds.
pub const CUTOVER_TIMEOUT_MIN: Duration = Duration::from_millis(1_500);
pub const CUTOVER_TIMEOUT_ROUNDS: u32 = 6;
/// Pause between a worker's checks for the fence, and how long it waits for one.
pub const FENCE_POLL_PAUSE: Duration = Duration::from_millis(2);
pub const FENCE_AWAITED: Duration = ENDPOINT_UPLOADS_AWAITED.saturating_mul(2);
/// The shortest interval between two rounds while a worker waits for the fence. A round that overlaps the fence lengthens the pause.
pub const READY_ROUND_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Pause before a worker retries a round.
pub const ROUND_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The bits of a step number that count pages within a series. A job that uses them up is restarted. Frozen.
pub const SERIES_STEP_BITS: u32 = 21;
/// Cutover attempts before a move fails.
pub const FENCES_MAX: u64 = 10;

/// While a cell is busy with tenant requests, a mover pauses for this multiple of its working time.
pub const BUSY_PAUSE_FACTOR: u32 = 4;
pub const BUSY_PAUSE_MAX: Duration = Duration::from_secs(5);

const _: () = assert!(UPLOADS_AWAITED.as_millis() * 2 < UPLOADS_HELD.as_millis());
