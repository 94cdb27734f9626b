//! Bounds of a node's journals of requests.

use std::time::Duration;

/// The size at which a journal begins its next file. A file is read into memory as a whole.
pub const JOURNAL_FILE_BYTES: u64 = 8 << 20;
/// Pause between two syncs of the journals, and between two looks at which buckets are logged.
pub const JOURNAL_SYNC_EVERY: Duration = Duration::from_secs(2);
/// Access logs that wait for their delivery. Beyond this the oldest are lost.
pub const UNDELIVERED_BYTES_MAX: u64 = 1 << 30;
/// How often a node looks whether access logs are due.
pub const DELIVERY_LOOK: Duration = Duration::from_secs(1);
/// The prefix of log objects. It leaves room in a key for account, region, bucket and time.
pub const LOG_PREFIX_BYTES_MAX: usize = 512;
/// Characters of a text in a journal that the client has chosen, such as its user agent. A percent-encoded key fits.
pub const LOGGED_TEXT_MAX: usize = 4_096;
/// How long a node searches its journal for one call.
pub const SEARCH_TIME: Duration = Duration::from_secs(2);
/// Access logs of one account between two deliveries. Further ones are lost, so that they push out nobody else's.
pub const ACCOUNT_LOG_BYTES_MAX: u64 = UNDELIVERED_BYTES_MAX / 8;
