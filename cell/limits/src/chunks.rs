//! Limits of the chunk store, which keeps chunks of object data in append-only files called extents.

use super::STARTUP_RESERVE_BYTES;
use std::time::Duration;

/// The largest chunk that a blueprint may configure, including its encryption tags. The on-disk format rejects longer
/// chunks.
pub const CHUNK_BYTES_MAX: u32 = (16 << 20) + (4 << 10);
/// Chunks in the queue of the disk's writer. Further callers wait outside the queue.
pub const CHUNK_WRITES_QUEUED_MAX: usize = 1_024;
/// Bytes of the chunks that are queued or being written.
pub const PENDING_WRITE_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(CHUNK_BYTES_MAX as usize <= PENDING_WRITE_BYTES_MAX);
/// The maximum number of bytes that are written before one fdatasync, so that the first chunk of a batch does not wait
/// long for the last.
pub const CHUNK_BATCH_BYTES_MAX: usize = 16 << 20;
/// How long chunks moved by compaction may wait while tenants' chunks keep the writer busy.
pub const COMPACTION_WRITE_DELAY_MAX: Duration = Duration::from_millis(250);
/// The size of the buffer for direct I/O writes, and of one such write. Larger writes would delay the syncs of other
/// files at the device, and smaller ones would reduce throughput. It is one page more than 256 KiB, so that a record's
/// header needs no separate write.
pub const DIRECT_WRITE_BYTES: usize = 260 << 10;
/// Concurrent reads of chunks on one disk. Each holds at most one chunk in memory.
pub const CONCURRENT_CHUNK_READS_MAX: usize = 32;
/// Threads for blocking work, started on demand: tokio's default, plus those that 64 hung disks can hold.
pub const BLOCKING_THREADS_MAX: usize = 512 + 64 * (CONCURRENT_CHUNK_READS_MAX + 4);
/// The disk's reserve: free space that is kept for Raft, the index and deletions. No extent is created for ordinary
/// writes, and nothing is added to the index, unless this and one extent for compaction stay free.
pub const DISK_RESERVE_BYTES: u64 = (1 << 30) - STARTUP_RESERVE_BYTES;
/// The part of the disk's reserve that compaction must leave free. It is less than the whole reserve, because the index
/// and the Raft log keep growing for a while on a full disk. If that growth stopped compaction, deletions could never
/// free space.
pub const COMPACTION_RESERVE_BYTES: u64 = DISK_RESERVE_BYTES / 2;
/// The maximum number of chunks that are freed or listed while holding the lock on a disk's in-memory chunk index once,
/// because readers wait for that lock.
pub const CHUNK_INDEX_BATCH_SIZE: usize = 1_000;
/// The window in which a disk's latency is measured.
pub const LATENCY_WINDOW: Duration = Duration::from_secs(60);
/// An extent is compacted when less than this share of it is live.
pub const COMPACTION_LIVE_PERCENT_THRESHOLD: u128 = 70;
/// The extent that is open for writing is also compacted when its dead records exceed the extent size divided by this
/// number.
pub const OPEN_EXTENT_DEAD_DIVISOR: u64 = 8;
/// The open extent is also compacted when its dead records exceed both this size and all live data of the disk.
pub const OPEN_EXTENT_DEAD_BYTES_MIN: u64 = 2 << 20;
/// An open extent preallocates the live bytes of its disk divided by this number, but at least
/// [`EXTENT_GROWTH_BYTES_MIN`].
pub const EXTENT_GROWTH_DIVISOR: u64 = 4;
pub const EXTENT_GROWTH_BYTES_MIN: u64 = 1 << 20;
/// The payload bytes that compaction copies per sync. An ordinary write may have to wait for that sync.
pub const COMPACTION_BATCH_BYTES: u64 = 4 << 20;
/// The maximum rate of compaction, regardless of the requested rate.
pub const COMPACTION_BYTES_PER_SECOND_MAX: u64 = 256 << 20;
/// The maximum number of compacted extents that wait in the trash for deletion. Compaction pauses at this limit. It
/// bounds the work after a crash, when the new copies of their chunks are read once.
pub const TRASH_EXTENTS_MAX: usize = 4;
/// Spares (files of removed extents that are kept for reuse) may take up to the free space above the reserve divided by
/// this number.
pub const SPARE_EXTENT_SPACE_DIVISOR: u64 = 32;
/// A spare file is prefilled with zeros after tenants have filled an extent within this time. With slower writes, the
/// gain in write speed would not be worth the wear on the disk.
pub const PREFILL_TRIGGER_FILL_TIME: Duration = Duration::from_secs(120);
/// The minimum extent size for prefilling spare files. Smaller extents fill up too quickly for one prefilled spare to
/// help.
pub const PREFILLED_EXTENT_BYTES_MIN: u64 = 256 << 20;
/// Zeros that are written and synced in one step, which a tenant's write may have to wait for.
pub const PREFILL_STEP_BYTES: u64 = 512 << 10;
/// Prefill steps between two rounds of compaction.
pub const PREFILL_STEPS_MAX: usize = 128;
/// The number of chunks that are checked against the index at once, before an extent is removed from the trash.
pub const TRASH_CHECK_BATCH_MAX: usize = 1_000;
/// The number of extents that may fail with I/O errors before the disk accepts no more writes. Each failed extent keeps
/// its preallocated space until the node restarts.
pub const IO_ERRORS_PER_DISK_MAX: u32 = 8;
/// The interval between health checks of each disk. The `_TICKS` limits below count these intervals.
pub const DISK_TICK_INTERVAL: Duration = Duration::from_secs(1);
/// Ticks without progress after which new chunks avoid a disk.
pub const DISK_STALLED_TICKS: u64 = 2;
/// Ticks without progress after which a disk is taken out of service. A drive retries a bad sector for about 7 seconds.
pub const DISK_HUNG_TICKS: u64 = 15;
/// The number of ticks that a single I/O call may take on a disk that still completes other calls.
pub const DISK_IO_CALL_TICKS_MAX: u64 = 60;
/// Ticks between the test writes that find a failure of an idle disk.
pub const DISK_PROBE_TICKS: u64 = 10;
/// How long closing a disk waits for the calls that are running on it.
pub const DISK_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of a disk's extents that are checked at each tick, to detect files that were deleted.
pub const EXTENTS_CHECKED_PER_TICK: usize = 128;
/// An empty disk gets at most this many times the writes of an equally busy disk that is nearly full.
pub const DISK_WEIGHT_RATIO_MAX: u64 = 4;
/// With less free space than this, the index's disk gets no chunks while another disk has twice as much free space.
pub const INDEX_DISK_FREE_BYTES_MIN: u64 = 128 << 30;
/// A put returns once two copies are stored. This limits the bytes of the third copies that are still being written
/// afterwards.
pub const THIRD_COPY_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(CHUNK_BYTES_MAX as usize <= THIRD_COPY_BYTES_MAX);
/// How long a put waits for its third copy to fit within [`THIRD_COPY_BYTES_MAX`]. After that, the copy is left to
/// repair.
pub const THIRD_COPY_BUDGET_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for one chunk on one replica, whatever the deadline of the request.
pub const REPLICA_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// How long a read waits for one replica before it also asks the next (hedged request).
pub const READ_HEDGE_DELAY: Duration = Duration::from_millis(250);
/// How long repair waits for a shard before it also reads the remaining ones.
pub const REBUILD_HEDGE_DELAY: Duration = Duration::from_secs(2);
/// Bytes of chunks that reads reconstruct at once. Each takes about twice its size in memory.
pub const RECONSTRUCTION_MEMORY_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(CHUNK_BYTES_MAX as usize <= RECONSTRUCTION_MEMORY_BYTES_MAX);
/// The maximum size of the chunks reconstructed from shards that are cached, so that a download can read their
/// remaining slices.
pub const RECONSTRUCTED_CACHE_BYTES_MAX: usize = 64 << 20;
/// The number of reconstructed chunks that are cached.
pub const RECONSTRUCTED_CACHE_CHUNKS_MAX: usize = 128;
/// How long a reconstructed chunk is cached.
pub const RECONSTRUCTED_CACHE_TTL: Duration = Duration::from_secs(2);
/// Consecutive failures after which a peer is tried last.
pub const PEER_FAILURES_MAX: u32 = 3;
/// Consecutive failed polls of a peer's free space before the peer counts as down. Together they take longer than a
/// restart.
pub const FAILED_SPACE_POLLS_MAX: u32 = 30;
/// How long a failing peer is tried last before it is used normally again.
pub const PEER_BREAKER_OPEN_DURATION: Duration = Duration::from_secs(1);
/// The maximum total size of the chunks that a node receives from peers at once.
pub const PEER_BODY_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(CHUNK_BYTES_MAX as usize <= PEER_BODY_BYTES_MAX);
/// The maximum number of missing copies in the repair queue. The limit applies separately to the copies of this node
/// and to those of other nodes. Copies that do not fit are found later by the census, which compares a node's chunks
/// with the index.
pub const REPAIRS_QUEUED_MAX: usize = 65_536;
/// Chunks in one request that asks a peer which of them it has.
pub const CHUNK_QUERY_IDS_MAX: usize = 1_024;
/// Bytes of a removed extent that are returned to the file system at once.
pub const EXTENT_TRUNCATE_STEP_BYTES: u64 = 8 << 20;
