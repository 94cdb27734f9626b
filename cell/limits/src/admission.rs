//! Bounds of admission and accounts' limits.

use super::{CHUNK_BYTES_MAX, FILL_TIMEOUT, READ_SLICE_BYTES};
use bulkhead_replica::limits::{REPORT_EVERY, REPORT_TIMEOUT};
use std::time::Duration;

/// Keys of one DeleteObjects request, as in S3.
pub const DELETE_KEYS_MAX: usize = 1_000;
/// Of the requests that would be refused before their signature is verified, one in this many is verified all the same and counts for all
/// of them.
pub const EARLY_REJECTION_SAMPLE: u64 = 8;
/// Costs are in units of a 4 KiB GET. This is a view and a lookup.
pub const COST_VIEW: u64 = 1;
/// A commit. A 4 KiB PUT takes 0.30 ms of CPU, and its share of an fdatasync on three nodes.
pub const COST_COMMIT: u64 = 4;
/// A GET of 1 MiB takes 0.89 ms: 8 units.
pub const BYTES_READ_PER_UNIT: u64 = 128 << 10;
/// A PUT of 1 MiB takes 5.5 ms: it is hashed once, sent twice and written three times.
pub const BYTES_WRITTEN_PER_UNIT: u64 = 32 << 10;
/// One client that waits for each page lists 127,000 keys a second.
pub const KEYS_LISTED_PER_UNIT: u64 = 20;
/// Deleting a key changes a few rows on three nodes.
pub const KEYS_DELETED_PER_UNIT: u64 = 2;
/// Parts listed by CompleteMultipartUpload: each is one row read and one deleted.
pub const PARTS_NAMED_PER_UNIT: u64 = 4;
/// Bytes of a document for each key to delete. The number of keys is estimated from it before the document is read.
pub const DOCUMENT_BYTES_PER_DELETED_KEY: u64 = 64;
/// The same for each part of an upload.
pub const DOCUMENT_BYTES_PER_PART: u64 = 100;
/// The most units that one piece of work holds of the concurrency limit: 480 KiB being written. A chunk of 4 MiB holds no more, so that the
/// smallest limit has room beside it.
pub const COST_HELD_MAX: u64 = 15;
/// Admission queues: see `admit::queue`.
pub const QUEUES: usize = 128;
/// Queues of one account (shuffle sharding).
pub const QUEUES_PER_ACCOUNT: usize = 8;
/// Accounts whose queues are kept in memory. Those of others are computed again.
pub const SHARDS_KEPT_MAX: usize = 4_096;
/// Requests in one queue. Pieces of requests that have begun are counted apart: twice as many fit.
pub const QUEUE_LENGTH_MAX: usize = 64;
/// Requests in all queues. As many pieces of requests that have begun fit besides.
pub const QUEUED_MAX: usize = 2_048;
const _: () = assert!(QUEUES_PER_ACCOUNT * QUEUE_LENGTH_MAX * 4 <= QUEUED_MAX, "one account fills at most a quarter");
/// Units that a queue may spend in one round: four small writes.
pub const QUEUE_QUANTUM: u64 = 16;
/// The weight of an account without a plan. Twice the weight gives twice the share.
pub const WEIGHT_NORMAL: u32 = 100;
/// The concurrency limit of a node at first, in units. It then adapts between the two bounds that follow.
pub const LIMIT_FIRST: u64 = 256;
/// At least 5 commits. Where three nodes share a core, more of them would only wait for each other.
pub const LIMIT_MIN: u64 = 20;
pub const LIMIT_MAX: u64 = 16_384;
const _: () =
    assert!(COST_HELD_MAX * 100 <= LIMIT_MIN * ACCOUNT_SHARE_PERCENT, "any piece of work fits any account's share");
