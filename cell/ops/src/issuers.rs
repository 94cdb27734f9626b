//! Verifies the tokens of tenants' identity providers, with keys from only those hosts that the operator allows.

pub use bulkhead_oidc::{Claims, Token, TokenError, host_among};

use crate::identities::attributes::SessionTags;
use bulkhead_cell_limits::{QUERY_BYTES_MAX, REQUEST_TIMEOUT};
use bulkhead_model::{AccountId, settings::IDENTITY_PROVIDERS};
use bulkhead_oidc::{
    AllowedHosts, Verifier,
    limits::{IDENTITY_TOKEN_BYTES_MAX, ISSUER_FETCH_TIMEOUT},
};
use bulkhead_service::{Env, settings::Live};
use tokio::time::Instant;

const _: () = assert!(IDENTITY_TOKEN_BYTES_MAX * 2 < QUERY_BYTES_MAX, "a token fits a request, with its policy");
const _: () = assert!(ISSUER_FETCH_TIMEOUT.as_secs() * 2 <= REQUEST_TIMEOUT.as_secs());

/// A [`Verifier`] that follows the setting [`IDENTITY_PROVIDERS`].
pub struct Issuers {
    verifier: Verifier,
    settings: Live,
}

impl Issuers {
    pub fn new(env: Env, settings: Live) -> Self {
        Self { verifier: Verifier::new(env), settings }
    }

    /// Verifies the signature of a token whose issuer the account trusts.
    ///
    /// # Errors
    /// As [`Verifier::verify`].
    pub async fn verify(&self, account: AccountId, token: &Token, deadline: Instant) -> Result<(), TokenError> {
        let hosts = AllowedHosts::Listed(self.settings.hosts(&IDENTITY_PROVIDERS));
        self.verifier.verify(Some(account), &hosts, token, deadline).await
    }
}

/// The session tags and the source identity in a token.
///
/// # Errors
/// When one of their claims is malformed.
pub fn session_tags(claims: &Claims) -> Result<SessionTags, TokenError> {
    let why = "The session tags or the source identity in the ID token are malformed. \
               Each must have exactly one string value.";
    SessionTags::of_claims(claims.all()).ok_or_else(|| TokenError::Invalid(why.into()))
}

/// Fuzz target: takes the claims of a token as JSON.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let Ok(claims) = serde_json::from_slice(input) else { return };
    let _ = SessionTags::of_claims(&claims).map(|tags| tags.inherit(&Default::default()).is_ok());
}
