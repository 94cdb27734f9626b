//! Size limits and timeouts of the protocol that moves accounts between cells.
//!
//! A page is a batch of index rows. A window limits the bytes in flight. A pass is one pipelined transfer of several
//! batches of pages. A catch-up round copies some pages of the undo log and then runs one pass.

use std::time::Duration;

/// The maximum size of a request or response, which must fit the largest chunk or a page.
pub const MESSAGE_BYTES_MAX: usize = 20 << 20;
/// Timeout of one call to one node.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a call during which the account's requests may be blocked. It is short, because the call can be retried
/// on another node.
pub const SHORT_CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum and maximum number of concurrent chunk transfers when no window is used. Within this range, as many
/// chunks are sent as fit in `CONCURRENT_CHUNK_BYTES`, to hide latency between regions.
pub const CONCURRENT_CHUNKS: std::ops::RangeInclusive<usize> = 4..=32;
pub const CONCURRENT_CHUNK_BYTES: u64 = 2 << 20;
/// Those chunks take at most the memory for transfers divided by this number. One chunk is always allowed.
pub const CONCURRENT_CHUNK_MEMORY_DIVISOR: u64 = 4;
/// The initial and maximum bytes of chunks that a job has in flight. One chunk is always allowed.
pub const JOB_WINDOW_INITIAL_BYTES: u64 = 4 << 20;
pub const JOB_WINDOW_MAX_BYTES: u64 = 64 << 20;
/// The maximum bytes of chunks that a worker has in flight between one pair of cells, from or to one cell, and in
/// total. These and [`BATCHES_PER_WORKER`] shrink in proportion if the memory for transfers is below that total.
pub const CELL_PAIR_WINDOW_BYTES: u32 = 96 << 20;
pub const CELL_WINDOW_BYTES: u32 = 128 << 20;
pub const WORKER_WINDOW_BYTES: u32 = 320 << 20;
const _: () = assert!(CELL_PAIR_WINDOW_BYTES < CELL_WINDOW_BYTES && CELL_WINDOW_BYTES * 2 < WORKER_WINDOW_BYTES);
/// A chunk counts as at least this many bytes in a job's window and in the windows that a worker's jobs share,
/// respectively. This limits the number of concurrent chunks, and therefore of connections.
pub const JOB_CHUNK_CHARGE_BYTES_MIN: u32 = 128 << 10;
pub const SHARED_CHUNK_CHARGE_BYTES_MIN: u32 = 1 << 20;
/// Windows and batches grow only while their calls are faster than this.
pub const CALL_DURATION_GOAL: Duration = Duration::from_secs(1);
const _: () = assert!(CALL_DURATION_GOAL.as_millis() * 8 <= CALL_TIMEOUT.as_millis());
/// The burst that a job's rate limit allows, expressed as the time that those bytes take at the limit.
pub const RATE_LIMIT_BURST: Duration = Duration::from_millis(50);
/// The maximum number of pages in one call.
pub const BATCH_PAGES_MAX: u32 = 16;
/// The maximum number of batches that one pass holds in memory, and of multi-page batches that one worker holds.
pub const BATCHES_PER_PASS_MAX: usize = 4;
pub const BATCHES_PER_WORKER: u32 = 32;
/// The number of backups that one worker writes concurrently. Each backup holds two of its files in memory: one with
/// object data, and one that indexes that data.
pub const BACKUPS_PER_WORKER: u32 = 4;
/// The memory for transfers that each of those backups requires. One backup is always allowed.
pub const MEMORY_BYTES_PER_BACKUP: u64 = 32 << 20;
/// A pass exports no further batch after this time, so that its caller can report progress.
pub const PASS_TIME_LIMIT: Duration = Duration::from_secs(5);
/// How often a pass checks which nodes respond and whether they are busy. It is also the timeout of that check.
pub const NODE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of unsent writes that are copied concurrently from a cell that lost the account in a failover.
pub const CONCURRENT_UNSENT_WRITE_COPIES: usize = 8;
/// The number of undo log pages that are sent before each pass over the index rows. The log has priority because an
/// undo record can reuse the blobs of an old object version in the copy only until that version is replaced.
pub const UNDO_PAGES_PER_ROUND: usize = 16;

/// The source is fenced (stops serving the account) once a catch-up round takes at most this long. The threshold
/// doubles after each round that exceeds it.
pub const CUTOVER_THRESHOLD_INITIAL: Duration = Duration::from_millis(50);
pub const CUTOVER_THRESHOLD_MAX: Duration = Duration::from_secs(1);
/// How long a node waits for uploads in progress before the fence aborts them.
pub const UPLOAD_DRAIN_TIMEOUT: Duration = Duration::from_millis(150);
/// How long a move postpones its cutover for uploads that clients send directly to the cell's endpoints. Endpoints can
/// delay new uploads for this long.
pub const ENDPOINT_UPLOAD_DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node blocks new uploads while it waits to be fenced, which may never happen.
pub const UPLOAD_BLOCK_TIMEOUT: Duration = Duration::from_secs(1);
/// A cutover is abandoned after `CUTOVER_TIMEOUT_MIN`, or after the duration of `CUTOVER_TIMEOUT_ROUNDS` catch-up
/// rounds if that is longer. A cutover's calls to the source take about as long as four rounds.
pub const CUTOVER_TIMEOUT_MIN: Duration = Duration::from_millis(1_500);
pub const CUTOVER_TIMEOUT_ROUNDS: u32 = 6;
/// How often a worker checks whether the source is fenced, and how long it waits for the fence in total.
pub const FENCE_POLL_INTERVAL: Duration = Duration::from_millis(2);
pub const FENCE_WAIT_TIMEOUT: Duration = ENDPOINT_UPLOAD_DRAIN_TIMEOUT.saturating_mul(2);
/// The shortest interval between two catch-up rounds while a worker waits for the fence. A round that overlaps the
/// fence lengthens the time for which requests are paused.
pub const FENCE_WAIT_ROUND_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Pause before a worker retries a round.
pub const ROUND_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The number of low bits in a copy's import step (its counter of imported pages) that count the pages imported by one
/// job. The high bits identify the job's [import session](crate::import_session). A job that exhausts the low bits is
/// restarted. This value must never change.
pub const IMPORT_SESSION_STEP_BITS: u32 = 21;
/// Cutover attempts before a move fails.
pub const CUTOVER_ATTEMPTS_MAX: u64 = 10;

/// The most keys that a restore of objects may select. Its worker and one node need about 25 bytes of memory for each.
pub const RESTORE_KEYS_MAX: usize = 10_000_000;
/// How many chunks of a signed chain a cell authenticates before older chains are removed. If a worker has altered 1%
/// of the chunks, the chance that all of these are intact is below 1 in 20,000.
pub const SAMPLED_CHUNKS_MAX: usize = 1_000;

/// While a cell is busy with tenant requests, a transfer pauses for this multiple of the time that it has just worked.
pub const BUSY_PAUSE_FACTOR: u32 = 4;
pub const BUSY_PAUSE_MAX: Duration = Duration::from_secs(5);

const _: () = assert!(UPLOAD_DRAIN_TIMEOUT.as_millis() * 2 < UPLOAD_BLOCK_TIMEOUT.as_millis());
