//! The limits on OpenID Connect ID tokens, and on fetching the public keys of their issuers (identity providers).

use std::time::Duration;

/// The maximum size of an identity provider's token, as in STS.
pub const IDENTITY_TOKEN_BYTES_MAX: usize = 20_000;
/// How far in the future a token's start time may be, to allow for issuers whose clock is fast.
pub const TOKEN_CLOCK_SKEW_SECONDS_MAX: u64 = 5 * 60;
/// The timeout for fetching an identity provider's discovery document and keys together.
pub const ISSUER_FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum interval between two fetches from one identity provider, whether or not the first succeeds.
pub const ISSUER_FETCH_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// An issuer's keys are fetched again after `ISSUER_KEYS_TTL`. If the issuer is then unreachable, they remain usable
/// until `ISSUER_KEYS_AGE_MAX`.
pub const ISSUER_KEYS_TTL: Duration = Duration::from_secs(10 * 60);
pub const ISSUER_KEYS_AGE_MAX: Duration = Duration::from_secs(60 * 60);
/// The maximum size of an issuer's response headers, and of its discovery document and key set.
pub const ISSUER_HEADER_BYTES_MAX: usize = 16 << 10;
pub const ISSUER_DOCUMENT_BYTES_MAX: usize = 64 << 10;
/// The maximum number of keys in a key set.
pub const ISSUER_KEYS_MAX: usize = 100;
/// The maximum number of concurrent fetches, in total and per account, and of requests that wait for one fetch.
pub const ISSUER_FETCHES_MAX: usize = 32;
pub const ISSUER_FETCHES_PER_ACCOUNT_MAX: usize = 4;
pub const WAITERS_PER_FETCH_MAX: usize = 64;
/// The maximum number of identity providers whose keys a node caches, in total and per account.
pub const CACHED_ISSUERS_MAX: usize = 256;
pub const CACHED_ISSUERS_PER_ACCOUNT_MAX: usize = 16;
