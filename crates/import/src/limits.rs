//! Every bound of the importer.

use std::time::Duration;

/// The time for a response, and for each piece of a streamed body.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a response that is read into memory.
pub const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// The size of a server's text in an error message.
pub const QUOTED_BYTES_MAX: usize = 1 << 10;
/// How long a failing request is retried. A server can restart within this time.
pub const RETRY_TIME_MAX: Duration = Duration::from_secs(90);
/// The same, for a server that has never responded. Its address is probably wrong.
pub const FIRST_CONTACT_TIME_MAX: Duration = Duration::from_secs(3);
pub const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
pub const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The number of transfers that run at once, unless the operator chooses another.
pub const PARALLEL_DEFAULT: usize = 32;
/// Each transfer buffers up to about 1 MiB.
pub const PARALLEL_MAX: usize = 128;

/// The size of one file in MinIO's export of identities.
pub const EXPORT_FILE_BYTES_MAX: u64 = 32 << 20;
/// The pages of one list in IAM.
pub const IAM_PAGES_MAX: usize = 1_000;
/// The pages of the list of subscriptions in SNS.
pub const SUBSCRIPTION_PAGES_MAX: usize = 1_000;
/// A pass saves the record of identities after it has applied this many items.
pub const UNSAVED_ITEMS_MAX: usize = 32;
/// The names that one finding gives as examples.
pub const EXAMPLE_NAMES_MAX: usize = 5;

// The destination's limits. They must be known in advance, so that a plan reports the same as a run.
pub const USERS_MAX: usize = 1_000;
pub const GROUPS_MAX: usize = 300;
pub const POLICIES_MAX: usize = 300;
pub const GROUPS_PER_USER_MAX: usize = 10;
pub const KEYS_PER_USER_MAX: usize = 100;
pub const ATTACHED_POLICIES_MAX: usize = 10;
pub const NAME_BYTES_MAX: usize = 64;
pub const POLICY_BYTES_MAX: usize = 10 << 10;
pub const KEY_POLICY_BYTES_MAX: usize = 4 << 10;
pub const BUCKET_POLICY_BYTES_MAX: usize = 20 << 10;
pub const NEWER_NONCURRENT_VERSIONS_MAX: u32 = 100;
/// A pass stops after this many keys in a row have failed because a server was unavailable.
pub const UNAVAILABLE_KEYS_MAX: u32 = 64;
/// A request is sent at least this often before a temporary error is final, however long the attempts take.
pub const ATTEMPTS_MIN: u32 = 3;
/// How often a key is listed, or a version is copied, if the result is inconsistent.
pub const INCONSISTENT_ATTEMPTS_MAX: u32 = 3;

/// The number of listed keys that wait for their turn. One page, so that the next page is listed in the meantime.
pub const QUEUED_KEYS_MAX: usize = 1_000;
/// The versions of one key on one side. Each takes about 1 KiB of memory.
pub const KEY_VERSIONS_MAX: usize = 50_000;
/// The versions of all keys that are queued or in progress. A key with more versions is processed alone.
pub const QUEUED_VERSIONS_MAX: usize = 20_000;
/// The number of requests for the parts or versions of one key that run at once.
pub const KEY_PARALLEL_MAX: usize = 8;
/// A body of up to this size is read completely before it is sent.
pub const BUFFERED_BODY_BYTES_MAX: u64 = 128 << 10;
/// Under a bandwidth limit, fewer transfers run at once so that each gets this rate. Servers close slow connections.
pub const TRANSFER_BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// Under a bandwidth limit, bodies are forwarded in pieces of this size.
pub const THROTTLED_PIECE_BYTES: usize = 32 << 10;

/// S3's limits for uploads.
pub const PART_BYTES_MIN: u64 = 5 << 20;
pub const PART_BYTES_MAX: u64 = 5 << 30;
pub const PARTS_MAX: u64 = 10_000;
/// The size of the parts of a large object whose own parts cannot be kept.
pub const PART_BYTES_DEFAULT: u64 = 128 << 20;
/// Bulkhead's limits for one object.
pub const USER_METADATA_BYTES_MAX: usize = 2 << 10;
pub const USER_METADATA_ENTRIES_MAX: usize = 64;
pub const OBJECT_TAGS_MAX: usize = 10;
pub const TAG_NAME_CHARACTERS_MAX: usize = 128;
pub const TAG_VALUE_CHARACTERS_MAX: usize = 256;

/// The number of objects that a survey reads, for the latency and again for the throughput.
pub const SAMPLE_OBJECTS_MAX: usize = 32;
pub const SAMPLE_OBJECT_BYTES_MAX: u64 = 16 << 20;
pub const SAMPLE_TIME_MAX: Duration = Duration::from_secs(2);

/// The versions of all hidden keys, which are held in memory.
pub const HIDDEN_VERSIONS_MAX: usize = 250_000;
/// The size of the list of versions in one of MinIO's `xl.meta` files.
pub const XL_META_BYTES_MAX: u64 = 64 << 20;

/// The number of buckets whose state is looked up at once.
pub const BUCKET_LOOKUPS_MAX: usize = 8;
/// How often, and at which interval, a new import key is tried until the routers know it.
pub const NEW_KEY_ATTEMPTS_MAX: usize = 75;
pub const NEW_KEY_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The plan warns if the clocks of the two sides differ by more than this.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(5);
