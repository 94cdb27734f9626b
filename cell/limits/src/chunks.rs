//! Bounds of the chunk store.

use super::START_ROOM_BYTES;
use std::time::Duration;

/// The largest chunk that a blueprint may ask for, with the tags of its encryption. The on-disk format refuses longer ones.
pub const CHUNK_BYTES_MAX: u32 = (16 << 20) + (4 << 10);
/// Chunks in the queue of the disk's writer. Further callers wait outside the queue.
pub const CHUNK_WRITES_QUEUED_MAX: usize = 1_024;
/// Bytes of the chunks that are queued or being written.
pub const CHUNK_WRITE_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(CHUNK_BYTES_MAX as usize <= CHUNK_WRITE_BYTES_MAX);
/// Bytes that one fdatasync acknowledges, so that the first chunk of a batch does not wait long for the last.
pub const CHUNK_BATCH_BYTES_MAX: usize = 16 << 20;
/// How long chunks moved by compaction may wait while tenants' chunks keep the writer busy.
pub const BACKGROUND_WRITE_AGE_MAX: Duration = Duration::from_millis(250);
/// Size of the buffer for direct writes, and of one such write. Small, because syncs of other files wait for it at the device; smaller
/// writes would take the device longer. A page more than 256 KiB, so that a record's head takes no write of its own.
pub const DIRECT_WRITE_BYTES: usize = 260 << 10;
/// Concurrent reads of chunks on one disk. Each holds at most one chunk in memory.
pub const CHUNK_READS_MAX: usize = 32;
/// Threads for blocking work, started on demand: tokio's default, plus those that 64 hung disks can hold.
pub const BLOCKING_THREADS_MAX: usize = 512 + 64 * (CHUNK_READS_MAX + 4);
/// Free space kept for Raft, the index and deletions. No extent is created for ordinary writes, and nothing is added to the index, unless
/// this and one extent for compaction stay free.
pub const DISK_RESERVE_BYTES: u64 = (1 << 30) - START_ROOM_BYTES;
/// The part of the reserve that compaction leaves free. On a disk at its reserve the index and the log still grow for a while; if that
/// could stop compaction, deletions would never give space back.
pub const COMPACTION_RESERVE_BYTES: u64 = DISK_RESERVE_BYTES / 2;
/// Chunks freed under one lock, which readers wait for.
pub const FREED_AT_ONCE_MAX: usize = 1_000;
/// The window in which a disk's latency is measured.
pub const LATENCY_WINDOW: Duration = Duration::from_secs(60);
/// An extent is compacted when less than this share of it is live.
pub const COMPACTION_LIVE_PERCENT: u128 = 70;
/// The open extent is compacted too when its dead records fill this fraction of an extent: one in this many.
pub const OPEN_EXTENT_DEAD_FRACTION: u64 = 8;
/// It is also compacted when its dead records exceed both this size and all live data of the disk.
pub const OPEN_EXTENT_DEAD_BYTES_MIN: u64 = 2 << 20;
/// An open extent preallocates the live bytes of its disk divided by this number, but at least the minimum.
pub const EXTENT_GROWTH_FRACTION: u64 = 4;
pub const EXTENT_GROWTH_BYTES_MIN: u64 = 1 << 20;
/// Payload that compaction copies under one sync, which an ordinary write may have to wait for.
pub const COMPACTION_BATCH_BYTES: u64 = 4 << 20;
/// The highest rate of compaction, whatever is asked for.
pub const COMPACTION_BYTES_PER_SECOND_MAX: u64 = 256 << 20;
/// Extents in trash. Compaction waits while there are as many. After a crash, the copies of the chunks in them are read once.
pub const TRASH_EXTENTS_MAX: usize = 4;
/// Files of removed extents that are kept to become new ones take this fraction of the free space above the reserve: one in this many.
pub const SPARES_FRACTION: u64 = 32;
/// A spare is prefilled after tenants have filled an extent within this time. Slower writes would gain nothing that is worth the wear.
pub const PREFILL_AFTER_BURST_MAX: Duration = Duration::from_secs(120);
/// Smaller extents are used up too soon for one prefilled spare to help.
pub const PREFILLED_EXTENT_BYTES_MIN: u64 = 256 << 20;
/// Zeros that are written and synced in one step, which a tenant's write may have to wait for.
pub const PREFILL_STEP_BYTES: u64 = 512 << 10;
/// Such steps between two rounds of compaction.
pub const PREFILL_STEPS_MAX: usize = 128;
/// Chunks that the index is asked about at once, before an extent is removed.
pub const INSPECTED_AT_ONCE_MAX: usize = 1_000;
/// Extents lost to I/O errors before the disk accepts no more writes. Each keeps its preallocated space until the restart.
pub const EXTENT_FAILURES_MAX: u32 = 8;
/// How often each disk is checked.
pub const DISK_TICK: Duration = Duration::from_secs(1);
/// Ticks without progress after which new chunks avoid a disk.
pub const DISK_STALLED_TICKS: u64 = 2;
/// Ticks without progress after which a disk is taken out. A drive retries a bad sector for about 7 seconds.
pub const DISK_HUNG_TICKS: u64 = 15;
/// Ticks that one call may take on a disk that finishes other calls.
pub const DISK_CALL_TICKS_MAX: u64 = 60;
/// Ticks between the test writes that find a failure of an idle disk.
pub const DISK_PROBE_TICKS: u64 = 10;
/// How long closing a disk waits for the calls that are running on it.
pub const DISK_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Extents of a disk that are checked for deletion at each tick.
pub const EXTENTS_CHECKED_PER_TICK: usize = 128;
/// An empty disk gets at most this many times the writes of an equally busy disk that is nearly full.
pub const DISK_WEIGHT_RATIO_MAX: u64 = 4;
/// With less room than this, the index's disk gets no chunks while another disk has twice its room.
pub const INDEX_DISK_HEADROOM_BYTES: u64 = 128 << 30;
/// Bytes of third copies that continue after their put has returned.
pub const THIRD_COPY_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(CHUNK_BYTES_MAX as usize <= THIRD_COPY_BYTES_MAX);
/// How long a put waits until its third copy fits into that bound. Then the copy is left to repair.
pub const THIRD_COPY_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for one chunk on one replica, whatever the deadline of the request.
pub const COPY_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// How long a read waits for one replica before it also asks the next (hedged request).
pub const READ_HEDGE: Duration = Duration::from_millis(250);
/// How long repair waits for a shard before it also reads the remaining ones.
pub const REBUILD_HEDGE: Duration = Duration::from_secs(2);
/// Bytes of chunks that reads reconstruct at once. Each takes about twice its size in memory.
pub const RECONSTRUCTING_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(CHUNK_BYTES_MAX as usize <= RECONSTRUCTING_BYTES_MAX);
/// Bytes of reconstructed chunks that are kept for the following slices of downloads.
pub const RECONSTRUCTED_BYTES_MAX: usize = 64 << 20;
/// The number of such chunks.
pub const RECONSTRUCTED_CHUNKS_MAX: usize = 128;
/// How long such a chunk is used.
pub const RECONSTRUCTED_KEPT: Duration = Duration::from_secs(2);
/// Failures of a peer in a row before it is asked last.
pub const PEER_FAILURES_MAX: u32 = 3;
/// Questions in a row without an answer before a node counts as gone: longer than a restart takes.
pub const ROOM_LOOKS_SILENT: u32 = 30;
/// How long a failing peer is asked last before it is tried again.
pub const PEER_BREAKER_OPEN: Duration = Duration::from_secs(1);
/// Bytes of chunks that peers may be sending at once.
pub const PEER_BODY_BYTES_MAX: usize = 64 << 20;
const _: () = assert!(CHUNK_BYTES_MAX as usize <= PEER_BODY_BYTES_MAX);
/// Missing copies in the repair queue: so many on this node, and as many on others. The census finds those that do not fit.
pub const REPAIRS_QUEUED_MAX: usize = 65_536;
/// Chunks in one request that asks a peer which of them it has.
pub const HELD_IDS_MAX: usize = 1_024;
/// Bytes of a removed extent that are given back to the file system at once.
pub const FREED_AT_ONCE_BYTES: u64 = 8 << 20;
