//! Bounds of S3 requests and their documents.

use super::RAFT_ENTRY_BYTES_MAX;
use std::time::Duration;

/// User metadata of one object, names and values together, as in S3.
pub const USER_METADATA_BYTES_MAX: usize = 2 << 10;
/// Entries of one object's user metadata. Each becomes a response header, and HTTP clients accept only about a hundred
/// headers in total.
pub const USER_METADATA_ENTRIES_MAX: usize = 64;
/// Grants of an ACL, as in S3.
pub const ACL_GRANTS_MAX: usize = 100;
/// Tags of an object, as in S3.
pub const OBJECT_TAGS_MAX: usize = 10;
/// Tags of a user, a role, a managed policy or an identity provider, as in IAM.
pub const IDENTITY_TAGS_MAX: usize = 50;
/// Length of a tag's key, as in S3 and IAM.
pub const TAG_KEY_CHARACTERS_MAX: usize = 128;
/// Length of a tag's value, as in S3 and IAM.
pub const TAG_VALUE_CHARACTERS_MAX: usize = 256;
/// Years of a bucket's default retention, as in S3.
pub const RETENTION_YEARS_MAX: u32 = 100;
/// Lifecycle rules of a bucket, as in S3.
pub const LIFECYCLE_RULES_MAX: usize = 1_000;
/// Size of a bucket's policy, as in S3.
pub const BUCKET_POLICY_BYTES_MAX: usize = 20 * 1024;
/// The total text size of the policies that a node caches in parsed form. The parsed form needs about sixteen times as
/// much memory.
pub const PARSED_POLICY_BYTES_MAX: usize = 4 << 20;
/// Users of one account. Deleting an account deletes all of its users, groups and policies in one command.
pub const USERS_MAX: usize = 1_000;
pub const GROUPS_MAX: usize = 300;
pub const MANAGED_POLICIES_MAX: usize = 300;
/// Groups of one user, as in IAM.
pub const GROUPS_PER_USER_MAX: usize = 10;
/// Access keys of one user, as in IAM.
pub const KEYS_PER_USER_MAX: usize = 2;
/// Custom keys of one user, in addition to those above. Renaming the user rewrites them all in one command.
pub const CUSTOM_KEYS_PER_USER_MAX: usize = 100;
/// Custom keys of an account's root user and all its other users.
pub const CUSTOM_KEYS_PER_ACCOUNT_MAX: usize = 5_000;
/// Custom keys in one page of the list of all those in a cell.
pub const CUSTOM_KEYS_PER_PAGE_MAX: usize = 1_000;
/// Managed policies of a user or group, as in IAM.
pub const ATTACHED_POLICIES_MAX: usize = 10;
/// Versions of a managed policy, as in IAM.
pub const POLICY_VERSIONS_MAX: usize = 5;
/// Size of a managed policy without white space. IAM allows 6,144.
pub const MANAGED_POLICY_CHARACTERS_MAX: usize = 10 * 1024;
/// Size of all inline policies of a user, group or role, without white space. IAM allows this much for roles, and less
/// for users and groups.
pub const INLINE_POLICIES_CHARACTERS_MAX: usize = 10 * 1024;
/// Attempts to apply a change of identities when concurrent changes conflict with it.
pub const ACCOUNT_CONFIG_CHANGE_ATTEMPTS: usize = 5;
/// Size of a request to IAM or STS.
pub const IAM_REQUEST_BYTES_MAX: usize = 64 * 1024;
/// Bytes and fields of a POST form that precede its file.
pub const FORM_BYTES_MAX: usize = 64 * 1024;
pub const FORM_FIELDS_MAX: usize = 200;
/// Timeout for reading the fields of a form, or a request to IAM or STS.
pub const FORM_TIMEOUT: Duration = Duration::from_secs(5);

