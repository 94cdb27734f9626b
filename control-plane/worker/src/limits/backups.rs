//! Limits and timeouts for writing and reading backups. A backup consists of pack files, which hold object data, and
//! index files, which hold pages (batches of metadata).

use std::time::Duration;

/// A pack file or an index file is written once it has the size of the memory for transfers divided by this number,
/// within these bounds. A pack file is written earlier if an index file that refers to it is due.
pub const FILE_MEMORY_DIVISOR: u64 = 8;
pub const FILE_BYTES_MIN: usize = 4 << 20;
pub const FILE_BYTES_MAX: usize = 64 << 20;
/// An index file is also written after this time. An interrupted backup continues from the last index file.
pub const INDEX_FILE_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum size of any single read from the backup target, and therefore of an index file's header.
pub const READ_BYTES_MAX: usize = 32 << 20;
/// Blobs of at least this size are stored only once in a chain (a full backup and its incremental backups). A chain
/// tracks up to [`DEDUP_BLOBS_MAX`] blobs for this purpose. A smaller blob is tracked only if objects share it and
/// fewer than half that many blobs are tracked.
pub const DEDUP_BLOB_BYTES_MIN: u64 = 1 << 20;
pub const DEDUP_BLOBS_MAX: usize = 2 << 20;
/// The number of attempts to back up one page. An attempt can fail if an object is deleted while the page is read.
pub const PAGE_ATTEMPTS: usize = 5;
/// The maximum number of names in one listing of the backup target, and the maximum number of requests that one listing
/// may take.
pub const LISTED_NAMES_MAX: usize = 1 << 20;
pub const LIST_REQUESTS_MAX: usize = 4_096;
/// The timeout of one request to an S3 store, the number of attempts, and the pause between attempts.
pub const S3_REQUEST_TIMEOUT: Duration = Duration::from_secs(5 * 60);
pub const S3_REQUEST_ATTEMPTS: u32 = 4;
pub const S3_RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The timeout and the maximum response size of a request for a role's credentials.
pub const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(5);
pub const CREDENTIALS_BYTES_MAX: usize = 64 << 10;
/// Credentials are renewed this long before they expire. EC2 offers new ones at least five minutes ahead.
pub const CREDENTIALS_RENEWAL_MARGIN: Duration = Duration::from_secs(4 * 60);
/// The number of index file headers or pages that are read concurrently.
pub const CONCURRENT_INDEX_FILE_READS: usize = 16;
/// The maximum number of missing or truncated files that a worker reports for the control plane to check.
pub const MISSING_FILES_REPORTED_MAX: usize = 100;
/// Interval at which a backup reports its progress.
pub const PROGRESS_REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Pause before a worker continues an interrupted backup by itself. It doubles up to [`BACKUP_RETRY_PAUSE_MAX`].
pub const WRITE_RETRY_PAUSE_INITIAL: Duration = Duration::from_secs(1);
/// The interval between checks for new accounts and due restore drills.
pub const DUE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The longest pause before a backup is retried. The control plane always waits this long after a failed backup.
pub const BACKUP_RETRY_PAUSE_MAX: Duration = Duration::from_secs(5 * 60);
pub const RESTORE_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The number of objects that a restore stores concurrently.
pub const CONCURRENT_OBJECT_RESTORES: usize = 8;
/// The maximum number of skipped items that a restore lists by name.
pub const SKIPPED_ITEMS_LISTED_MAX: usize = 100;
/// The longest configurable interval between backups, and the maximum of the backup settings that are given in days.
pub const BACKUP_INTERVAL_HOURS_MAX: u32 = 7 * 24;
pub const BACKUP_SETTING_DAYS_MAX: u32 = 3_650;
/// The maximum number of damaged, and therefore skipped, chunks that an index file lists. Once a chain with a completed
/// backup has this many, the next backup is a full backup.
pub const SKIPPED_CHUNKS_MAX: usize = 4_096;
/// The number of objects above which the verification before pruning relies on a chain's witnesses, instead of
/// comparing its checksums. A cell would need many passes over the pages of such a chain.
pub const COMPARED_OBJECTS_MAX: u64 = 10_000_000;

/// The number of restrictions files that a chain keeps in a target without object lock. Only the last one is needed,
/// unless it is damaged.
pub const RESTRICTIONS_FILES_KEPT: usize = 8;
/// Once a chain has this many restrictions files, the next backup is a full backup.
pub const RESTRICTIONS_FILES_PER_CHAIN_MAX: usize = 100_000;
const _: () = assert!(RESTRICTIONS_FILES_PER_CHAIN_MAX * 2 <= LISTED_NAMES_MAX);
/// The number of attempts to write a restrictions file, if other writers keep taking its number.
pub const RESTRICTIONS_WRITE_ATTEMPTS: u32 = 4;

/// The maximum size of a file in the backup of the audit log.
pub const AUDIT_FILE_BYTES_MAX: usize = 8 << 20;
const _: () = assert!(AUDIT_FILE_BYTES_MAX <= READ_BYTES_MAX);
/// The number of those files in each folder. It determines their paths, so it must never change.
pub const AUDIT_FILES_PER_FOLDER: u64 = 1_000;

/// Bounds on the size of a chain, and of the pages and packs of one index file. They are far above any real backup, and
/// only keep arithmetic on a forged file from overflowing.
pub const CHAIN_BYTES_MAX: u64 = 1 << 60;
pub const INDEX_CONTENT_BYTES_MAX: u64 = 1 << 48;

/// The number of owner records that a target keeps.
pub const CLAIMS_KEPT: usize = 64;
pub const CLAIMS_PRUNED_AT_ONCE: usize = 2;
/// The number of starts that an owner record lists. An original cannot disown a copy that has started more often.
pub const LISTED_STARTS_MAX: usize = 16;
/// The number of disowned copies that an owner record lists. The oldest is dropped first.
pub const DISOWNED_BRANCHES_MAX: usize = 1_024;
