//! Operator sessions: short-lived bearer tokens, issued in exchange for an API token or an OpenID Connect ID token.
//!
//! A session token is `session:PAYLOAD.MAC`. Only revocations are stored, so every node can issue and check sessions
//! without a quorum. The payload records the API token or the single sign-on groups from which the session has its
//! role, and these are checked again on every request.

pub mod sso;

use super::error::HttpError;
use crate::directory::caller::{Caller, without_label};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bulkhead_api::{CreatedSession, Role};
use bulkhead_model::{
    Timestamp,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_oidc::{AllowedHosts, TokenError, TokenVerifier};
use bulkhead_service::{Env, auth::Token, env::Clock};
use ring::hmac::{self, HMAC_SHA256};
use serde::{Deserialize, Serialize};
use sso::{GroupMembership, SsoConfig};
use std::time::Duration;
use tokio::time::Instant;

/// The prefix of every session token.
pub const TOKEN_PREFIX: &str = "session:";

/// The payload of a session token, encoded as JSON. When the web console opens a sign-in link, it reads all fields
/// except `role_source` to display the session's owner.
#[derive(Serialize, Deserialize)]
struct Payload {
    name: String,
    role: Role,
    expires: Timestamp,
    #[serde(rename = "grant")]
    role_source: RoleSource,
    issued: Timestamp,
    /// The expiry by the earlier time, if the session was issued during a jump of the clock. Without it, the session
    /// would work again when its wrong date comes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    earlier_expiry: Option<Timestamp>,
}

/// The API token or the group membership from which a session has its role.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum RoleSource {
    /// The fingerprint distinguishes the API token from a later one with the same name.
    Token {
        fingerprint: String,
    },
    Sso(GroupMembership),
}

/// Issues and checks session tokens.
pub struct Sessions {
    master_token: Token,
    lifetime: Duration,
    sso: Option<SsoConfig>,
    id_token_verifier: TokenVerifier,
    clock: Clock,
}

impl Sessions {
    /// Creates the session service. Its keys are derived from the peer token, which only control plane nodes have. A
    /// single node without a peer token uses random keys, so a restart ends its sessions. The keys are not derived from
    /// the admin token, because its holders could then forge sessions even after it is revoked.
    pub fn new(peer_token: Option<&Token>, lifetime_minutes: u64, sso: Option<SsoConfig>, env: &Env) -> Self {
        let random_token = || Token::new(&crate::secrets::generate_token(&env.rng)).expect("64 hex digits");
        Self {
            master_token: peer_token.cloned().unwrap_or_else(random_token),
            lifetime: Duration::from_secs(lifetime_minutes * 60),
            sso,
            id_token_verifier: TokenVerifier::new(env.clone()),
            clock: env.clock.clone(),
        }
    }

    /// Derives a key from the token's current value, so that a rotation ends all sessions.
    fn key(&self, purpose: &str) -> hmac::Key {
        let master_key = hmac::Key::new(HMAC_SHA256, &self.master_token.current_value());
        hmac::Key::new(HMAC_SHA256, hmac::sign(&master_key, purpose.as_bytes()).as_ref())
    }

    fn signing_key(&self) -> hmac::Key {
        self.key("operator session signature v1")
    }

    /// Issues a session to a caller who has presented the API token with this digest.
    pub fn issue_for_api_token(&self, caller: Caller, digest: &str, revocations: &Restrictions) -> CreatedSession {
        self.issue(caller, RoleSource::Token { fingerprint: self.fingerprint(digest) }, revocations)
    }

    /// Verifies an ID token, and issues a session to the person that it identifies.
    pub async fn issue_for_id_token(
        &self,
        id_token: &str,
        revocations: &Restrictions,
        deadline: Instant,
    ) -> Result<CreatedSession, HttpError> {
        let sso = self.sso.as_ref().ok_or_else(|| {
            HttpError::unprocessable(
                "single sign-on is not enabled for operators; configure [sso] on the control plane",
            )
        })?;
        let token = bulkhead_oidc::IdentityToken::parse(id_token)?;

        // Check the issuer before the signature. Verification fetches keys from the issuer's URL, and callers must not
        // be able to choose that URL.
        sso.check_issuer_and_audience(&token.claims)?;
        token.claims.check_validity_period(self.clock.wall_time())?;
        self.id_token_verifier.verify(None, &AllowedHosts::AnyHttpsOrLoopback, &token, deadline).await?;

        let (caller, membership) = sso.identify(&token.claims)?;
        Ok(self.issue(caller, RoleSource::Sso(membership), revocations))
    }

