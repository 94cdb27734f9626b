//! A caller that was authenticated by an OpenID Connect identity provider.

use crate::condition_key::Key;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The provider and the claims of a verified token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebIdentity {
    /// The ARN of the provider, which ends with its URL without `https://`.
    #[serde(rename = "provider")]
    pub provider_arn: String,
    /// The claims by name. Some have several values, and those that the provider has withheld have none.
    pub claims: Vec<(String, Vec<String>)>,
}

/// The claims that remain available to policies after the role is assumed.
const SESSION_CLAIMS: [&str; 3] = ["amr", "aud", "sub"];
/// The length at which [`WebIdentity::audit_subject`] truncates a claim. OpenID Connect limits `sub` to this length.
const CLAIM_CHARACTERS_MAX: usize = 255;

impl WebIdentity {
    /// The first value of a claim.
    pub fn claim(&self, name: &str) -> Option<&str> {
        let entry = self.claims.iter().find(|(claim_name, _)| claim_name == name);
        entry.and_then(|(_, values)| values.first()).map(String::as_str)
    }

    /// The provider's URL without its scheme.
    fn issuer(&self) -> &str {
        self.provider_arn.split_once("oidc-provider/").map_or("", |(_, issuer)| issuer)
    }

    /// Identifies the token's subject in the audit trail: `iss=id.example.org sub=4711 email=analyst@example.org`.
    ///
    /// Many providers let users enter any email address, so an address appears only if the provider has verified it.
    pub fn audit_subject(&self) -> String {
        let has_email = self.claim("email_verified") == Some("true") && self.claim("email").is_some();
        let field = |name| {
            let value: String = self.claim(name)?.chars().take(CLAIM_CHARACTERS_MAX).collect();
            // Escape `=`, so that a value cannot imitate another field.
            Some(format!(" {name}={}", value.replace('=', "%3D")))
        };
        let names = ["sub", if has_email { "email" } else { "preferred_username" }];
        format!("iss={}{}", self.issuer(), names.into_iter().filter_map(field).collect::<String>())
    }

    /// The values of a condition key such as `token.example.org:sub`.
    pub fn condition_values(&self, key: &Key) -> Vec<Cow<'_, str>> {
        self.values_of(key).into_iter().flatten().map(|value| value.as_str().into()).collect()
    }

    /// Whether the key refers to a claim that the provider has withheld.
    pub fn is_withheld(&self, key: &Key) -> bool {
        self.values_of(key).is_some_and(Vec::is_empty)
    }

    fn values_of(&self, key: &Key) -> Option<&Vec<String>> {
        let Key::Claim { issuer, claim } = key else { return None };
        let own_issuer = self.issuer();
        let is_requested =
            |(name, _): &&(String, Vec<String>)| own_issuer.eq_ignore_ascii_case(issuer) && name == claim;
        self.claims.iter().find(is_requested).map(|(_, values)| values)
    }

    /// Returns a copy without the claims that are available only to a role's trust policy.
    #[must_use]
    pub fn with_only_session_claims(&self) -> Self {
        let claims = self.claims.iter().filter(|(name, _)| SESSION_CLAIMS.contains(&name.as_str()));
        Self { provider_arn: self.provider_arn.clone(), claims: claims.cloned().collect() }
    }
}