/// A larger request with messages gets another [`FORM_TIMEOUT`] for each such amount.
pub const BYTES_PER_FORM_TIMEOUT: usize = 1_600 << 10;
/// Requests to IAM or STS and forms that are read concurrently. They need a limit because their signatures are verified
/// only after they have been read.
pub const CONCURRENT_UNVERIFIED_READS_MAX: usize = 64;
/// Roles of an account.
pub const ROLES_MAX: usize = 1_000;
/// Size of a role's trust policy, without white space, as in IAM.
pub const TRUST_POLICY_CHARACTERS_MAX: usize = 2_048;
/// How long the credentials of a session may be valid, in seconds, as in STS. The four maximums apply, in order, to a
/// role, to a role that is assumed by another role, to a user and to the root user.
pub const SESSION_SECONDS_MIN: u32 = 900;
pub const SESSION_SECONDS_MAX: u32 = 43_200;
pub const CHAINED_SESSION_SECONDS_MAX: u32 = 3_600;
pub const USER_SESSION_SECONDS_MAX: u32 = 129_600;
pub const ROOT_SESSION_SECONDS_MAX: u32 = 3_600;
/// The default duration of a sign-in session.
pub const SIGN_IN_SECONDS_DEFAULT: u32 = 28_800;
/// The duration of the credentials of a share link. The maximum equals that of a presigned URL.
pub const SHARE_LINK_SECONDS_MIN: u32 = 60;
pub const SHARE_LINK_SECONDS_DEFAULT: u32 = 3_600;
pub const SHARE_LINK_SECONDS_MAX: u32 = 604_800;
/// The lowest value of a role's maximum session duration, which is also the default.
pub const ROLE_SESSION_SECONDS_MIN: u32 = 3_600;
/// Size of the policy that limits a session, as in STS.
pub const SESSION_POLICY_BYTES_MAX: usize = 2_048;
/// Characters of a session token, which contains the session policy and the claims of an identity provider. Clients
/// send it in a header.
pub const SESSION_TOKEN_CHARACTERS_MAX: usize = 6_144;
/// Routing rules of a bucket's website, as in S3.
pub const ROUTING_RULES_MAX: usize = 50;
/// CORS rules of a bucket, as in S3.
pub const CORS_RULES_MAX: usize = 100;
/// Headers that a preflight request can ask for. The request that follows could not have more.
pub const CORS_REQUESTED_HEADERS_MAX: usize = 100;
/// Size of a document of CORS rules, as in S3.
pub const CORS_BYTES_MAX: usize = 64 * 1024;
/// Size of a document of lifecycle rules. The parsed rules fit in one Raft entry.
pub const LIFECYCLE_BYTES_MAX: usize = RAFT_ENTRY_BYTES_MAX / 2;
/// As in S3, lifecycle transitions skip smaller objects unless their rule filters by size.
pub const TRANSITION_BYTES_MIN: u64 = 128 << 10;
/// Length of a rule's id, as in S3.
pub const RULE_ID_CHARACTERS_MAX: usize = 255;
/// Noncurrent versions that a rule can keep, as in S3.
pub const NEWER_NONCURRENT_VERSIONS_MAX: u32 = 100;
/// Chunks of one request body in memory: one is filled while the others are stored.
pub const CHUNKS_IN_FLIGHT_MAX: usize = 3;
/// Timeout for writing or reading a chunk.
pub const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// The part of the memory for bodies that is for request bodies is the total divided by this number. Responses get
/// more, because they cannot wait in the spool.
pub const REQUEST_MEMORY_DIVISOR: u64 = 3;
/// How long a request body waits for memory. An upload then continues in the spool, and the sender of a document is
/// told to slow down. This is less than the 3 s (`CONTINUE_TIMEOUT`) after which the router gives up on a node that
/// does not ask for the body, so that this node responds first.
pub const REQUEST_MEMORY_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a running transfer waits for memory, such as for a chunk that is complete in the spool. No client can hold
/// the memory of a request for this long, and a router gives up only after a minute without progress.
pub const RUNNING_TRANSFER_MEMORY_WAIT_MAX: Duration = Duration::from_secs(45);
const _: () = assert!(RUNNING_TRANSFER_MEMORY_WAIT_MAX.as_secs() > DOCUMENT_TIMEOUT.as_secs());
/// How long a response waits for the memory with which it starts.
pub const RESPONSE_MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);
/// The part of a memory budget that is reserved for small bodies is the budget divided by this number.
pub const SMALL_BODY_RESERVE_DIVISOR: u64 = 8;
/// How long a client may take to fill one chunk in memory while other requests wait for memory. The chunk then moves to
/// the spool. If none wait, it may take longer.
pub const CHUNK_FILL_TIMEOUT: Duration = Duration::from_millis(250);
/// An upload that takes longer than this to fill a chunk in the spool does not wait for memory for its next chunk.
pub const SLOW_CHUNK_FILL_TIME: Duration = Duration::from_secs(1);
/// An upload in the spool collects this many bytes before it writes them.
pub const SPOOL_WRITE_BYTES_MIN: usize = 16 << 10;
/// Concurrent reads and writes of the spool. Each takes a thread and a file descriptor.
pub const SPOOL_OPERATIONS_MAX: usize = 8;
/// The part of a budget that must stay free after a client gets more than the minimum: a client that is not known to be
/// fast, and one that is. Clients that stall therefore cannot use up the budget.
pub const FREE_PERCENT_AFTER_ANY_CLIENT: usize = 75;
pub const FREE_PERCENT_AFTER_FAST_CLIENT: usize = 25;
/// The largest buffer that is hashed on an async thread: about 100 µs of MD5.
pub const ASYNC_THREAD_HASH_BYTES_MAX: usize = 64 << 10;
/// Bytes that a thread hashes before it yields to others: about 400 µs.
pub const HASH_STEP_BYTES: usize = 256 << 10;
/// One thread computes MD5 for every this many cores. The other cores are needed to receive, encrypt and store the same
/// bytes.
pub const CORES_PER_MD5_THREAD: usize = 2;
/// The size of a slice: the number of bytes of an object that one read returns.
pub const READ_SLICE_BYTES: u32 = 1 << 20;
/// The size of a slice for a slow client, and the memory that a download keeps from its start to its end. It is one
/// block, the least that can be verified or decrypted.
pub const SMALL_SLICE_BYTES: u32 = 64 << 10;
/// A client takes a slice promptly if it needs no longer than this delay and the time at this rate.
pub const PROMPT_DELAY_MAX: Duration = Duration::from_millis(100);
pub const PROMPT_BYTES_PER_SECOND_MIN: u32 = 1 << 20;
/// Slices grow to the bytes that the client has taken promptly, divided by this number.
pub const SLICE_GROWTH_DIVISOR: u32 = 4;
/// Slices are read ahead once the client has taken this many bytes promptly. The buffers of a client that reads nothing
/// take less.
pub const READ_AHEAD_AFTER_BYTES: u32 = 512 << 10;
/// How long a download waits for its previous small slice to be sent before it asks the budget for more memory.
pub const PREVIOUS_SLICE_WAIT_MAX: Duration = Duration::from_secs(10);
/// The longest range in the page cache that is read directly on the async runtime: 128 KiB of an object, with its
/// authentication tags.
pub const CACHED_READ_BYTES_MAX: usize = 129 << 10;
/// Slices of a response body that are read ahead, including the one that the client waits for.
pub const READ_AHEAD_SLICES: usize = 2;
/// For bodies of at least this size, preconditions are checked before the body is read. For smaller ones the extra read
/// of the index is not worth it.
pub const EARLY_CHECK_BYTES_MIN: u64 = 1 << 20;
/// Size of an XML document in a request: 10,000 parts with their checksums, or 1,000 keys of 1,024 bytes with every
/// byte escaped.
pub const DOCUMENT_BYTES_MAX: usize = 8 << 20;
/// How long a client may take to send a document, which is held in memory meanwhile.
pub const DOCUMENT_TIMEOUT: Duration = Duration::from_secs(20);
/// Bytes of one line of `aws-chunked` framing: a size and a signature, or a trailer.
pub const CHUNK_HEADER_BYTES_MAX: usize = 1 << 10;
/// Size of the trailers of one body.
pub const TRAILER_BYTES_MAX: usize = 4 << 10;
/// Difference allowed between a request's time and the cell's, as in S3.
pub const CLOCK_SKEW_SECONDS_MAX: u32 = 15 * 60;
/// How long a presigned request may be valid, as in S3.
pub const PRESIGN_SECONDS_MAX: i64 = 7 * 24 * 60 * 60;
/// Timeout of a request whose sender does not specify one.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a copy may run before the response is started without its result. After that, a space character is sent
/// every [`RESPONSE_KEEPALIVE_INTERVAL`] to keep the connection open.
pub const KEEPALIVE_START_DELAY: Duration = Duration::from_secs(20);
pub const RESPONSE_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum timeout of a request, regardless of the timeout that its sender specifies.
pub const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The minimum interval between scans of all accounts of the cell. The scan resolves canonical user ids, the hashes by
/// which ACLs identify accounts.
pub const CANONICAL_IDS_SCAN_INTERVAL: Duration = Duration::from_secs(60);
/// How long a valid credential is cached. Disabling a key or suspending its account takes effect that much later.
pub const CREDENTIAL_CACHE_TTL: Duration = Duration::from_millis(500);
/// Cached credentials, of some 200 bytes each.
pub const CREDENTIALS_CACHED_MAX: usize = 16_384;
/// The longest region name whose signing key is cached with a credential. A request supplies the region before its
/// signature is verified.
pub const CACHED_REGION_BYTES_MAX: usize = 64;
/// One in this many successful requests is logged at level info.
pub const REQUESTS_PER_LOG_SAMPLE: u128 = 64;
/// The body of a rejected request is read and discarded up to this size, so that its connection can be reused.
pub const DISCARDED_BODY_BYTES_MAX: u64 = 64 << 10;
/// Timeout for discarding the body of a rejected request.
pub const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Size of an error message, which may quote a part of the request.
pub const ERROR_MESSAGE_BYTES_MAX: usize = 4 << 10;
/// Length of the explanation of a denial. A statement's `Sid` can be too long for a header.
pub const DENIAL_REASON_BYTES_MAX: usize = 1_024;
