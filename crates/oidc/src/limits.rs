//! The bounds on ID tokens and on fetching keys.

use std::time::Duration;

/// Size of an identity provider's token, as in STS.
pub const IDENTITY_TOKEN_BYTES_MAX: usize = 20_000;
/// How much a token may be from the future, for issuers whose clock is fast.
pub const TOKEN_SKEW_SECONDS_MAX: u64 = 5 * 60;
/// Time for fetching the keys of an identity provider: its discovery document and the keys.
pub const ISSUER_FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two fetches from one identity provider, whether or not the first succeeds.
pub const ISSUER_FETCH_EVERY: Duration = Duration::from_secs(10);
/// How long its keys are used before they are fetched again, and how long at most if it does not answer then.
pub const ISSUER_KEYS_FRESH: Duration = Duration::from_secs(10 * 60);
pub const ISSUER_KEYS_OLD: Duration = Duration::from_secs(60 * 60);
/// Size of the head of its answers, and of each of the two documents.
pub const ISSUER_HEAD_BYTES_MAX: usize = 16 << 10;
pub const ISSUER_DOCUMENT_BYTES_MAX: usize = 64 << 10;
/// Keys in such a document.
pub const ISSUER_KEYS_MAX: usize = 100;
/// Fetches at once, in all and for one account, and requests that wait for one.
pub const ISSUER_FETCHES_MAX: usize = 32;
pub const ISSUER_FETCHES_PER_ACCOUNT_MAX: usize = 4;
pub const ISSUER_WAITING_MAX: usize = 64;
/// Identity providers whose keys a node keeps, in all and for one account.
pub const ISSUERS_KEPT_MAX: usize = 256;
pub const ISSUERS_KEPT_PER_ACCOUNT_MAX: usize = 16;
