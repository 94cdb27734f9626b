//! Limits of a node's journals, the local files in which it records requests for auditing and access logs.

use std::time::Duration;

/// The size at which a journal starts its next file. A file is read into memory as a whole.
pub const JOURNAL_FILE_TARGET_BYTES: u64 = 8 << 20;
/// Pause between two flushes of the journals to disk, and between two checks of which buckets have access logging.
pub const JOURNAL_SYNC_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum size of the access logs that wait for delivery. Beyond this, the oldest are dropped.
pub const UNDELIVERED_BYTES_MAX: u64 = 1 << 30;
/// How often a node checks whether access logs are due.
pub const DELIVERY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum length of the key prefix of log objects. The rest of the key is needed for the account, region, bucket
/// and time.
pub const LOG_PREFIX_BYTES_MAX: usize = 512;
/// The maximum length in characters of a client-supplied text in a journal, such as the user agent. A percent-encoded
/// key fits.
pub const LOGGED_TEXT_CHARACTERS_MAX: usize = 4_096;
/// How long a node searches its journal for one audit query.
pub const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum size of one account's access logs between two deliveries. Further logs are dropped, so that they do not
/// displace those of other accounts.
pub const ACCOUNT_LOG_BYTES_MAX: u64 = UNDELIVERED_BYTES_MAX / 8;
