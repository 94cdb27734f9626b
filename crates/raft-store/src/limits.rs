//! Every limit and timeout of the replicated store. The *state store* is the RocksDB database to which Raft log entries
//! are applied.

use std::time::Duration;

/// The size in bytes of the largest command that a node stores and receives.
pub const RAFT_ENTRY_BYTES_MAX: usize = (4 << 20) + (64 << 10);
/// The maximum number of entries in one append to a follower.
pub const APPEND_ENTRIES_MAX: u64 = 1024;
/// The maximum size of one append to a follower, in bytes. The entry that reaches the limit is the last one included.
pub const APPEND_BYTES_MAX: usize = 4 << 20;
/// The largest request body from a peer. Checkpoints are exempt, because they are streamed to disk.
pub const PEER_BODY_BYTES_MAX: usize = APPEND_BYTES_MAX + RAFT_ENTRY_BYTES_MAX + (APPEND_ENTRIES_MAX as usize) * 128;
/// The largest response body from a peer. A response holds either the result of a command or a few numbers.
pub const PEER_RESPONSE_BYTES_MAX: usize = 4 << 20;
/// The maximum number of commands applied in one write to the state store.
pub const APPLY_BATCH_ENTRIES_MAX: usize = 1024;
/// The number of recently read rows that the state store caches, and the largest value that it caches. The values
/// include small objects, and take at most 8 MiB together.
pub const CACHED_ROWS_MAX: usize = 1024;
pub const CACHED_VALUE_BYTES_MAX: usize = 8 << 10;
/// Batches of up to this many commands and bytes are applied on the async runtime. Larger ones go to a blocking thread.
pub const APPLY_INLINE_ENTRIES_MAX: usize = 16;
pub const APPLY_INLINE_BYTES_MAX: usize = 128 << 10;
/// Default number of threads for the state store's flushes and compactions.
pub const BACKGROUND_THREADS_DEFAULT: u32 = 2;
/// Default rate limit of the state store's flushes and compactions, which leaves disk bandwidth for requests. It is ten
/// times the rate at which a cell commits data, because compaction rewrites data about ten times.
pub const BACKGROUND_BYTES_PER_SECOND_DEFAULT: u64 = 128 << 20;
/// Refill period of that rate limit. Each refill reaches the device as one burst, and requests wait behind it.
pub const BACKGROUND_RATE_LIMIT_REFILL_PERIOD: Duration = Duration::from_millis(10);
/// The maximum bytes of commands applied in one write to the state store.
pub const APPLY_BATCH_BYTES_MAX: usize = 8 << 20;
/// The maximum number of proposals in flight on one node. Further proposals are rejected as not executed.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 4096;
/// The maximum number of readers queued for the next read-index round, in which the leader confirms a batch of
/// linearizable reads. Further readers wait for space in the queue, until their deadline.
pub const READ_WAITERS_MAX: usize = 8192;
/// How many times a read-index round yields to other tasks before it starts, as long as more readers keep joining.
pub const READ_BATCH_YIELDS_MAX: usize = 4;
/// Timeout of one read-index round. Its readers then join another round.
pub const READ_ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// To confirm a read, a leader first asks a single follower. It waits this long for the response before it falls back
/// to asking a majority.
pub const FOLLOWER_CONFIRM_TIMEOUT: Duration = Duration::from_millis(50);
/// How long a node uses a read lease, and how long the leader waits for a node that does not confirm a revocation. The
/// difference allows for clocks that run at different rates.
pub const READ_LEASE_DURATION: Duration = Duration::from_millis(100);
pub const READ_LEASE_WAIT: Duration = Duration::from_millis(150);
const _: () = assert!(READ_LEASE_DURATION.as_millis() * 3 <= READ_LEASE_WAIT.as_millis() * 2);
/// A node counts its reads for this long, and then requests leases for the scopes that have at least this many.
pub const READ_LEASE_REQUEST_INTERVAL: Duration = Duration::from_millis(20);
pub const READS_PER_LEASE_REQUEST_MIN: u32 = 2;
/// The maximum number of scopes in one request for leases.
pub const LEASED_SCOPES_MAX: usize = 256;
/// A scope is not leased for this long after a write, so that most writes to a busy scope need no revocation.
pub const LEASE_PAUSE_AFTER_WRITE: Duration = Duration::from_millis(20);
/// A node whose revocation has delayed writes for longer than the first time gets no lease for the second.
pub const LEASE_REVOCATION_SLOW_AFTER: Duration = Duration::from_millis(50);
pub const LEASE_PAUSE_AFTER_SLOW_REVOCATION: Duration = Duration::from_secs(10);
/// The number of counters in which the leader tracks the running writes of all scopes.
pub const WRITE_COUNTER_SLOTS: u64 = 4_093;
/// How long a starting node waits for another process to release its data directory, and how often it checks.
pub const LOCK_WAIT_MAX: Duration = Duration::from_secs(10);
pub const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The minimum time between two polls of openraft's metrics. Without it, every linearizable read would wake the polling
/// thread, because it changes the metrics.
pub const METRICS_POLL_INTERVAL_MIN: Duration = Duration::from_millis(5);
/// Time between two updates of the gauges.
pub const GAUGE_UPDATE_INTERVAL: Duration = Duration::from_millis(250);
/// After a leader change, how long a forwarded request still waits for the old leader's response, which may be in
/// transit.
pub const OLD_LEADER_IN_FLIGHT_WAIT: Duration = Duration::from_millis(50);
/// How much longer a forwarded proposal waits while the old leader still responds to latency probes. The wait is
/// limited because that node's disk may be hung.
pub const OLD_LEADER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two attempts while no leader is known.
pub const LEADER_RETRY_DELAY: Duration = Duration::from_millis(25);

