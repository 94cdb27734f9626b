//! Limits of the controller that keeps disk space free. A `_DIVISOR` gives a share of a size: 5 means one fifth.

use std::time::Duration;

/// The pause between two decisions, and the shorter one while space is short. The jobs that reclaim space then use
/// the shorter pause too.
pub const SPACE_INTERVAL: Duration = Duration::from_secs(1);
pub const SHORT_SPACE_INTERVAL: Duration = Duration::from_millis(500);
/// The margin is this share of the space, plus what tenants write in [`RECLAIM_TIME`].
pub const MARGIN_DIVISOR: u64 = 5;
/// The time that is allowed for dropped history to become free space. The write rate is averaged over the same time.
pub const RECLAIM_TIME: Duration = Duration::from_secs(30);
/// The largest share of a node's space, and of the cell's capacity, that the margin takes. The second is small because
/// a blueprint's disks are already larger than its capacity.
pub const MARGIN_MAX_DIVISOR: u64 = 2;
pub const CAPACITY_MARGIN_MAX_DIVISOR: u64 = 20;
/// Compaction keeps this share of the margin free, and at least this many extents. The rest of the margin may hold
/// garbage, which makes compaction cheaper.
pub const FREE_MARGIN_DIVISOR: u64 = 3;
pub const FREE_EXTENTS_MIN: u64 = 2;
/// To keep that space free, a disk compacts extents that are up to this percentage live.
pub const SHORT_SPACE_COMPACTION_LIVE_PERCENT: u128 = 95;
/// The index is compacted if less than this share of the margin is free, and its inline bodies take at least as much.
pub const INDEX_COMPACTION_MARGIN_DIVISOR: u64 = 2;
/// The shortest pause between two compactions of the index, and the multiple of the duration of one that freed nothing.
pub const INDEX_COMPACTION_PAUSE_MIN: Duration = Duration::from_secs(1);
pub const INDEX_COMPACTION_PAUSE_FACTOR: u32 = 3;
/// The share of its disk that the change journal keeps by default while history is being dropped.
pub const SHORT_SPACE_JOURNAL_DIVISOR: u64 = 128;
/// The estimated disk space of one undo record, without the object's body.
pub const UNDO_RECORD_BYTES: u64 = 512;

/// While space is being reclaimed, uploads are slowed so that the free space would last this long.
pub const FREE_SPACE_LIFETIME: Duration = Duration::from_secs(4);
/// Uploads are slowed as if at least this share of an extent were free, because the open extent still has room.
pub const PACED_EXTENT_DIVISOR: u64 = 8;
/// How long one chunk or small body waits for space. A router gives up on an attempt after ten seconds.
pub const SPACE_WAIT_MAX: Duration = Duration::from_secs(7);
/// How often a waiting upload checks for space.
pub const SPACE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// An upload that was not preceded by others may use this much time of the allowed rate at once.
pub const PACING_BURST: Duration = Duration::from_millis(250);

/// After a node has missed this many rounds of status reports, garbage is freed without regard to its reads. A round
/// takes a second.
pub const MISSED_ROUNDS_UNTIL_READS_ARE_IGNORED: u32 = 60;
/// The pages of garbage rows that one step examines.
pub const SURVEYED_PAGES_MAX: usize = 64;
/// The deleted blobs that a node can list as being read. Beyond that, later garbage waits for those reads too.
pub const GARBAGE_IN_USE_MAX: usize = 16_384;
/// How long the blobs of a page count as being read after a transfer has exported the page or read one of them, and the
/// number of blobs in all such pages.
pub const TRANSFER_PIN_DURATION: Duration = Duration::from_secs(60);
pub const TRANSFER_PINS_MAX: usize = 1 << 17;
