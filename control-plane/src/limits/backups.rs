//! Bounds of the backups of accounts.

use std::time::Duration;

/// Accounts with new events that are looked up in the target one by one. With more, the whole target is listed first.
pub const HISTORIES_WITHOUT_LISTING_MAX: usize = 64;

/// Backups and restores that run at once, for each connected worker. Each backup holds a pack and an index in memory.
pub const BACKUPS_AT_ONCE: usize = 2;
pub const RESTORES_AT_ONCE: usize = 4;
/// Cancelled or failed restores that clean up in addition to those.
pub const CLEANUPS_AT_ONCE: usize = 16;
/// Restores that wait or run.
pub const RESTORES_MAX: usize = 4_096;
/// Pause after a drill that has failed.
pub const DRILL_RETRY_PAUSE: Duration = Duration::from_secs(6 * 60 * 60);
/// Accounts in one command of the directory, and in one answer about the target.
pub const ACCOUNTS_PER_COMMAND: usize = 512;
pub const STORED_PER_ANSWER: usize = 16;
/// Interval at which a restore records its progress.
pub const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// A restored account gets an epoch so much higher than that of its backup. It may have moved since.
pub const EPOCHS_SKIPPED: u64 = 1_000;
