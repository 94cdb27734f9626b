//! The limits of the control plane that its clients need to know.

use std::time::Duration;

/// The maximum length of an account's display name, in characters.
pub const ACCOUNT_NAME_CHARS_MAX: usize = 64;
/// The maximum length of an email address, as in RFC 5321.
pub const EMAIL_BYTES_MAX: usize = 254;
/// The maximum number of access keys of one account, including keys that are being created or deleted.
pub const ACCESS_KEYS_PER_ACCOUNT_MAX: usize = 16;
/// The maximum number of audit entries or operations in one response.
pub const HISTORY_ENTRIES_PER_RESPONSE: usize = 500;
/// The default, minimum and maximum bake time: how long cells are observed before a rollout continues to the next cell.
pub const BAKE_SECONDS_DEFAULT: u64 = 60;
pub const BAKE_SECONDS_MIN: u64 = 10;
pub const BAKE_SECONDS_MAX: u64 = 86_400;
/// How long the CLI waits for a response. Longer than the server's own deadline.
pub const CLI_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of hosts in a fleet. Each host keeps a connection to every node of the control plane.
pub const HOSTS_MAX: usize = 16_384;
/// The number of accounts that the CLI fails over concurrently, and the number of standbys whose lag one request
/// queries concurrently.
pub const CONCURRENT_ACCOUNT_REQUESTS: usize = 32;
/// How many items a client updates in one request, so that the request stays below the limit of a body.
pub const ITEM_UPDATES_PER_REQUEST: usize = 500;
/// How many differences the health report lists for one declaration.
pub const REPORTED_DIFFERENCES_MAX: usize = 10;
