//! Bounds of undo logs, which keep the previous values of recently changed data, and of rewinds, which use them to
//! return an account to an earlier time.

use bulkhead_model::names::KEY_BYTES_MAX;
use std::time::Duration;

/// How often the leader checks whether the cell needs the space that undo logs use. It scans all logs for expired
/// records every [`UNDO_SCAN_INTERVAL`].
pub const UNDO_POLL_INTERVAL: Duration = Duration::from_secs(2);
pub const UNDO_SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// The time that an operator has to rewind an account after resuming it, before its old records expire.
pub const RETENTION_AFTER_SUSPENSION: Duration = Duration::from_hours(24);
/// Records are deleted this long after they expire, so that one command deletes many.
pub const UNDO_DELETION_DELAY: Duration = Duration::from_secs(60);
/// The number of records plus referenced blobs that one command deletes. The last record may exceed the limit with its
/// blobs.
pub const RECORDS_EXPIRED_PER_COMMAND: usize = 128;
/// The job submits one concurrent expiry command for every this many PUTs per second of the cell's declared capacity,
/// up to [`EXPIRY_COMMANDS_MAX`]. Deletion then keeps up with the PUTs if a round takes up to 64 ms.
pub const PUTS_PER_EXPIRY_COMMAND: u64 = 2_000;
pub const EXPIRY_COMMANDS_MAX: u64 = 32;
/// Accounts whose records one step of the job deletes.
pub const EXPIRY_ACCOUNTS_MAX: usize = 64;
/// The maximum size of a page of an undo log that is being moved to another cell, unless it has only one record. Values
/// count twice, because the target cell adds the ids under which their blobs were encrypted.
pub const UNDO_LOG_PAGE_BYTES_MAX: usize = 2 * super::moves::PAGE_BYTES_MAX;
/// The maximum number of commands that one call from a transfer worker executes to delete leftover undo records from a
/// copy of an account.
pub const CLEAR_COMMANDS_PER_CALL: usize = 16;

/// Keys and prefixes of one bucket that can be erased during the period that the undo log covers.
pub const ERASURES_PER_BUCKET_MAX: usize = 200;
const _: () = assert!(ERASURES_PER_BUCKET_MAX * (KEY_BYTES_MAX + 16) < 1 << 18, "a bucket's erasures are one row");
/// How often the records of a bucket with its own retention period are expired. Each time, all its keys are searched.
pub const BUCKET_EXPIRY_INTERVAL: Duration = Duration::from_hours(1);

/// Records that a point-in-time read follows to find the last tags of a deleted object. With more records, the tags are
/// unknown.
pub const TAG_LOOKUP_UNDO_RECORDS_MAX: usize = 128;
/// The number of a key's parent folders that are tried as the value of the condition key `s3:prefix` when a
/// point-in-time read is authorised.
pub const PARENT_FOLDERS_TRIED_MAX: usize = 16;

/// The maximum number of index seeks for one page of a listing of deleted objects. The search of one folder gives up
/// after the same number.
pub const DELETED_LISTING_SEEKS_MAX: u64 = 4_000;
/// The number of undo records of a key that are read one by one before the last record is searched for by bisection.
pub const LINEAR_SEEKS_BEFORE_BISECTION: usize = 8;
/// The number of most recent undo records of a deleted key that are searched for a readable object.
pub const DELETED_KEY_RECORDS_SEARCHED_MAX: usize = 8;

/// How often the leader checks for rewinds that have started.
pub const REWIND_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Keys that one page of a rewind compares.
pub const KEYS_COMPARED_PER_PAGE: u64 = 20_000;
/// The number of objects plus referenced blobs that one page of a rewind changes. The last object may exceed the limit
/// with its blobs. The limit is small, because all requests of the cell wait while a page is applied.
pub const REWIND_CHANGES_PER_PAGE: usize = 64;
const _: () = assert!(REWIND_CHANGES_PER_PAGE * (KEY_BYTES_MAX + 8) < 1 << 20, "a page must fit in a Raft entry");
/// Users, groups, roles and policies that one page changes. The number is large so that they usually change together.
pub const REWIND_PAGE_IDENTITIES_MAX: usize = 2_000;
/// Paused lifecycle rules of one bucket whose ids the admin API lists.
pub const PAUSED_RULES_LISTED_MAX: usize = 3;
/// Failures whose reasons a rewind keeps.
pub const REWIND_FAILURE_REASONS_MAX: usize = 20;
/// The keys that had no object at the time which a listing of the past skips in one stage of admission control.
pub const SKIPPED_KEYS_PER_STAGE_MAX: u64 = 2_000;
