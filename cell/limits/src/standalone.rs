//! Limits of a standalone node, whose disk may be as small as 512 MiB and is shared with other programs. A `_DIVISOR`
//! gives a share of a size: 16 means one sixteenth.

use super::{CHUNK_BYTES_MAX, DISK_RESERVE_BYTES};
use std::time::Duration;

/// The email address that identifies a standalone server's root account in any cell. It must never change.
pub const ROOT_ACCOUNT_EMAIL: &str = "root@standalone.invalid";

/// The share of the disk that is kept free for the index, the control plane's directory and deletions. The reserve is
/// between [`RESERVE_BYTES_MIN`] and [`DISK_RESERVE_BYTES`].
pub const RESERVE_DISK_DIVISOR: u64 = 16;
pub const RESERVE_BYTES_MIN: u64 = 128 << 20;
/// The part of the reserve that compaction must leave free.
pub const COMPACTION_RESERVE_BYTES: u64 = 32 << 20;
const _: () = assert!(COMPACTION_RESERVE_BYTES < RESERVE_BYTES_MIN && RESERVE_BYTES_MIN <= DISK_RESERVE_BYTES);
/// The size of the file that reserves space for startup. The index is flushed after every 16 MiB of Raft log.
pub const STARTUP_RESERVE_BYTES: u64 = 32 << 20;
/// An extent takes at most these shares of the disk and of its free space at startup, so that compaction has space for
/// one. Its size is a multiple of [`EXTENT_BYTES_MIN`].
pub const EXTENT_DISK_DIVISOR: u64 = 64;
pub const EXTENT_FREE_SPACE_DIVISOR: u64 = 4;
pub const EXTENT_BYTES_MIN: u64 = 32 << 20;
const _: () = assert!(EXTENT_BYTES_MIN > CHUNK_BYTES_MAX as u64, "the chunks of any other cell must fit");
/// Small bodies are stored in the index while all of them take less than this many times the free space beyond the
/// reserve. To reclaim space, the index rewrites a tenth of them at once.
pub const INLINE_BYTES_PER_FREE_BYTE: u64 = 8;
/// The share of the disk that each journal of requests may take by default.
pub const JOURNAL_DISK_DIVISOR: u64 = 32;
/// The interval between upload epochs, and the pause between censuses, while the disk is full.
pub const FULL_DISK_RECLAIM_INTERVAL: Duration = Duration::from_secs(10);
/// The interval between checks whether a starting node is ready.
pub const READINESS_POLL_INTERVAL: Duration = Duration::from_millis(5);
