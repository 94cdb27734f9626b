//! Limits of account backups and restores. A backup consists of pack files, which hold object data, and index files,
//! which describe the objects.

use std::time::Duration;

/// If more accounts than this have history events (purges, failovers and write-offs) to write to the backup target, the
/// target's accounts are listed first, and accounts that are not in the list are skipped. This saves a lookup for each.
pub const INDIVIDUAL_HISTORY_LOOKUPS_MAX: usize = 64;

/// The number of concurrent backups and restores for each connected worker. Each backup holds one pack file and one
/// index file in memory.
pub const CONCURRENT_BACKUPS_PER_WORKER: usize = 2;
pub const CONCURRENT_RESTORES_PER_WORKER: usize = 4;
/// The number of cancelled or failed restores that may delete their partial data concurrently, in addition to the
/// running restores.
pub const CONCURRENT_RESTORE_CLEANUPS: usize = 16;
/// The maximum number of queued and running restores.
pub const RESTORES_MAX: usize = 4_096;
/// The pause after a restore drill has failed.
pub const DRILL_RETRY_PAUSE: Duration = Duration::from_secs(6 * 60 * 60);
/// The number of accounts in one directory command about backups, and in one response that lists the accounts stored in
/// the backup target.
pub const BACKUP_ACCOUNTS_PER_COMMAND: usize = 512;
pub const BACKED_UP_ACCOUNTS_PER_RESPONSE: usize = 16;
/// Interval at which a restore records its progress.
pub const RESTORE_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A restored account's epoch is this much higher than that of its backup, because the account may have moved since the
/// backup.
pub const EPOCHS_SKIPPED_ON_RESTORE: u64 = 1_000;

/// The number of accounts that a scheduled drill tries, in search of one for which there is room.
pub const DRILL_CANDIDATES: usize = 8;
/// A drill fails if its temporary cell is not ready after this time.
pub const DRILL_CELL_READY_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// How long a new drill waits for the removal of the previous drill's temporary cell.
pub const DRILL_CELL_REMOVAL_WAIT: Duration = Duration::from_secs(10);

/// The interval at which each control plane node and worker checks the backup target.
pub const TARGET_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failed check doubles from the first value to the second.
pub const TARGET_CHECK_RETRY_PAUSE_MIN: Duration = Duration::from_millis(500);
pub const TARGET_CHECK_RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);
/// A check that takes longer than this counts as failed until it finishes.
pub const TARGET_CHECK_TIMEOUT: Duration = Duration::from_secs(45);
/// A check looks for this many of the newest backups, and for as many others.
pub const TARGET_CHECK_SAMPLE: usize = 32;
/// If a process does not find this many backups, it counts as unable to use the target.
pub const MISSING_BACKUPS_MAX: usize = 128;
pub const TARGET_CHECK_ERROR_CHARS_MAX: usize = 500;
/// How long a request that sets the target waits for its files to reach this host, and then for the checks.
pub const NEW_TARGET_WAIT: Duration = Duration::from_secs(5);

/// The number of claims that the directory remembers for a backup target, and the number of targets.
pub const KNOWN_CLAIMS_MAX: usize = 16;
pub const CLAIMED_TARGETS_MAX: usize = 8;
/// How often a claim is attempted while others add theirs first, and the time limit for that in a bucket.
pub const CLAIM_ATTEMPTS: usize = 4;
pub const CLAIM_TIMEOUT: Duration = Duration::from_secs(30);
/// In a fleet with more accounts than this, the writes of this period share one claim.
pub const SEPARATE_CLAIMS_ACCOUNTS_MAX: u64 = 100;
pub const SHARED_CLAIM_PERIOD: Duration = Duration::from_secs(10);
/// A process that has stood still for longer, or whose clock has jumped further, may have been resumed from a snapshot.
pub const PAUSE_TOLERANCE: Duration = Duration::from_secs(30);
pub const PAUSE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const _: () = assert!(PAUSE_CHECK_INTERVAL.as_secs() * 4 <= PAUSE_TOLERANCE.as_secs());
/// A standalone server starts without the comparison with its target if that makes no progress for this long.
pub const START_COMPARISON_WAIT: Duration = Duration::from_secs(10);

/// The pause between two restrictions files of an account doubles from the first value to the second while the account
/// keeps changing. It must leave time for a revocation to reach the target within a minute.
pub const RESTRICTION_EXPORT_PAUSE_MIN: Duration = Duration::from_secs(1);
pub const RESTRICTION_EXPORT_PAUSE_MAX: Duration = Duration::from_secs(30);
/// The number of accounts whose restrictions are written at once, the time limit for that, and the pause after a
/// failure.
pub const RESTRICTION_EXPORT_BATCH: usize = 16;
pub const RESTRICTION_EXPORT_TIMEOUT: Duration = Duration::from_secs(30);
pub const RESTRICTION_EXPORT_RETRY_PAUSE: Duration = Duration::from_secs(3);
/// The interval at which a fleet with restrictions to write checks whether it has become the owner of the target.
pub const READ_ONLY_TARGET_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The backups of a purged account are kept for this long even if `keep_days` is 0, because some procedures purge an
/// account in order to restore it.
pub const PURGED_BACKUPS_KEPT_MIN: Duration = Duration::from_hours(24);
/// The interval at which the expired backups of purged accounts are removed.
pub const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The interval at which new entries of the audit log are written to the backup target.
pub const AUDIT_BACKUP_INTERVAL: Duration = Duration::from_secs(10);
/// The time limit for writing one audit file. It doubles after each timeout.
pub const AUDIT_BACKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Verification reports an entry that is not backed up after this time.
pub const AUDIT_BACKUP_DELAY_MAX: Duration = Duration::from_secs(5 * 60);
/// An audit file takes no further entries once their text has this size.
pub const AUDIT_FILE_TEXT_BYTES: usize = 256 << 10;
pub const AUDIT_FILES_PER_RESPONSE: usize = 16;
