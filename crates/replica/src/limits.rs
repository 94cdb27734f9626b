//! Every limit and timeout of this crate.

use std::time::Duration;

/// The largest command that this build stores and receives, bytes.
pub const RAFT_ENTRY_BYTES_MAX: usize = (4 << 20) + (64 << 10);
/// The largest command that all builds accept. See [`Machine::allows_large_commands`](crate::Machine::allows_large_commands).
pub const SMALL_ENTRY_BYTES_MAX: usize = (1 << 20) + (64 << 10);
/// Most entries in one append to a follower.
pub const APPEND_ENTRIES_MAX: u64 = 1024;
/// Bytes of entries in one append. The entry that reaches this is the last one.
pub const APPEND_BYTES_MAX: usize = 4 << 20;
/// The largest request body from a peer. Checkpoints are exempt, because they are streamed to disk.
pub const PEER_BODY_BYTES_MAX: usize = APPEND_BYTES_MAX + RAFT_ENTRY_BYTES_MAX + (APPEND_ENTRIES_MAX as usize) * 128;
/// The largest response body from a peer: an outcome, or a few numbers.
pub const PEER_ANSWER_BYTES_MAX: usize = 4 << 20;
/// Most commands applied in one write to the state store.
pub const APPLY_ENTRIES_MAX: usize = 1024;
/// The number of rows per family that a batch caches after reading them, and the largest value among them.
pub const APPLY_CACHED_ROWS_MAX: usize = 256;
pub const APPLY_CACHED_VALUE_BYTES_MAX: usize = 1024;
/// Batches of up to this many commands and bytes are applied on the async runtime. Larger ones go to a blocking thread.
pub const APPLY_HERE_ENTRIES_MAX: usize = 16;
pub const APPLY_HERE_BYTES_MAX: usize = 128 << 10;
/// Default number of threads for the state store's flushes and compactions.
pub const BACKGROUND_THREADS: u32 = 2;
/// Default rate limit of the state store's flushes and compactions, which leaves disk bandwidth for
/// requests. Ten times what a cell commits, because compaction writes data about ten times.
pub const BACKGROUND_BYTES_PER_SECOND: u64 = 128 << 20;
/// Refill period of that rate limit. Each refill reaches the device as one burst, and requests wait behind it.
pub const BACKGROUND_REFILL: Duration = Duration::from_millis(10);
/// Most bytes of commands applied in one write to the state store.
pub const APPLY_BYTES_MAX: usize = 8 << 20;
/// Proposals in flight on one node. More are refused as not executed.
pub const PROPOSALS_MAX: usize = 4096;
/// Readers queued for the next read-index round. More wait for a place in the queue, until their deadline.
pub const READ_WAITERS_MAX: usize = 8192;
/// How often a round lets others run before it begins, as long as more readers join.
pub const READ_JOINS_MAX: usize = 4;
/// Timeout of one read-index round. Its readers then join another round.
pub const READ_ROUND_MAX: Duration = Duration::from_secs(2);
/// How long a leader waits for the one follower that confirms its own reads, before it asks a majority.
pub const FOLLOWER_PATIENCE: Duration = Duration::from_millis(50);
/// How long a starting node waits for another process to release its data directory, and how often it looks.
pub const LOCK_WAIT_MAX: Duration = Duration::from_secs(10);
pub const LOCK_PAUSE: Duration = Duration::from_millis(20);
/// Minimum time between two looks at openraft's metrics. Each confirmed read changes them, and each look wakes a thread.
pub const NEWS_PAUSE: Duration = Duration::from_millis(5);
/// Time between two updates of the gauges.
pub const MEASURE_EVERY: Duration = Duration::from_millis(250);
/// After a leader change, how long a forwarded request still waits for the old leader's response, which may be on its way.
pub const DEPOSED_GRACE: Duration = Duration::from_millis(50);
/// How much longer a forwarded proposal waits while the old leader responds to probes. Its disk may hang nevertheless.
pub const DEPOSED_RESPONSE_MAX: Duration = Duration::from_secs(2);
/// The pause between two attempts while no leader is known.
pub const LEADER_PAUSE: Duration = Duration::from_millis(25);

