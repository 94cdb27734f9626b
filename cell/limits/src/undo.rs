//! Bounds of undo logs and rewinds.

use super::{EPOCH_ROTATION, GARBAGE_LINGER};
use bulkhead_model::names::KEY_BYTES_MAX;
use std::time::Duration;

/// How often the leader looks whether the cell needs the room of undo logs, and how often it goes through all for records whose time is over.
pub const UNDO_LOOK: Duration = Duration::from_secs(2);
pub const UNDO_SCAN_EVERY: Duration = Duration::from_secs(10);
/// The time that an operator has to rewind an account after resuming it, before its old records expire.
pub const KEPT_AFTER_SUSPENSION: Duration = Duration::from_hours(24);
/// Records are deleted this long after their time, so that one command deletes many.
pub const UNDO_SLACK: Duration = Duration::from_secs(60);
/// Records and their blobs that one command deletes. The last record may have more blobs.
pub const FORGOTTEN_PER_COMMAND: usize = 128;
/// The job submits one such command at once for every this many declared PUTs per second, up to the maximum.
/// Deletion then keeps up with the PUTs if a round takes up to 64 ms.
pub const PUTS_PER_FORGETTING_COMMAND: u64 = 2_000;
pub const FORGETTING_COMMANDS_MAX: u64 = 32;
/// Accounts whose records one step of the job deletes.
pub const FORGETTING_ACCOUNTS_MAX: usize = 64;
/// Size of a page of a moving log, unless it has only one record. Values count twice, because the target adds the origins of blobs.
pub const LOG_PAGE_BYTES_MAX: usize = 2 * super::moves::PAGE_BYTES_MAX;
/// Commands that one call of a mover spends on deleting a copy's leftover records.
pub const CLEARS_PER_CALL: usize = 16;
/// Full disks get this fraction of an extent more than they lack, because compaction ignores an extent with little garbage.
pub const SHORTAGE_MARGIN_FRACTION: u64 = 3;
/// Time after the grace period for the upload epochs of released blobs to close, and for garbage collection and compaction to run.
pub const SPACE_RETURNS_AFTER_GRACE: Duration = EPOCH_ROTATION.saturating_add(GARBAGE_LINGER);

/// Records that a read of the past follows to find the last tags of a deleted object. With more records, the tags are unknown.
pub const TAG_RECORDS_MAX: usize = 128;
/// Outer folders of a key that a read of the past tries as `s3:prefix`.
pub const LISTED_FOLDERS_MAX: usize = 16;

/// Seeks after which a page of deleted objects ends. The search of one folder gives up after the same number.
pub const DELETED_SEEKS_MAX: u64 = 4_000;
/// Records of a key that are read one by one before the last record is found by bisection.
pub const DELETED_LINEAR_SEEKS: usize = 8;
/// The last records of a deleted key that are searched for a readable object.
pub const DELETED_RECORDS_MAX: usize = 8;

/// How often the leader looks for rewinds that have begun.
pub const REWIND_LOOK: Duration = Duration::from_secs(1);
/// Keys that one page of a rewind compares.
pub const COMPARED_PER_PAGE: u64 = 20_000;
/// Objects and their blobs that one page changes. The last object may have more blobs. All requests of the cell wait while a page is applied.
pub const REWOUND_PER_PAGE: usize = 64;
const _: () = assert!(REWOUND_PER_PAGE * (KEY_BYTES_MAX + 8) < 1 << 20, "a page must fit an entry of the log");
/// Users, groups, roles and policies that one page changes: so many that they mostly change together.
pub const IDENTITIES_PER_PAGE: usize = 2_000;
/// Paused lifecycle rules of one bucket whose ids the admin API lists.
pub const PAUSED_RULES_SHOWN: usize = 3;
/// Failures whose reasons a rewind keeps.
pub const REWIND_FAILURES_KEPT: usize = 20;