    /// Authenticates a session token. `lookup_token_digest` returns the digest of the API token with a given name,
    /// unless that token is revoked.
    pub fn authenticate(
        &self,
        token: &str,
        revocations: &Restrictions,
        lookup_token_digest: impl FnOnce(&str) -> Result<Option<String>, HttpError>,
    ) -> Result<Caller, HttpError> {
        let session_error = |reason: &str| HttpError::unauthorized_with_reason(format!("{reason}; sign in again"));
        let Payload { name, role, expires, role_source, issued, earlier_expiry } =
            self.verify_payload(token).ok_or_else(|| session_error("the session is invalid"))?;
        // A session from a clock that was ahead would otherwise outlive its lifetime by as much.
        let now = self.clock.wall_time();
        if expires <= now
            || bulkhead_model::clock::is_far_ahead(expires, now.plus(self.lifetime))
            || earlier_expiry.is_some_and(|expiry| expiry <= self.clock.expiry_time())
            || revocations.may_have_dropped_revocation(issued)
        {
            return Err(session_error("the session has expired"));
        }

        if revocations.get(&restriction_revoking_session(token)).is_some()
            || revocations
                .get(&Restriction::AllOperatorSessions(without_label(&name).to_owned()))
                .is_some_and(|entry| issued <= entry.imposed_at)
        {
            return Err(session_error("the session was revoked"));
        }

        match role_source {
            RoleSource::Token { fingerprint } => {
                if lookup_token_digest(&name)?.is_none_or(|digest| self.fingerprint(&digest) != fingerprint) {
                    return Err(session_error("the session's token was revoked"));
                }
            }
            RoleSource::Sso(membership) => {
                if !self.sso.as_ref().is_some_and(|sso| sso.still_grants_role(&membership, role)) {
                    return Err(session_error("single sign-on no longer grants the session's role"));
                }
            }
        }

        Ok(Caller { name, role })
    }

    fn issue(
        &self,
        Caller { name, role }: Caller,
        role_source: RoleSource,
        revocations: &Restrictions,
    ) -> CreatedSession {
        let now = self.clock.wall_time();
        // The session must count as newer than every revocation, even one that is dated in the future.
        let issued = revocations.next_time(now);
        let expires = now.plus(self.lifetime);
        let earlier_expiry = self.clock.jump().map(|jump| jump.earlier().plus(self.lifetime));
        let payload =
            serde_json::to_vec(&Payload { name: name.clone(), role, expires, role_source, issued, earlier_expiry });
        let payload = BASE64.encode(payload.expect("the payload has only string keys"));
        let mac = BASE64.encode(hmac::sign(&self.signing_key(), payload.as_bytes()));
        CreatedSession { token: format!("{TOKEN_PREFIX}{payload}.{mac}"), name, role, expires_at: expires }
    }

    /// Parses the payload, but only after its MAC is verified.
    fn verify_payload(&self, token: &str) -> Option<Payload> {
        let (payload, mac) = token.strip_prefix(TOKEN_PREFIX)?.split_once('.')?;
        hmac::verify(&self.signing_key(), payload.as_bytes(), &BASE64.decode(mac).ok()?).ok()?;
        serde_json::from_slice(&BASE64.decode(payload).ok()?).ok()
    }

    /// Returns a keyed hash of an API token's digest. The key prevents the holder of a session from testing guesses of
    /// the API token.
    fn fingerprint(&self, digest: &str) -> String {
        BASE64.encode(hmac::sign(&self.key("operator session fingerprint v1"), digest.as_bytes()))
    }
}

/// Returns the restriction that revokes this session.
pub fn restriction_revoking_session(token: &str) -> Restriction {
    Restriction::RevokedOperatorSession(super::access::token_digest(token.as_bytes()))
}

impl From<TokenError> for HttpError {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::Invalid(_) | TokenError::Expired(_) => Self::unauthorized_with_reason(error),
            TokenError::IssuerUnreachable(_) => Self::unavailable(error),
        }
    }
}

#[cfg(test)]
mod tests;