/// A follower starts an election 1.7 to 2.2 s after it last heard from the leader: the
/// leader's lease ([`ELECTION_MAX`]) plus a random time between this and [`ELECTION_MAX`].
pub const ELECTION_MIN: Duration = Duration::from_millis(600);
/// See [`ELECTION_MIN`].
pub const ELECTION_MAX: Duration = Duration::from_millis(1100);
/// Time between two heartbeats. openraft derives their timeout from it.
pub const HEARTBEAT: Duration = Duration::from_millis(250);
/// A leader whose lease ended without a quorum sends no heartbeats for this long, then sends them for as long, and so on. A follower that heard it all the
/// time would never vote for another leader, even if it formed a quorum with other nodes.
pub const QUORUM_LOST_SILENCE: Duration = Duration::from_millis(2_200);
/// Timeout for a checkpoint in one request. A stalled transfer ends sooner: see [`CHECKPOINT_STALL_MAX`] and [`CHECKPOINT_STANDSTILL_MAX`].
pub const CHECKPOINT_TRANSFER_MAX: Duration = Duration::from_secs(4 * 3_600);
/// The receiver of a checkpoint gives up if the next piece does not arrive within this time.
pub const CHECKPOINT_STALL_MAX: Duration = Duration::from_secs(30);
/// The sender of a checkpoint gives up if the receiver takes no piece and does not
/// respond for this long. It may be syncing a file or installing the checkpoint.
pub const CHECKPOINT_STANDSTILL_MAX: Duration = Duration::from_secs(120);
/// Timeout of an append. Longer than a heartbeat's, because the follower syncs the entries before it responds.
pub const APPEND_MAX: Duration = Duration::from_secs(5);
/// Timeout of a forwarded proposal that names none.
pub const FORWARD_DEFAULT: Duration = Duration::from_secs(10);
/// How long a node that is to become a member may take to report its identity.
pub const MEET_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two latency probes of the other voters.
pub const LATENCY_EVERY: Duration = Duration::from_millis(250);
/// Probes that are left out in a row while the group is idle and well.
pub const LATENCY_SKIPS_MAX: u32 = 7;
/// Timeout of a latency probe.
pub const LATENCY_TIMEOUT: Duration = Duration::from_millis(600);
/// Probe rounds in a row that must find a leader slow before it hands over.
pub const LATENCY_JUDGEMENTS: u32 = 3;
/// Probe rounds in a row without a majority after which the quorum counts as lost.
pub const QUORUM_LOOKS: u32 = 2;
/// A leader is slow if its latency is over this many times the median of its peers, and over [`LATENCY_SLOWER_MIN`] above it.
pub const LATENCY_FACTOR: u64 = 3;
pub const LATENCY_SLOWER_MIN: Duration = Duration::from_millis(20);
/// Minimum time between two hand-overs of slow leaders: what made one slow may have moved to the next.
pub const LATENCY_REST: Duration = Duration::from_secs(10);
/// How long a leader that is about to stop waits for another node to take over.
pub const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Time between two reports to the other members.
pub const REPORT_EVERY: Duration = Duration::from_secs(1);
/// The same while there are none.
pub const REPORT_EVERY_ALONE: Duration = Duration::from_millis(100);
/// Timeout for the answer to a report.
pub const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// Entries younger than this stay in the log even if a checkpoint covers them. A follower that was away for less needs no checkpoint.
pub const LOG_AGE_KEPT: Duration = Duration::from_secs(3_600);
/// Most entries kept that a checkpoint covers, whatever their age. Each takes about 100 bytes of memory.
pub const LOG_ENTRIES_KEPT_MAX: u64 = 500_000;
/// Default limit of the entries kept for a node that catches up from a checkpoint.
pub const LOG_ENTRIES_HELD: u64 = 2_000_000;
/// A cell raises that limit to the PUTs that its blueprint declares for this time.
pub const LOG_SECONDS_HELD: u64 = 3_600;
/// That log is released when less than this is free on its disk, which is before a cell would refuse writes.
pub const LOG_FREE_BYTES_MIN: u64 = 2 << 30;
/// That log is also released when the node has made no progress for this long. Allows for the reboot of a server.
pub const TRANSFER_STALL_MAX: Duration = Duration::from_secs(10 * 60);
/// Most bytes kept that a checkpoint covers, whatever their age, as a multiple of the log between two checkpoints.
pub const LOG_CHECKPOINTS_KEPT: u64 = 4;
/// How often the end of the log is recorded. The age of an entry is known to this precision.
pub const LOG_MARK_EVERY: Duration = Duration::from_secs(5);
/// The log is purged only if at least this many entries can go.
pub const PURGE_BATCH: u64 = 256;
/// Requests queued for the consensus task.
pub const CONSENSUS_QUEUE_MAX: u64 = 8192;