/// A follower starts an election 1.7 to 2.2 s after it last heard from the leader: the
/// leader's lease ([`ELECTION_TIMEOUT_MAX`]) plus a random time between this and [`ELECTION_TIMEOUT_MAX`].
/// In a group with read leases, it starts [`READ_LEASE_WAIT`] earlier, because the new leader may wait that long.
pub const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(600);
/// See [`ELECTION_TIMEOUT_MIN`].
pub const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(1100);
/// Timeout of a request for a vote. The voter syncs its vote before it responds.
pub const VOTE_TIMEOUT: Duration = Duration::from_millis(450);
/// Time between two heartbeats. openraft derives their timeout from it.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// A leader whose lease expired without a quorum alternates between pausing its heartbeats and sending them, each for
/// this long. Without the pauses, a follower that still receives the heartbeats would never vote for another leader,
/// even if it could form a quorum with other nodes.
pub const QUORUM_LOST_HEARTBEAT_PAUSE: Duration = Duration::from_millis(2_200);
/// Timeout for sending a whole checkpoint in one request. A stalled transfer fails sooner: see
/// [`CHECKPOINT_RECEIVE_STALL_TIMEOUT`] and [`CHECKPOINT_SEND_STALL_TIMEOUT`].
pub const CHECKPOINT_TRANSFER_TIMEOUT: Duration = Duration::from_secs(4 * 3_600);
/// The receiver of a checkpoint gives up if no data arrives for this long.
pub const CHECKPOINT_RECEIVE_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The sender of a checkpoint gives up if the receiver accepts no data and does not respond for this long. The receiver
/// may be syncing a file or installing the checkpoint.
pub const CHECKPOINT_SEND_STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout of an append. Longer than a heartbeat's, because the follower syncs the entries before it responds.
pub const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a forwarded proposal that does not specify one.
pub const DEFAULT_PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node that is to become a member may take to report its identity.
pub const NODE_IDENTITY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two latency probes of the other voters.
pub const LATENCY_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of consecutive probes that are skipped while the group is idle and healthy.
pub const LATENCY_PROBES_SKIPPED_MAX: u32 = 7;
/// Timeout of a latency probe.
pub const LATENCY_PROBE_TIMEOUT: Duration = Duration::from_millis(600);
/// The number of consecutive probe rounds that must find a leader slow before it transfers leadership.
pub const SLOW_LEADER_PROBE_ROUNDS: u32 = 3;
/// Probe rounds in a row without a majority after which the quorum counts as lost.
pub const QUORUM_LOSS_PROBE_ROUNDS: u32 = 2;
/// A leader is slow if its latency is more than this many times the median of its peers, and also exceeds that median
/// by more than [`SLOW_LEADER_LATENCY_MARGIN`].
pub const SLOW_LEADER_LATENCY_FACTOR: u64 = 3;
pub const SLOW_LEADER_LATENCY_MARGIN: Duration = Duration::from_millis(20);
/// The minimum time between two leadership transfers by slow leaders, because the cause of the slowness may have moved
/// to the next leader.
pub const SLOW_LEADER_COOLDOWN: Duration = Duration::from_secs(10);
/// How long a leader that is about to stop waits for another node to take over.
pub const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Time between two comparisons of the clock with the trusted time, after which the trusted time follows the clock.
pub const TRUSTED_TIME_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two saves of the trusted time. Up to this much is added to the downtime of a restart.
pub const TRUSTED_TIME_SAVE_INTERVAL: Duration = Duration::from_secs(60);
/// Time between two status reports to the other members.
pub const STATUS_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two status reports while the node has no peers and is not the leader.
pub const STATUS_REPORT_INTERVAL_WITHOUT_PEERS: Duration = Duration::from_millis(100);
/// The timeout for the response to a status report.
pub const STATUS_REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// Entries younger than this stay in the log even if a checkpoint covers them. A follower that was down for a shorter
/// time can catch up without a checkpoint.
pub const LOG_RETENTION: Duration = Duration::from_secs(3_600);
/// The maximum number of entries that stay in the log although a checkpoint already covers them, even if they are
/// younger than [`LOG_RETENTION`]. Each takes about 100 bytes of memory.
pub const LOG_ENTRIES_KEPT_MAX: u64 = 500_000;
/// The default limit on pinned entries. Entries are pinned (not purged from the log) while a node that is catching up
/// from a checkpoint still needs them.
pub const LOG_PINNED_ENTRIES_DEFAULT: u64 = 2_000_000;
/// A cell raises the limit on pinned entries so that it covers this many seconds of PUTs at the rate in its blueprint.
pub const LOG_PINNED_SECONDS: u64 = 3_600;
/// Pinned entries are released when the log's disk has less free space than this, which is before a cell would reject
/// writes.
pub const LOG_FREE_BYTES_MIN: u64 = 2 << 30;
/// Pinned entries are also released when the node that needs them has made no progress for this long. The time is long
/// enough for a server to reboot.
pub const LOG_PIN_STALL_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Limits the size of the entries that stay in the log although a checkpoint already covers them. The limit is this
/// many times the bytes of log written between two checkpoints.
pub const LOG_KEPT_CHECKPOINT_INTERVALS_MAX: u64 = 4;
/// How often the position of the end of the log is sampled. The samples are used to estimate the age of entries.
pub const LOG_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The log is purged only if at least this many entries can be removed.
pub const PURGE_ENTRIES_MIN: u64 = 256;
/// The maximum number of requests queued for the consensus task.
pub const CONSENSUS_QUEUE_MAX: u64 = 8192;

