//! Limits of operator sessions.

use bulkhead_oidc::limits::{IDENTITY_TOKEN_BYTES_MAX, ISSUER_FETCH_TIMEOUT};
use std::time::Duration;

/// Default and maximum lifetime of a session.
pub const DEFAULT_SESSION_MINUTES: u64 = 8 * 60;
pub const SESSION_LIFETIME_MINUTES_MAX: u64 = 24 * 60;
/// The maximum number of single sign-on groups that a session records as the source of its role.
pub const SESSION_GROUPS_MAX: usize = 8;
/// The maximum size of the name that an ID token gives for a person. OpenID Connect sets the same limit for `sub`.
pub const PERSON_NAME_BYTES_MAX: usize = 255;
/// The length at which the user name that labels a person's `sub` in the audit log is truncated.
pub const PERSON_LABEL_CHARACTERS_MAX: usize = 64;
/// Size of the body of a sign-in request, which is read before the caller is authenticated.
pub const SIGN_IN_BYTES_MAX: usize = 24 << 10;
const _: () = assert!(IDENTITY_TOKEN_BYTES_MAX < SIGN_IN_BYTES_MAX);
/// The timeout for reading the body of a sign-in request and fetching the identity provider's keys.
pub const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(10);
const _: () = assert!(ISSUER_FETCH_TIMEOUT.as_secs() < SIGN_IN_TIMEOUT.as_secs());
/// The maximum number of session revocations within eight days. Any session may sign out, so sign-outs can use only
/// half of this limit, which leaves the rest for revocations by administrators.
pub const REVOKED_SESSIONS_MAX: usize = 1_024;
