//! Bounds of standbys, failovers and replication by bucket.

use std::time::Duration;

/// The fleet's limit in the command `AddStandby`, which is used until the directory has format 12. Frozen.
pub const STANDBYS_MAX_V11: usize = 4_096;
/// Standbys of a fleet, and of one account. The leader keeps a job for each, and lists all of them in one response.
pub const STANDBYS_MAX: usize = 65_536;
pub const STANDBYS_PER_ACCOUNT_MAX: usize = 2;
/// Comparisons that one directory command records, and the pause during which more are collected.
pub const COMPARISONS_AT_ONCE: usize = 512;
pub const COMPARISONS_PAUSE: Duration = Duration::from_secs(1);
/// A standby's job is restarted if its comparison seems older than this on arrival.
pub const REPORT_AGE_MAX: Duration = Duration::from_secs(15);
/// `health` names a standby that was not in sync for so long.
pub const IN_SYNC_OLD: Duration = Duration::from_secs(5 * 60);
/// Pages of unsent changes that the directory keeps of one failover. Further changes are only counted.
pub const UNSENT_PAGES_MAX: u32 = 400;
/// Attempts to copy one page of unsent writes. A node can forget a message before the leader has confirmed it.
pub const RESCUE_PAGE_TRIES: usize = 2;
/// Pause after a pass that could not copy all unsent versions from a deposed cell.
pub const RESCUE_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The abandoned versions that a response lists.
pub const ABANDONED_MAX: usize = 10_000;
/// Accounts that the command line fails over at once, and standbys whose lag one request asks for at once.
pub const ACCOUNTS_AT_ONCE: usize = 32;
/// How long a list of standbys waits for lags.
pub const LAGS_AWAITED: Duration = Duration::from_secs(5);
/// A failover without `--force` leaves changes behind only when the account's cell has been down for this long: longer than an election takes.
pub const DOWN_FOR_FAILOVER: Duration = Duration::from_secs(3);
/// How long it waits for the cell to answer or to be down, and the pause between two questions.
pub const FAILOVER_UNSURE_MAX: Duration = Duration::from_secs(15);
pub const FAILOVER_ASK_PAUSE: Duration = Duration::from_millis(250);
/// Regions that an account may name.
pub const REGIONS_MAX: usize = 16;

/// Accounts with stalled replication that `health` lists. The others are only counted.
pub const STALLS_LISTED_MAX: usize = 10;
/// Characters of each one's error that the directory stores.
pub const STALL_REASON_CHARS_MAX: usize = 500;
/// Epochs that a failover skips while a recovery waits for cells: more than an account can have used since the snapshot was taken.
pub const EPOCHS_SKIPPED_ON_HOLD: u64 = 1_000_000;

/// How often the nodes of a written-off cell are asked whether they have returned.
pub const WRITTEN_OFF_POLL: Duration = Duration::from_secs(3);
/// How long a finished move waits for a standby to read the rest of the source's feed.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// A host that still has a node this long after a write-off was probably disconnected at the time.
pub const WRITTEN_OFF_REMOVAL: Duration = Duration::from_secs(10);
/// Accounts that the record of an expelled node lists as unsaved. If there are more, all are searched again.
pub const UNSAVED_ACCOUNTS_MAX: usize = 1_000;
