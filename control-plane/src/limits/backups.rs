//! Limits of account backups and restores. A backup consists of pack files, which hold object data, and index files,
//! which describe the objects.

use std::time::Duration;

/// The maximum number of accounts with new backup events that are looked up in the backup target individually. If there
/// are more, the whole target is listed first.
pub const INDIVIDUAL_HISTORY_LOOKUPS_MAX: usize = 64;

/// The number of concurrent backups and restores for each connected worker. Each backup holds one pack file and one
/// index file in memory.
pub const CONCURRENT_BACKUPS_PER_WORKER: usize = 2;
pub const CONCURRENT_RESTORES_PER_WORKER: usize = 4;
/// Cancelled or failed restores that may clean up concurrently, in addition to the running restores.
pub const CONCURRENT_RESTORE_CLEANUPS: usize = 16;
/// The maximum number of queued and running restores.
pub const RESTORES_MAX: usize = 4_096;
/// The pause after a restore drill has failed.
pub const DRILL_RETRY_PAUSE: Duration = Duration::from_secs(6 * 60 * 60);
/// The number of accounts in one directory command, and in one response about the backup target.
pub const ACCOUNTS_PER_COMMAND: usize = 512;
pub const STORED_ACCOUNTS_PER_RESPONSE: usize = 16;
/// Interval at which a restore records its progress.
pub const RESTORE_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A restored account's epoch is this much higher than that of its backup, because the account may have moved since the
/// backup.
pub const EPOCHS_SKIPPED_ON_RESTORE: u64 = 1_000;
