//! Verifies OpenID Connect tokens from tenants' identity providers. Signing keys are fetched only from hosts that the
//! operator allows.

pub use bulkhead_oidc::{Claims, IdentityToken, TokenError, check_host_allowed};

use crate::identities::attributes::SessionAttributes;
use bulkhead_cell_limits::{IAM_REQUEST_BYTES_MAX, REQUEST_TIMEOUT};
use bulkhead_model::{AccountId, settings::IDENTITY_PROVIDER_HOSTS};
use bulkhead_oidc::{
    AllowedHosts, TokenVerifier,
    limits::{IDENTITY_TOKEN_BYTES_MAX, ISSUER_FETCH_TIMEOUT},
};
use bulkhead_service::{Env, settings::LiveSettings};
use tokio::time::Instant;

const _: () = assert!(
    IDENTITY_TOKEN_BYTES_MAX * 2 < IAM_REQUEST_BYTES_MAX,
    "an identity token and a session policy must fit in one request"
);
const _: () = assert!(ISSUER_FETCH_TIMEOUT.as_secs() * 2 <= REQUEST_TIMEOUT.as_secs());

/// A [`TokenVerifier`] that contacts only the hosts that are currently listed in the setting
/// [`IDENTITY_PROVIDER_HOSTS`].
pub struct IdentityTokenVerifier {
    verifier: TokenVerifier,
    settings: LiveSettings,
}

impl IdentityTokenVerifier {
    pub fn new(env: Env, settings: LiveSettings) -> Self {
        Self { verifier: TokenVerifier::new(env), settings }
    }

    /// Verifies the signature of a token whose issuer the account trusts.
    ///
    /// # Errors
    /// Fails like [`TokenVerifier::verify`].
    pub async fn verify(&self, account: AccountId, token: &IdentityToken, deadline: Instant) -> Result<(), TokenError> {
        let hosts = AllowedHosts::Listed(self.settings.allowed_hosts(&IDENTITY_PROVIDER_HOSTS));
        self.verifier.verify(Some(account), &hosts, token, deadline).await
    }
}

/// Returns the session tags and the source identity from the claims of an OpenID Connect token.
///
/// # Errors
/// Fails if one of their claims is malformed.
pub fn session_attributes(claims: &Claims) -> Result<SessionAttributes, TokenError> {
    let reason = "The session tags or the source identity in the ID token are malformed. Each must have exactly one \
        string value.";
    SessionAttributes::from_claims(claims.raw()).ok_or_else(|| TokenError::Invalid(reason.into()))
}

/// Fuzz target: takes the claims of a token as JSON.
#[cfg(any(test, fuzzing))]
pub fn fuzz(input: &[u8]) {
    let Ok(claims) = serde_json::from_slice(input) else { return };
    let _ = SessionAttributes::from_claims(&claims)
        .map(|attributes| attributes.inherit_and_validate(&Default::default()).is_ok());
}