/// The largest log file. The newest file's entries are in memory, so this bounds that memory too.
pub const LOG_FILE_BYTES_MAX: usize = 16 << 20;
/// Memory for the newest entries, from which they are applied and sent to followers. Entries that are not in a file yet come on top.
pub const LOG_CACHE_BYTES_MAX: usize = 32 << 20;
/// See [`LOG_CACHE_BYTES_MAX`].
pub const LOG_CACHE_ENTRIES_MAX: usize = 65_536;
/// Bytes of appends queued for the disk. If the queue is full, consensus on this node waits, and the group goes on without it.
pub const LOG_QUEUE_BYTES_MAX: usize = 64 << 20;
/// The log is replayed through a buffer of this size.
pub const LOG_READ_BUFFER_BYTES: usize = 1 << 20;

/// Default size of all memtables of the state store.
pub const MEMTABLE_BYTES: u64 = 64 << 20;
/// Size of the parts into which the state store cuts the index and the filter of a sorted file.
pub const METADATA_BLOCK_BYTES: usize = 4 << 10;
/// The state store may keep one in this many of the process's file descriptors open, but at least the minimum.
pub const OPEN_FILES_SHARE: u64 = 8;
pub const OPEN_FILES_MIN: u64 = 512;
/// The default and the highest limit of open files. An open file needs a few KiB of memory.
pub const OPEN_FILES: u64 = 16_384;
pub const OPEN_FILES_MAX: u64 = 65_536;
/// Ten million objects of 1 KiB take more than 1,000 files.
pub const OBJECTS_PER_FILE: u64 = 8_000;
/// The state store starts to write a file back after this many dirty bytes. Its write-ahead log is synced only when a memtable is full. Without early
/// write-back that sync would write 16 MiB at once, and requests would wait for it.
pub const UNWRITTEN_BYTES_MAX: u64 = 256 << 10;
/// Size of the state store's write-ahead log at which memtables are flushed, as a multiple of their size.
pub const STATE_WAL_MEMTABLES: u64 = 2;
/// Values from this size on go to blob files, in families with large values.
pub const BLOB_BYTES_MIN: u64 = 1 << 10;
/// Flushed files that the state store collects before it merges them with the sorted rest. Every merge rewrites the rest, so more of them cost less; but a lookup
/// may have to look into each.
pub const UNSORTED_FILES_MAX: i32 = 8;
/// Percent of garbage in blob files at which the state store begins to free it, and at which it ends.
pub const BLOB_GARBAGE_PERCENT_MAX: u64 = 30;
pub const BLOB_GARBAGE_PERCENT_LEFT: u64 = 15;
/// While it does, the share of blob files, the oldest ones, from which a compaction copies what is live.
pub const BLOB_FILES_COLLECTED: f64 = 0.1;
/// The bytes of a checkpoint that are verified without a pause.
pub const VERIFY_STEP_BYTES: usize = 4 << 20;
/// The time from a start to the first scrub of the state, and between two scrubs.
pub const SCRUB_DELAY: Duration = Duration::from_secs(10 * 60);
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// After each read, a scrub pauses for this many times the duration of the read.
pub const SCRUB_IDLE_FACTOR: u32 = 4;
/// How often a node checks whether its state is damaged, and whether it can restart to rebuild it.
pub const DAMAGE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a damaged node waits for the others to report the condition of their states.
pub const CONDITION_TIMEOUT: Duration = Duration::from_secs(10);
/// A node that could not rebuild its state runs for this long before it restarts again.
pub const REBUILD_RETRY_DELAY: Duration = Duration::from_secs(10 * 60);
/// How often a node compares the digests of its latest entries with those of the other nodes.
pub const DIGEST_COMPARISON_INTERVAL: Duration = Duration::from_secs(5);
/// A voter that misses this many rounds of reports in a row loses its vote to a learner.
pub const VOTER_ABSENT_ROUNDS: u64 = 60;
/// Most files in a checkpoint.
pub const CHECKPOINT_FILES_MAX: usize = 100_000;
/// Checkpoint bytes are read and sent in pieces of this size.
pub const CHECKPOINT_PIECE_BYTES: usize = 256 << 10;
/// The most bytes in one call of a resumable transfer. A checkpoint that is no larger is sent in one request.
pub const CHECKPOINT_CALL_BYTES: u64 = 1 << 20;
/// Files that a resumable transfer sends concurrently.
pub const CHECKPOINT_FILES_AT_ONCE: usize = 4;
/// Passes over the files of one checkpoint. Each restart of the receiver requires another.
pub const CHECKPOINT_PASSES_MAX: usize = 16;
/// Attempts to complete and verify one file in a pass.
pub const CHECKPOINT_FILE_PASSES_MAX: usize = 4;
/// The pause before a failed call of a transfer is retried.
pub const CHECKPOINT_RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The space that a resumable transfer leaves free on the receiver's disk.
pub const CHECKPOINT_FREE_BYTES_MIN: u64 = 64 << 20;
/// The largest header of a checkpoint on the wire. It lists the files.
pub const CHECKPOINT_HEAD_BYTES_MAX: usize = 16 << 20;

