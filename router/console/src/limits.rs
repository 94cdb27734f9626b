//! All limits of the console's server. A `PER_SOURCE` limit applies to the concurrent requests from one client address,
//! and the limit of the same name without `PER_SOURCE` to those from all clients.

use std::time::Duration;

/// The maximum body size of a zip download form, an OpenID Connect token request or a request for an account's cell
/// endpoint.
pub const SMALL_REQUEST_BYTES_MAX: usize = 64 << 10;

pub const OPERATOR_REQUESTS_MAX: usize = 128;
pub const OPERATOR_REQUESTS_PER_SOURCE_MAX: usize = 64;
pub const OPERATOR_REQUEST_BYTES_MAX: usize = 512 << 10;
pub const OPERATOR_RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The timeout of an operator's request, for each control plane node that is tried.
pub const OPERATOR_TIMEOUT: Duration = Duration::from_secs(30);

pub const ENDPOINT_LOOKUPS_MAX: usize = 8;
pub const ENDPOINT_LOOKUPS_PER_SOURCE_MAX: usize = 4;
/// The timeout for looking up an account's cell endpoint, in total for all control plane nodes that are tried. Each
/// node may wait a second for the account's cell to respond.
pub const ENDPOINT_LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

pub const OIDC_TOKEN_REQUESTS_MAX: usize = 64;
pub const OIDC_TOKEN_REQUESTS_PER_SOURCE_MAX: usize = 16;
pub const OIDC_RESPONSE_BYTES_MAX: usize = 256 << 10;
pub const OIDC_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
pub const OIDC_DISCOVERY_CACHE_TTL: Duration = Duration::from_secs(600);
/// How long a failure to fetch an identity provider's discovery document is cached, so that anonymous clients cannot
/// flood a provider that is down.
pub const OIDC_DISCOVERY_FAILURE_CACHE_TTL: Duration = Duration::from_secs(2);

pub const ZIP_DOWNLOADS_MAX: usize = 16;
pub const ZIP_DOWNLOADS_PER_SOURCE_MAX: usize = 4;
pub const ZIP_OBJECTS_MAX: usize = 100_000;
/// The maximum total length of the object keys in one zip file. The file ends with a list of all names, so they stay in
/// memory.
pub const ZIP_TOTAL_KEY_BYTES_MAX: usize = 16 << 20;
/// The maximum number of listing pages that one zip download reads. Pages can be short or empty, so the limit on
/// objects does not bound this number.
pub const ZIP_LISTING_PAGES_MAX: usize = 10_000;
/// Zip output is buffered until it reaches this size. A failure before any output is sent produces an error page.
pub const ZIP_BUFFER_BYTES: usize = 64 << 10;

/// Enough for a listing of 1,000 percent-encoded keys of the maximum length.
pub const S3_XML_RESPONSE_BYTES_MAX: usize = 4 << 20;
pub const S3_RETRIES_MAX: u32 = 8;
/// The delay before the first retry of a zip download's S3 request. It doubles with each retry, for a total of 13 to 26
/// seconds with jitter.
pub const S3_FIRST_BACKOFF: Duration = Duration::from_millis(50);
