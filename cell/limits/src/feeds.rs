//! Limits of change feeds and bucket digests (checksums of a bucket's rows). A change feed is the ordered list of an
//! account's changes. Its consumers are the moves, standbys and backups that read it.

use std::time::Duration;

/// The maximum number of accounts with a change feed, in a cell that has never had a standby or a backup. In other
/// cells, every account may have a feed.
pub const FEEDS_MAX: u64 = 256;
/// The maximum number of consumers of one account's feed.
pub const FEED_CONSUMERS_MAX: usize = 8;
/// The maximum total size of the entries that a feed keeps. A consumer that is further behind must start over.
pub const FEED_BYTES_MAX: u64 = 256 << 20;
/// The number of leading bytes of a queue message's row that a feed entry keeps, which is enough for the message's
/// position in its queue. Whole messages would fill the feed, since every receive changes a message.
pub const FEED_MESSAGE_PREFIX_BYTES: usize = 32;
/// How long a consumer may be inactive before it is removed.
pub const FEED_CONSUMER_IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Entries of a feed that one command deletes at most.
pub const FEED_ENTRY_DELETES_PER_COMMAND: usize = 256;
/// Rows that one command adds to a bucket's digest.
pub const DIGEST_ROWS_PER_COMMAND: usize = 1_000;
