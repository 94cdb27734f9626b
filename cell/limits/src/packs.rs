//! Limits of the job that rewrites mostly unused packs, the blobs that hold deduplicated data. The job first scans an
//! account's versions to find them.

use super::RAFT_ENTRY_BYTES_MAX;
use bulkhead_model::names::KEY_BYTES_MAX;
use std::time::Duration;

/// A blob is rewritten if more than half of it is unused, and at least this much.
pub const UNUSED_BYTES_MIN: u64 = 16 << 10;
/// The rate at which used bytes are copied.
pub const COPIED_BYTES_PER_SECOND: u64 = 16 << 20;
/// Pause after each page of a scan, and after each command.
pub const STEP_PAUSE: Duration = Duration::from_millis(20);
/// Size of the records that one page reads or one command changes. The last record may exceed it.
pub const RECORD_BYTES_PER_STEP: usize = 256 << 10;
/// The memory limit of a scan. An account that needs more is scanned in several rounds, each for a range of blob ids.
pub const SCAN_MEMORY_BYTES_MAX: usize = 32 << 20;
/// The estimated memory that a scan needs for a blob, and for a version without its key.
pub const SCAN_ENTRY_BYTES: usize = 128;
/// The estimated memory for the first version that references a blob, which allocates a whole B-tree node.
pub const SCAN_FIRST_VERSION_BYTES: usize = 896;
/// A batch accepts no further blob once it has this many blobs, used bytes or ranges. A blob with more ranges is not
/// rewritten.
pub const BATCH_BLOBS_MAX: usize = 64;
pub const BATCH_USED_BYTES_MAX: u64 = 128 << 20;
pub const BATCH_RANGES_MAX: usize = 10_000;
/// The number of object versions that one command switches to the replacements of their blobs.
pub const RELOCATED_VERSIONS_PER_COMMAND: usize = 64;
// A command must fit into a Raft entry. The last blob can double the number of ranges in a batch, and the packs' tables
// of pieces can double it again.
const _: () =
    assert!(BATCH_RANGES_MAX * 4 * 16 + RELOCATED_VERSIONS_PER_COMMAND * (KEY_BYTES_MAX + 256) <= RAFT_ENTRY_BYTES_MAX);
/// Attempts to commit a command, and the pause between them. They outlast an election.
pub const COMMIT_ATTEMPTS_MAX: u32 = 10;
pub const COMMIT_RETRY_PAUSE: Duration = Duration::from_secs(1);