/// RocksDB's block cache while the repair of a log reads the state's applied position.
pub const REPAIR_CACHE_BYTES: usize = 1 << 20;
/// The largest log file. The newest file's entries are in memory, so this bounds that memory too.
pub const LOG_FILE_BYTES_MAX: usize = 16 << 20;
/// Memory for the newest entries, from which they are applied and sent to followers. Entries that are not in a file yet
/// may exceed this limit.
pub const LOG_CACHE_BYTES_MAX: usize = 32 << 20;
/// See [`LOG_CACHE_BYTES_MAX`].
pub const LOG_CACHE_ENTRIES_MAX: usize = 65_536;
/// The maximum bytes of appends queued for the disk. If the queue is full, consensus on this node waits, and the group
/// continues without the node.
pub const LOG_QUEUE_BYTES_MAX: usize = 64 << 20;
/// The longest time for which a log that is ahead of the quorum delays its next sync.
pub const LOG_SYNC_DELAY_MAX: Duration = Duration::from_millis(1);
/// The log is replayed through a buffer of this size.
pub const LOG_READ_BUFFER_BYTES: usize = 1 << 20;

/// Default size of all memtables of the state store.
pub const MEMTABLE_BYTES_DEFAULT: u64 = 64 << 20;
/// The size of the partitions into which the state store splits the index and the filter of an SST file.
pub const METADATA_BLOCK_BYTES: usize = 4 << 10;
/// The state store may use the process's file descriptor limit divided by this number, but at least [`OPEN_FILES_MIN`]
/// descriptors.
pub const OPEN_FILES_RLIMIT_DIVISOR: u64 = 8;
pub const OPEN_FILES_MIN: u64 = 128;
/// The default and the highest limit of open files. An open file needs a few KiB of memory.
pub const OPEN_FILES_DEFAULT: u64 = 16_384;
pub const OPEN_FILES_MAX: u64 = 65_536;
/// The estimated number of objects per file of the state store. Ten million objects of 1 KiB take more than 1,000
/// files.
pub const OBJECTS_PER_STATE_FILE: u64 = 8_000;
/// The state store starts to write a file back after this many dirty bytes. Its write-ahead log is synced only when a
/// memtable is full. Without early write-back that sync would write 16 MiB at once, and requests would wait for it.
pub const WRITEBACK_THRESHOLD_BYTES: u64 = 256 << 10;
/// The memtables are flushed when the state store's write-ahead log reaches this multiple of their total size.
pub const STATE_WAL_TO_MEMTABLE_RATIO: u64 = 2;
/// In column families with large values, values of at least this size are stored in RocksDB blob files. These are
/// unrelated to the blobs that hold object data.
pub const BLOB_FILE_VALUE_BYTES_MIN: u64 = 1 << 10;
/// The number of flushed (level 0) SST files at which the state store compacts them into the next level. Every
/// compaction rewrites data of that level, so a higher number costs less, but a lookup may have to search each level 0
/// file.
pub const LEVEL0_COMPACTION_TRIGGER_FILES: i32 = 8;
/// The percentages of garbage in blob files at which the state store starts and stops garbage collection.
pub const BLOB_GC_START_PERCENT: u64 = 30;
pub const BLOB_GC_STOP_PERCENT: u64 = 15;
/// That collection runs only while the size of the blob files divided by this number is free.
pub const BLOB_GC_AUTOMATIC_DIVISOR: u64 = 4;
/// While disk space is short, garbage is collected from this percentage on.
pub const BLOB_GC_SHORT_SPACE_PERCENT: u64 = 8;
/// Such a collection needs this much free space, and rewrites at most the free space divided by this number.
pub const BLOB_GC_FREE_BYTES_MIN: u64 = 64 << 20;
pub const BLOB_GC_FREE_SPACE_DIVISOR: u64 = 3;
/// A memtable is flushed to find garbage only if it has this many deletions. Tiny files would pile up.
pub const BLOB_GC_DELETIONS_MIN: u64 = 1_024;
/// During garbage collection, the fraction of blob files, oldest first, from which a compaction copies the live values.
pub const BLOB_GC_AGE_CUTOFF: f64 = 0.1;
/// A range is compacted if an iterator must skip more than this many entries to get past its deleted keys.
pub const DELETED_RUN_ENTRIES_MAX: u64 = 4_096;
/// One in this many deletions is checked for such a run, and this many samples wait for the check at most.
pub const DELETIONS_PER_SAMPLE: u64 = 256;
pub const DELETION_SAMPLES_MAX: usize = 4_096;
/// The shortest pause between two checks. After a compaction, the pause is at least this many times its duration.
pub const DELETED_RUN_CHECK_INTERVAL: Duration = Duration::from_secs(10);
pub const DELETED_RUN_PAUSE_FACTOR: u32 = 8;
/// The bytes of a checkpoint that are verified without a pause.
pub const CHECKPOINT_VERIFY_STEP_BYTES: usize = 4 << 20;
/// The time from startup to the first scrub of the state, and between two scrubs.
pub const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(10 * 60);
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// After each read, a scrub pauses for this many times the duration of the read.
pub const SCRUB_PAUSE_FACTOR: u32 = 4;
/// How often a node checks whether its state is damaged, and whether it can restart to rebuild it.
pub const DAMAGE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a node waits for the other nodes to report the health of their states, or the digests of their latest
/// entries.
pub const PEER_STATE_QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// A node that could not rebuild its state runs for this long before it restarts again.
pub const REBUILD_RETRY_DELAY: Duration = Duration::from_secs(10 * 60);
/// A node that starts with a damaged state does not compact it for this long, nor during a merge that begins in this
/// time. A compaction that reads the damage stops the node, and a merge needs running nodes.
pub const DAMAGED_COMPACTION_DELAY: Duration = Duration::from_secs(60);
/// The pause after a failed merge of damaged states. It doubles with each failure, up to the maximum.
pub const MERGE_RETRY_DELAY_MIN: Duration = Duration::from_secs(5);
pub const MERGE_RETRY_DELAY_MAX: Duration = Duration::from_secs(6 * 60 * 60);
/// How many entries ahead of the applied position a merge asks for views, in successive attempts.
pub const MERGE_POSITION_LEADS: [u64; 8] = [0, 0, 0, 8, 64, 512, 4_096, 32_768];
/// How long a node waits to reach that position.
pub const MERGE_POSITION_WAIT: Duration = Duration::from_secs(5);
const _: () = assert!(MERGE_POSITION_WAIT.as_secs() < PEER_STATE_QUERY_TIMEOUT.as_secs());
/// How long a stalled node waits for the others to recreate the state at its position.
pub const MERGE_REPLAY_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// A node releases a view, and the log after it, if the merging node has not renewed it for this long.
pub const MERGE_HOLD_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const _: () = assert!(MERGE_HOLD_TIMEOUT.as_secs() < LOG_PIN_STALL_TIMEOUT.as_secs());
/// The size of a page of rows in a merge. A larger row has a page to itself.
pub const MERGE_PAGE_BYTES: usize = 1 << 20;
const _: () = assert!(MERGE_PAGE_BYTES < PEER_RESPONSE_BYTES_MAX);
/// A merge fails when less space than this is free on the disk of the state.
pub const MERGE_FREE_BYTES_MIN: u64 = 2 * CHECKPOINT_FREE_BYTES_MIN;
/// A merged copy from which no node has been rebuilt after this time is deleted, and a newer one is merged.
pub const MERGED_COPY_LIFETIME: Duration = Duration::from_secs(60 * 60);
/// How often a node compares the digests of its latest entries with those of the other nodes.
pub const DIGEST_COMPARISON_INTERVAL: Duration = Duration::from_secs(5);
/// A voter that does not respond to this many consecutive rounds of status reports is demoted, and a learner is
/// promoted in its place.
pub const VOTER_MISSED_ROUNDS_MAX: u64 = 60;
/// The maximum number of files in a checkpoint.
pub const CHECKPOINT_FILES_MAX: usize = 100_000;
/// Checkpoint data is read and sent in blocks of this many bytes.
pub const CHECKPOINT_BLOCK_BYTES: usize = 256 << 10;
/// The maximum bytes in one call of a resumable checkpoint transfer. A checkpoint that is no larger is sent in one
/// request.
pub const CHECKPOINT_CALL_BYTES_MAX: u64 = 1 << 20;
/// The number of files that a resumable checkpoint transfer sends concurrently.
pub const CHECKPOINT_CONCURRENT_FILES: usize = 4;
/// The maximum number of passes over the files of one checkpoint. Each restart of the receiver requires another pass.
pub const CHECKPOINT_SEND_ATTEMPTS_MAX: usize = 16;
/// The maximum number of attempts to send and verify one file within a pass.
pub const CHECKPOINT_FILE_ATTEMPTS_MAX: usize = 4;
/// The pause before a failed call of a checkpoint transfer is retried.
pub const CHECKPOINT_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The space that a resumable checkpoint transfer leaves free on the receiver's disk.
pub const CHECKPOINT_FREE_BYTES_MIN: u64 = 64 << 20;
/// The largest header of a checkpoint on the wire. It lists the files.
pub const CHECKPOINT_HEADER_BYTES_MAX: usize = 16 << 20;

