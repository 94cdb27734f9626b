//! All limits of the console's server. A `PER_SOURCE` limit applies to the concurrent requests from one client address.

use std::time::Duration;

/// Maximum size of a zip download form or a token request.
pub const FORM_BYTES_MAX: usize = 64 << 10;

pub const OPERATOR_REQUESTS_MAX: usize = 128;
pub const OPERATOR_REQUESTS_PER_SOURCE_MAX: usize = 64;
pub const OPERATOR_REQUEST_BYTES_MAX: usize = 512 << 10;
pub const OPERATOR_RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Timeout for each control plane node that is tried.
pub const OPERATOR_TIMEOUT: Duration = Duration::from_secs(30);

pub const ENDPOINT_LOOKUPS_MAX: usize = 8;
pub const ENDPOINT_LOOKUPS_PER_SOURCE_MAX: usize = 4;
/// Total timeout across all control plane nodes, each of which may wait a second for the cell.
pub const ENDPOINT_LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

pub const TOKEN_REQUESTS_MAX: usize = 64;
pub const TOKEN_REQUESTS_PER_SOURCE_MAX: usize = 16;
pub const PROVIDER_RESPONSE_BYTES_MAX: usize = 256 << 10;
pub const PROVIDER_TIMEOUT: Duration = Duration::from_secs(10);
pub const DISCOVERY_LIFETIME: Duration = Duration::from_secs(600);
/// Failures are cached too, so that anonymous clients cannot flood a provider that is down.
pub const DISCOVERY_FAILURE_LIFETIME: Duration = Duration::from_secs(2);

pub const ZIPS_MAX: usize = 16;
pub const ZIPS_PER_SOURCE_MAX: usize = 4;
pub const ZIP_OBJECTS_MAX: usize = 100_000;
/// Maximum total length of the keys. A zip file ends with a list of all names, so they stay in memory.
pub const ZIP_KEY_BYTES_MAX: usize = 16 << 20;
/// Listings can have short or empty pages, so the number of objects does not limit the number of pages.
pub const ZIP_PAGES_MAX: usize = 10_000;
/// Zip output is buffered until it reaches this size. A failure before the first chunk is sent produces an error page.
pub const ZIP_CHUNK_BYTES: usize = 64 << 10;

/// Enough for a listing of 1,000 percent-encoded keys of the maximum length.
pub const S3_DOCUMENT_BYTES_MAX: usize = 4 << 20;
pub const S3_RETRIES_MAX: u32 = 8;
/// Doubles with each retry, for a total of 13 to 26 seconds with jitter.
pub const S3_FIRST_BACKOFF: Duration = Duration::from_millis(50);
