//! Limits of admission control and of accounts' rate limits.
//!
//! Work is measured in units: one unit is the cost of a 4 KiB GET. A stage is a step of a request that is admitted
//! separately, such as a chunk write.

use super::READ_SLICE_BYTES;
use bulkhead_raft_store::limits::{STATUS_REPORT_INTERVAL, STATUS_REPORT_TIMEOUT};
use std::time::Duration;

/// The maximum number of keys in one DeleteObjects request, as in S3.
pub const DELETE_KEYS_MAX: usize = 1_000;
/// A request that exceeds its account's rate limit is rejected before its signature is verified. One in this many such
/// requests is verified anyway, and is counted this many times in its account's statistics.
pub const EARLY_REJECTIONS_PER_SAMPLE: u64 = 8;
/// The cost of opening a view of the index and making one lookup. Costs are in units of a 4 KiB GET.
pub const COST_INDEX_READ: u64 = 1;
/// The cost of a commit. A 4 KiB PUT takes 0.30 ms of CPU, and its share of an fdatasync on three nodes.
pub const COST_COMMIT: u64 = 4;
/// The number of bytes read that cost one unit. A GET of 1 MiB takes 0.89 ms, which is 8 units.
pub const BYTES_READ_PER_UNIT: u64 = 128 << 10;
/// The number of bytes written that cost one unit. A PUT of 1 MiB takes 5.5 ms, because it is hashed once, sent twice
/// and written three times.
pub const BYTES_WRITTEN_PER_UNIT: u64 = 32 << 10;
/// The number of listed keys that cost one unit. A client that fetches one page at a time lists 127,000 keys a second,
/// so 20 keys take 0.16 ms, which is roughly the cost of a 4 KiB GET.
pub const KEYS_LISTED_PER_UNIT: u64 = 20;
/// The number of deleted keys that cost one unit. Deleting a key changes a few rows on three nodes.
pub const KEYS_DELETED_PER_UNIT: u64 = 2;
/// The number of parts in a CompleteMultipartUpload that cost one unit. Each part reads one row and deletes one.
pub const PARTS_COMPLETED_PER_UNIT: u64 = 4;
/// Work whose amount is known only afterwards is counted in steps of about a nanosecond. This many cost one unit.
pub const STEPS_PER_UNIT: u64 = 100_000;
/// The steps of parsing one byte of a document.
pub const STEPS_PER_DOCUMENT_BYTE: u64 = 10;
/// The steps of reading one byte of a stored policy and looking it up among the parsed ones, and of parsing it.
pub const STEPS_PER_CACHED_POLICY_BYTE: u64 = 1;
pub const STEPS_PER_PARSED_POLICY_BYTE: u64 = 50;
/// The steps for each pair of bytes in a new and a previous policy or list of rules. Every replica compares each
/// statement of one with each of the other, up to a [bound](crate::restrictions) that takes about the second number.
pub const STEPS_PER_POLICY_BYTE_PAIR: u64 = 2;
pub const POLICY_COMPARISON_STEPS_MAX: u64 = 200_000_000;
/// The steps of passing a deleted key that the storage engine has not yet removed.
pub const STEPS_PER_SKIPPED_DELETION: u64 = 250;
/// The steps of reading and testing a lifecycle rule, a CORS rule, or one tag, origin or header in such a rule.
pub const STEPS_PER_RULE_ITEM: u64 = 100;
/// The steps of comparing one requested header with one that a CORS rule allows.
pub const STEPS_PER_CORS_COMPARISON: u64 = 10;
/// A new request pays this fraction of the units that its account owes for such work.
pub const DEBT_INSTALMENTS: u64 = 16;
/// If more accounts owe units, the smaller debts are cancelled.
pub const INDEBTED_ACCOUNTS_MAX: usize = 4_096;
/// The assumed size of each key's entry in a DeleteObjects document. It is used to estimate the number of keys before
/// the document is read.
pub const DOCUMENT_BYTES_PER_DELETED_KEY: u64 = 64;
/// The assumed size of each part's entry in a CompleteMultipartUpload document.
pub const DOCUMENT_BYTES_PER_PART: u64 = 100;
/// The maximum number of units of the concurrency limit that one stage holds, which equals the cost of writing 480 KiB.
/// Larger stages, such as a chunk of 4 MiB, are capped at this, so that other work still fits under the smallest limit.
pub const STAGE_UNITS_MAX: u64 = 15;
/// The maximum number of new requests that wait for admission.
pub const QUEUED_REQUESTS_MAX: usize = 2_048;
/// The maximum number of waiting new requests of one account.
pub const ACCOUNT_QUEUED_REQUESTS_MAX: usize = QUEUED_REQUESTS_MAX / 4;
/// The maximum number of waiting stages, of which one account may have half. Rejecting a stage cuts off a running
/// transfer, so there is room for a stage of each transfer that an account can have.
pub const QUEUED_STAGES_MAX: usize = 16_384;
/// The scheduling weight of an account that has no service plan. Twice the weight gives twice the share.
pub const DEFAULT_SCHEDULING_WEIGHT: u32 = 100;
/// The initial concurrency limit of a node, in units. It then adapts between [`CONCURRENCY_LIMIT_MIN`] and
/// [`CONCURRENCY_LIMIT_MAX`].
pub const CONCURRENCY_LIMIT_INITIAL: u64 = 256;
/// The lowest concurrency limit, which allows 5 commits. Where three nodes share a core, more commits would only wait
/// for each other.
pub const CONCURRENCY_LIMIT_MIN: u64 = 20;
pub const CONCURRENCY_LIMIT_MAX: u64 = 16_384;
const _: () = assert!(
    STAGE_UNITS_MAX * 100 <= CONCURRENCY_LIMIT_MIN * ACCOUNT_SHARE_PERCENT,
    "any single stage must fit within an account's share"
);
/// The largest share of the concurrency limit that one account may hold, so that other accounts are admitted
/// immediately.
pub const ACCOUNT_SHARE_PERCENT: u64 = 75;
/// The writes of busy accounts are limited further for this long after a request of a quiet account.
pub const QUIET_ACCOUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// The shortest interval between adjustments of that limit, which is called the busy share.
pub const BUSY_SHARE_ADJUST_INTERVAL: Duration = Duration::from_millis(25);
/// The units that the busy share allows beyond what the latency target permits. They keep the Raft log busy.
pub const BUSY_SHARE_EXTRA_UNITS: u64 = 40;
/// The latency target of commits is this multiple of the fastest recent one. Waiting for the fdatasync of earlier
/// commits already doubles the time.
pub const COMMIT_TARGET_FACTOR: u32 = 3;
/// The lowest latency target. A lower one would leave too few commits to share each fdatasync.
pub const COMMIT_TARGET_MIN: Duration = Duration::from_millis(4);
/// Reading, writing or decrypting this many bytes waits until the node's other tasks have run.
pub const BULK_BYTES_MIN: usize = 256 << 10;
/// The slices of slow downloads that each thread reads before it runs the node's other tasks again.
pub const SLOW_SLICES_PER_TURN: usize = 4;
/// Interval between adjustments of the concurrency limit.
pub const CONCURRENCY_ADJUST_INTERVAL: Duration = Duration::from_millis(200);
/// The number of latency samples that an adjustment needs. A kind of work is taken into account if it has at least a
/// quarter of this number.
pub const CONCURRENCY_ADJUST_SAMPLES_MIN: u32 = 20;
/// A latency is slow when it exceeds the lowest recent one by this factor.
pub const SLOW_LATENCY_FACTOR: u32 = 3;
/// A latency below this is never slow: a commit that shares its fdatasync with many others takes longer than a single
/// commit, which is harmless.
pub const LATENCY_TARGET_MIN: Duration = Duration::from_millis(25);
/// A latency above this is always slow.
pub const LATENCY_TARGET_MAX: Duration = Duration::from_secs(1);
/// Under load, how often concurrency is reduced to measure the lowest latency again.
pub const LATENCY_CALIBRATION_INTERVAL: Duration = Duration::from_secs(20);
/// How long concurrency stays reduced for one such measurement.
pub const LATENCY_CALIBRATION_DURATION: Duration = Duration::from_millis(250);
/// Requests up to this cost are used as latency samples for index reads and commits.
pub const LATENCY_SAMPLE_COST_MAX: u64 = 8;
/// The cost of reading one slice of a response body. Such reads are used as latency samples for reads.
pub const COST_SLICE_READ: u64 = READ_SLICE_BYTES as u64 / BYTES_READ_PER_UNIT;
/// The minimum cost of the chunks that are used as latency samples for writes: half of a 4 MiB chunk. Smaller chunks
/// are not sampled, since several are written at once.
pub const CHUNK_SAMPLE_COST_MIN: u64 = 64;
const _: () = assert!(CHUNK_SAMPLE_COST_MIN > COST_SLICE_READ, "a slice read must not be sampled as a chunk write");
const _: () = assert!(
    (4 << 20) / BYTES_WRITTEN_PER_UNIT < CHUNK_SAMPLE_COST_MIN * SLOW_LATENCY_FACTOR as u64,
    "a 4 MiB chunk must not count as slow compared with a smaller one"
);
/// The first stages of a request, up to this total cost, have priority over all requests that have not started. This
/// covers a chunk of 4 MiB and its commit.
pub const EARLY_STAGE_UNITS_MAX: u64 = 160;
/// Stages have that priority only for this long after their request was admitted. A slow transfer spreads its first
/// stages over a minute, and many such transfers would keep all new requests waiting.
pub const EARLY_STAGE_PERIOD: Duration = Duration::from_secs(2);
const _: () =
    assert!((4 << 20) / BYTES_WRITTEN_PER_UNIT < EARLY_STAGE_UNITS_MAX, "a single-chunk object must queue only once");