const _: () = assert!(APPLY_BYTES_MAX >= RAFT_ENTRY_BYTES_MAX, "a batch must hold at least one command");
const _: () = assert!(HEARTBEAT.as_millis() * 4 <= ELECTION_MAX.as_millis(), "lost heartbeats must cause no election");
const _: () = assert!(ELECTION_MAX.as_millis() * 2 <= 2_500, "writes resume within 3 s of a leader's death");
const _: () =
    assert!(QUORUM_LOST_SILENCE.as_millis() >= ELECTION_MAX.as_millis() * 2, "the silence must outlast an election");
const _: () =
    assert!(CHECKPOINT_STALL_MAX.as_millis() < CHECKPOINT_STANDSTILL_MAX.as_millis(), "the receiver gives up first");
const _: () = assert!(
    (QUORUM_LOOKS + 1) as u128 * LATENCY_EVERY.as_millis() + QUORUM_LOOKS as u128 * LATENCY_TIMEOUT.as_millis() < 2_000,
    "requests to a group without a majority must fail within two seconds"
);
const _: () = assert!(BLOB_GARBAGE_PERCENT_LEFT < BLOB_GARBAGE_PERCENT_MAX, "or it would be switched all the time");
const _: () = assert!(LOG_CACHE_BYTES_MAX >= 2 * LOG_FILE_BYTES_MAX, "the newest file must fit the cache");
/// How often the log's files are dropped from the page cache at a start. A page that the kernel uses at that moment stays, and is dropped the next time.
pub const LOG_CACHE_DROPS: usize = 5;

/// The entries of one digest, and the digests that a node keeps: enough for one comparison in a busy cell.
pub const DIGEST_ENTRIES: u64 = 32;
pub const DIGESTS_KEPT: usize = 4_096;