/// The most that one account holds of the concurrency limit, so that other accounts find room at once.
pub const ACCOUNT_SHARE_PERCENT: u64 = 75;
/// Interval between adjustments of the concurrency limit.
pub const LIMIT_WINDOW: Duration = Duration::from_millis(200);
/// Samples that an adjustment needs. A kind of work with a quarter as many is taken into account.
pub const LIMIT_SAMPLES: u32 = 20;
/// A latency is slow when it exceeds the lowest recent one by this factor.
pub const LATENCY_TOLERANCE: u32 = 3;
/// A latency below this is never slow: a commit that shares its fdatasync with many takes longer than one alone, and that does no harm.
pub const LATENCY_TARGET_MIN: Duration = Duration::from_millis(25);
/// A latency above this is always slow.
pub const LATENCY_TARGET_MAX: Duration = Duration::from_secs(1);
/// Under load, how often fewer requests are let in to measure the lowest latency anew.
pub const LATENCY_PROBE_EVERY: Duration = Duration::from_secs(20);
/// How long such a measurement takes.
pub const LATENCY_PROBE: Duration = Duration::from_millis(250);
/// Requests up to this cost are samples of the latency of views and commits.
pub const COST_SAMPLED_MAX: u64 = 8;
/// Cost of the pieces of downloads that are samples of the latency of reads.
pub const COST_PIECE_READ: u64 = READ_SLICE_BYTES as u64 / BYTES_READ_PER_UNIT;
/// Least cost of the chunks that are samples of the latency of writes: half of a chunk of 4 MiB. Smaller chunks are no samples, since
/// several are written at once.
pub const COST_CHUNK_SAMPLED_MIN: u64 = 64;
const _: () = assert!(COST_CHUNK_SAMPLED_MIN > COST_PIECE_READ, "a copy's read is not taken for a written chunk");
const _: () = assert!(
    (4 << 20) / BYTES_WRITTEN_PER_UNIT < COST_CHUNK_SAMPLED_MIN * LATENCY_TOLERANCE as u64,
    "a chunk of 4 MiB is not slow because a smaller one was fast"
);
/// The first pieces of a request, up to this sum of units, go before all requests that have not begun: a chunk of 4 MiB and its commit.
pub const STAGED_EARLY_MAX: u64 = 160;
const _: () = assert!((4 << 20) / BYTES_WRITTEN_PER_UNIT < STAGED_EARLY_MAX, "an object of one chunk waits once");
/// How long a request may wait for its turn before it is refused. Requests that wait for a leader hold their units: an election begins 1.7
/// to 2.2 s after the leader was last heard, and writes resume within 3 s of its crash.
pub const QUEUE_AGE_MAX: Duration = Duration::from_secs(4);
/// The same for a request of which some was executed.
pub const STAGE_AGE_MAX: Duration = Duration::from_secs(10);
const _: () = assert!(QUEUE_AGE_MAX.as_millis() > 3_000, "an election refuses nobody");
/// While only one account waits, its requests may wait until this long before their deadlines. That leaves time for the work itself.
pub const QUEUE_ALONE_LEFT: Duration = Duration::from_secs(2);
const _: () = assert!(QUEUE_AGE_MAX.as_millis() < STAGE_AGE_MAX.as_millis(), "a begun request may wait longer");
/// Requests that have waited for [`QUEUE_AGE_BUSY`] are refused once several accounts have been waiting for this long without a break,
/// although work kept ending (CoDel). The queue is then called standing.
pub const QUEUE_STANDS_AFTER: Duration = Duration::from_millis(400);
/// A longer time in which no work ends is a gap, for example an election. After a gap, the queue gets as much time again to drain.
pub const QUEUE_GAP_MAX: Duration = Duration::from_millis(200);
/// The most time that it gets.
pub const QUEUE_AFTER_GAP_MAX: Duration = Duration::from_secs(1);
/// A gap is excused only once in this time: a node with more of them is overloaded.
pub const QUEUE_GAP_EVERY: Duration = Duration::from_secs(5);
/// The longest wait in a standing queue.
pub const QUEUE_AGE_BUSY: Duration = Duration::from_millis(50);
const _: () = assert!(QUEUE_AGE_BUSY.as_millis() < QUEUE_STANDS_AFTER.as_millis());
/// The queue is standing until no accounts have waited for this long: refusing all late requests at once empties it for a moment only.
pub const QUEUE_GONE_AFTER: Duration = Duration::from_millis(100);
/// The last requests in a standing queue, which are not refused. They are served soon, and most of their clients wait for an answer before
/// they send more.
pub const QUEUE_SPARED: usize = 8;
/// How long a request waits for its client before it gives back the units that it holds.
pub const PARK_AFTER: Duration = Duration::from_millis(20);
/// Accounts in the figures of waiting and refused requests.
pub const TOP_ACCOUNTS: usize = 64;
/// The time over which they are counted.
pub const TOP_ACCOUNTS_SPAN: Duration = Duration::from_secs(60);
/// Accounts whose limits a node tracks at once. Idle ones are dropped; when all are busy, further accounts are told to slow down.
pub const ACCOUNTS_ACTIVE_MAX: usize = 65_536;
/// Burst of the rate limits: an account that was idle may use this much time's worth of each rate at once.
pub const LIMIT_BURST: Duration = Duration::from_secs(1);
/// A large body is read no faster than its account's bytes per second. This much of each body is exempt.
pub const PACE_FREE_BYTES: u64 = 256 << 10;
/// The least rate at which a body is read, in bytes per second. It fills a chunk in time.
pub const PACE_LEAST: u64 = 2 << 20;
const _: () = assert!(PACE_LEAST * FILL_TIMEOUT.as_secs() > CHUNK_BYTES_MAX as u64);
/// Shorter delays are skipped: they are not worth a timer.
pub const PACE_STEP: Duration = Duration::from_millis(5);
/// The part of its equal share of a limit that a node never lends: one in this many.
pub const LIMIT_FLOOR_PARTS: u32 = 10;
/// How often an active account's limits are read from the index. A change takes effect after at most this time on a node that has it.
pub const LIMITS_LOOK: Duration = Duration::from_millis(500);
/// How long a borrowed share may be used, from when it was requested.
pub const LOAN_BORROWED: Duration = Duration::from_secs(2);
/// How long the lender goes without it.
pub const LOAN_LENT: Duration = Duration::from_millis(2_500);
const _: () = assert!(LOAN_BORROWED.as_millis() < LOAN_LENT.as_millis(), "a share is never used twice");
const _: () = assert!(REPORT_EVERY.as_millis() + REPORT_TIMEOUT.as_millis() < LOAN_BORROWED.as_millis());
/// Loans to one peer that have not ended.
pub const LOANS_PER_PEER_MAX: usize = 4;
/// Accounts whose demand one node reports to another: those closest to a limit.
pub const DEMANDS_PER_REPORT: usize = 256;
/// Size of such a report.
pub const REPORT_BYTES_MAX: usize = 32 << 10;
/// Bytes per second that count as one unit of demand.
pub const DEMAND_BYTES: u64 = 1 << 10;
/// The longest `Retry-After`.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// A node reports the outcomes of requests for this many intervals of this length.
pub const OUTCOME_INTERVALS: u64 = 6;
pub const OUTCOME_INTERVAL_MS: u64 = 5_000;