const _: () = assert!(APPLY_BATCH_BYTES_MAX >= RAFT_ENTRY_BYTES_MAX, "a batch must hold at least one command");
const _: () = assert!(
    HEARTBEAT_INTERVAL.as_millis() * 4 <= ELECTION_TIMEOUT_MAX.as_millis() - READ_LEASE_WAIT.as_millis() / 2,
    "lost heartbeats must cause no election"
);
const _: () = assert!(
    VOTE_TIMEOUT.as_millis() < ELECTION_TIMEOUT_MIN.as_millis() - READ_LEASE_WAIT.as_millis() / 2,
    "a vote must arrive before the next election starts"
);
const _: () =
    assert!(ELECTION_TIMEOUT_MAX.as_millis() * 2 <= 2_500, "writes must resume within 3 s after the leader fails");
const _: () = assert!(
    QUORUM_LOST_HEARTBEAT_PAUSE.as_millis() >= ELECTION_TIMEOUT_MAX.as_millis() * 2,
    "the pause must be longer than an election"
);
const _: () = assert!(
    CHECKPOINT_RECEIVE_STALL_TIMEOUT.as_millis() < CHECKPOINT_SEND_STALL_TIMEOUT.as_millis(),
    "the receiver gives up first"
);
const _: () = assert!(
    (QUORUM_LOSS_PROBE_ROUNDS + 1) as u128 * LATENCY_PROBE_INTERVAL.as_millis()
        + QUORUM_LOSS_PROBE_ROUNDS as u128 * LATENCY_PROBE_TIMEOUT.as_millis()
        < 2_000,
    "requests to a group without a majority must fail within two seconds"
);
const _: () = assert!(
    BLOB_GC_STOP_PERCENT < BLOB_GC_START_PERCENT,
    "otherwise garbage collection would constantly start and stop"
);
const _: () = assert!(LOG_CACHE_BYTES_MAX >= 2 * LOG_FILE_BYTES_MAX, "the newest file must fit the cache");
/// How many times the log's files are dropped from the page cache at startup. A page that the kernel is using at that
/// moment stays, and is dropped by the next attempt.
pub const PAGE_CACHE_DROP_ATTEMPTS: usize = 5;

/// The number of log entries that one digest covers, and the number of digests that a node keeps. Digests are compared
/// to detect diverged replicas. Enough are kept that, even in a busy cell, the nodes still have digests in common when
/// they compare them.
pub const ENTRIES_PER_DIGEST: u64 = 32;
pub const DIGESTS_KEPT: usize = 4_096;
