//! Limits of standbys, failovers and S3 bucket replication.

use std::time::Duration;

pub use bulkhead_api::limits::CONCURRENT_ACCOUNT_REQUESTS;

/// The maximum number of standbys in a fleet, and of one account. The control plane's leader runs a transfer job for
/// each, and lists all of them in one response.
pub const STANDBYS_MAX: usize = 65_536;
pub const STANDBYS_PER_ACCOUNT_MAX: usize = 2;
/// A standby is regularly compared with its account, and a match is recorded as a sync point. These are the number of
/// sync points that one directory command records, and the pause during which more are collected.
pub const SYNC_POINTS_PER_COMMAND: usize = 512;
pub const SYNC_POINT_BATCH_PAUSE: Duration = Duration::from_secs(1);
/// A standby's transfer job is restarted if its report of a comparison with the account appears older than this when it
/// arrives.
pub const COMPARISON_REPORT_AGE_MAX: Duration = Duration::from_secs(15);
/// `health` reports a standby that has not been in sync for this long.
pub const STANDBY_OUT_OF_SYNC_REPORT_AFTER: Duration = Duration::from_secs(5 * 60);
/// The number of pages of unsent changes (changes that had not reached the standby) that the directory keeps for one
/// failover. Further changes are only counted.
pub const UNSENT_PAGES_MAX: u32 = 400;
/// The number of attempts to copy one page of unsent writes (writes that a failover left behind in the old cell). A
/// retry is needed because a node of the receiving cell can drop a copied queue message before the cell's leader has
/// confirmed it.
pub const UNSENT_PAGE_COPY_ATTEMPTS: usize = 2;
/// The pause after an attempt that could not copy all unsent writes from a cell that lost the account in a failover.
pub const UNSENT_WRITES_RETRY_PAUSE: Duration = Duration::from_secs(10);
/// The maximum number of object versions that a response lists when an operator abandons unsent writes.
pub const ABANDONED_VERSIONS_LISTED_MAX: usize = 10_000;
/// How long a listing of standbys waits for their lag values.
pub const LAG_QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Without `--force`, a failover that would leave unsent changes behind is allowed only if the account's cell has been
/// down for this long. This time is longer than a Raft election takes.
pub const FAILOVER_OUTAGE_MIN: Duration = Duration::from_secs(3);
/// How long a failover waits until the account's cell either responds or counts as down, and how often it queries that
/// cell meanwhile.
pub const FAILOVER_DECISION_TIMEOUT: Duration = Duration::from_secs(15);
pub const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of regions that an account may allow.
pub const REGIONS_MAX: usize = 16;

/// The number of accounts with stalled replication that `bulkhead health` lists. The others are only counted.
pub const STALLED_ACCOUNTS_LISTED_MAX: usize = 10;
/// The number of characters of an error message that the directory stores, for example for an account whose replication
/// has stalled.
pub const STORED_ERROR_CHARS_MAX: usize = 500;
/// The number of epochs that a failover skips while a recovered directory waits for cells. The directory may not know
/// the account's latest epoch, so this exceeds the number that an account can have used since the directory's snapshot
/// was taken.
pub const EPOCHS_SKIPPED_ON_HOLD: u64 = 1_000_000;

/// How often the nodes of a written-off cell are polled to see whether they have come back.
pub const WRITTEN_OFF_CELL_POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How long a finished move waits for a standby to read the rest of the source cell's change feed.
pub const STANDBY_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// A host that still has a node of a written-off cell after this long was probably disconnected during the write-off,
/// so its node may hold unsaved writes.
pub const WRITTEN_OFF_NODE_REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of accounts that the record of an expelled node lists as having writes that remain to be saved.
/// If there are more, the node is searched again for all accounts.
pub const ACCOUNTS_WITH_UNSAVED_WRITES_MAX: usize = 1_000;