/// How long a request may wait for admission before it is rejected. This must outlast an election, because requests
/// that wait for a leader keep their units and block the queue. An election starts 1.7 to 2.2 s after the leader's last
/// message, and writes resume within 3 s of its crash.
pub const QUEUE_WAIT_MAX: Duration = Duration::from_secs(4);
/// The maximum wait for a later stage of a request that has already been partly executed.
pub const STAGE_WAIT_MAX: Duration = Duration::from_secs(10);
const _: () = assert!(QUEUE_WAIT_MAX.as_millis() > 3_000, "queued requests must outlast an election");
/// While only one account waits, its requests may wait until this long before their deadlines. That leaves time for the
/// work itself.
pub const SINGLE_ACCOUNT_DEADLINE_MARGIN: Duration = Duration::from_secs(2);
const _: () = assert!(
    QUEUE_WAIT_MAX.as_millis() < STAGE_WAIT_MAX.as_millis(),
    "a started request may wait longer than a new one"
);
/// The queue counts as a standing queue, as in CoDel, once several accounts have been waiting continuously for this
/// long although work kept completing. Requests that have waited for [`STANDING_QUEUE_WAIT_MAX`] are then rejected.
pub const STANDING_QUEUE_STARTS_AFTER: Duration = Duration::from_millis(400);
/// If no work completes for longer than this, for example during an election, the period counts as a stall. After a
/// stall, the queue gets as much extra time to drain as the stall lasted.
pub const QUEUE_STALL_THRESHOLD: Duration = Duration::from_millis(200);
/// The maximum extra time after a stall.
pub const DRAIN_EXTENSION_MAX: Duration = Duration::from_secs(1);
/// Extra time is granted only once in this interval, because a node that stalls more often is overloaded.
pub const DRAIN_EXTENSION_INTERVAL: Duration = Duration::from_secs(5);
/// The longest wait in a standing queue.
pub const STANDING_QUEUE_WAIT_MAX: Duration = Duration::from_millis(50);
const _: () = assert!(STANDING_QUEUE_WAIT_MAX.as_millis() < STANDING_QUEUE_STARTS_AFTER.as_millis());
/// The queue stops counting as standing only after no account has waited for this long. The delay is needed because
/// rejecting all late requests at once empties the queue only for a moment.
pub const STANDING_QUEUE_ENDS_AFTER: Duration = Duration::from_millis(100);
/// The number of requests that are left in a standing queue instead of being rejected. They are served soon, and most
/// of their clients wait for a response before they send more, so a queue this short does not indicate overload.
pub const STANDING_QUEUE_EXEMPT_REQUESTS: usize = 8;
/// How long a request waits for its client before it releases the units that it holds. A request that holds more than a
/// commit waits for a proportionally shorter time, so that a burst of slow uploads cannot use up the limit.
pub const RELEASE_UNITS_AFTER: Duration = Duration::from_millis(20);
/// The maximum number of accounts in a node's statistics of waiting and rejected requests.
pub const TOP_ACCOUNTS_MAX: usize = 64;
/// The period that those statistics cover.
pub const TOP_ACCOUNTS_WINDOW: Duration = Duration::from_secs(60);
/// The maximum number of accounts whose rate limits a node tracks at once. Idle accounts are dropped; when all are
/// busy, requests of further accounts are throttled.
pub const ACCOUNTS_ACTIVE_MAX: usize = 65_536;
/// The burst size of the rate limits. An account that was idle may at once use as much as its rates allow in this time.
pub const RATE_LIMIT_BURST: Duration = Duration::from_secs(1);
/// A large body is read no faster than its account's limit in bytes per second. This many bytes of each body are
/// exempt.
pub const UNTHROTTLED_BODY_BYTES: u64 = 256 << 10;
/// The minimum rate at which a body is read, in bytes per second.
pub const THROTTLED_BYTES_PER_SECOND_MIN: u64 = 2 << 20;
/// The shortest pause between two reads of a rate-limited body. Shorter pauses are skipped, because they are not worth
/// a timer.
pub const THROTTLE_DELAY_MIN: Duration = Duration::from_millis(5);
/// Each node has an equal share of an account's rate limit, and lends unused parts of it to its peers. It always keeps
/// its share divided by this number.
pub const RETAINED_RATE_SHARE_DIVISOR: u32 = 10;
/// How often an active account's limits are read from the index. A change takes effect within this time on a node that
/// has applied it.
pub const RATE_LIMITS_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a node may use a part of a rate limit that it has borrowed from a peer, counted from the time of its
/// request.
pub const BORROWED_RATE_TTL: Duration = Duration::from_secs(2);
/// How long after lending a part of a rate limit to a peer the node may use that part itself again.
pub const LENT_RATE_RECLAIM_DELAY: Duration = Duration::from_millis(2_500);
const _: () = assert!(
    BORROWED_RATE_TTL.as_millis() < LENT_RATE_RECLAIM_DELAY.as_millis(),
    "a loan must expire at the borrower before it does at the lender"
);
const _: () =
    assert!(STATUS_REPORT_INTERVAL.as_millis() + STATUS_REPORT_TIMEOUT.as_millis() < BORROWED_RATE_TTL.as_millis());
/// The maximum number of parts of one account's rate limit that a node has lent to one peer at a time.
pub const LOANS_PER_PEER_MAX: usize = 4;
/// The maximum number of accounts whose demand (the rate at which they try to use the node) one node reports to
/// another. The accounts closest to a rate limit are chosen.
pub const ACCOUNTS_PER_DEMAND_REPORT_MAX: usize = 256;
/// The maximum size of the message in which a node reports its accounts' demand to a peer.
pub const DEMAND_REPORT_BYTES_MAX: usize = 32 << 10;
/// The unit in which a node reports the demand for byte rates to its peers, in bytes per second.
pub const BYTES_PER_DEMAND_UNIT: u64 = 1 << 10;
/// The longest `Retry-After`.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// A node reports the counts of recent request outcomes for this many intervals, each of length
/// [`OUTCOME_INTERVAL_MS`].
pub const RECENT_OUTCOME_INTERVAL_COUNT: u64 = 6;
pub const OUTCOME_INTERVAL_MS: u64 = 5_000;
