//! Single sign-on for operators: maps the claims (fields) of an OpenID Connect ID token to a caller name and a role.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{
    directory::caller::{Caller, SSO_SUBJECT_PREFIX},
    http::error::HttpError,
    limits::sessions::{PERSON_LABEL_CHARACTERS_MAX, PERSON_NAME_BYTES_MAX, SESSION_GROUPS_MAX},
};
use bulkhead_api::Role;
use bulkhead_oidc::{AllowedHosts, Claims};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The prefix of the caller name of a person who used single sign-on. No other caller name contains a colon.
pub const SSO_CALLER_PREFIX: &str = "sso:";
/// Characters that are escaped in a person's name. `/` separates the caller's name from an idempotency key, and `:`
/// separates a subject from its label.
const ESCAPED_CHARS: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'/').add(b':');
const EMAIL_CLAIM: &str = "email";

/// The identity provider of operators.
#[derive(Debug, Clone, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SsoConfig {
    /// URL of the OpenID Connect provider, exactly as it appears in the `iss` claim.
    pub issuer: String,
    /// The client for which ID tokens must be issued.
    pub client_id: String,
    /// The claim that names the person in the audit log. If it is missing, or is an unverified `email`, `sub` is used.
    #[serde(default = "default_name_claim")]
    pub name_claim: String,
    /// The claim that lists the person's groups.
    #[serde(default = "default_groups_claim")]
    pub groups_claim: String,
    /// The role of each group: `read-only`, `operator` or `admin`. A member of several groups gets the highest role.
    pub roles: BTreeMap<String, Role>,
}

fn default_name_claim() -> String {
    EMAIL_CLAIM.into()
}

fn default_groups_claim() -> String {
    "groups".into()
}

/// The groups that gave a person a role, with the issuer, client and claim that reported them.
#[derive(Serialize, Deserialize)]
pub(super) struct GroupMembership {
    issuer: String,
    client_id: String,
    claim: String,
    groups: Vec<String>,
}

impl SsoConfig {
    pub fn validate(&self) -> Result<(), String> {
        AllowedHosts::AnyHttpsOrLoopback
            .check(&self.issuer)
            .map_err(|error| format!("sso.issuer is invalid: {error}"))?;
        let required = [
            ("client_id", self.client_id.is_empty()),
            ("name_claim", self.name_claim.is_empty()),
            ("groups_claim", self.groups_claim.is_empty()),
            ("roles", self.roles.is_empty()),
        ];

        match required.into_iter().find(|(_, is_empty)| *is_empty) {
            Some((key, _)) => Err(format!("sso.{key} must not be empty")),
            None => Ok(()),
        }
    }

    /// Checks the issuer and the audience of an ID token. This is stricter than Bulkhead's STS API for tenants, which
    /// ignores the audience (`aud`) if there is an authorised party (`azp`): a token that the client has obtained for
    /// another service must not let that service sign in here.
    pub(super) fn check_issuer_and_audience(&self, claims: &Claims) -> Result<(), HttpError> {
        if claims.issuer != self.issuer {
            let message = format!("the ID token's issuer {:?} is not the control plane's sso.issuer", claims.issuer);
            return Err(HttpError::unauthorized_with_reason(message));
        }

        let audiences = claims.values("aud");
        let authorized_party = claims.values("azp");
        let issued_to = if authorized_party.is_empty() { &audiences } else { &authorized_party };
        if !audiences.contains(&self.client_id) || *issued_to != [self.client_id.as_str()] {
            return Err(HttpError::unauthorized_with_reason(format!(
                "the ID token was not issued for the control plane's sso.client_id: aud is {audiences:?} and azp is \
                 {authorized_party:?}"
            )));
        }

        Ok(())
    }

    /// The name and the highest role of the person in a verified ID token.
    pub(super) fn identify(&self, claims: &Claims) -> Result<(Caller, GroupMembership), HttpError> {
        let name = self.caller_name(claims)?;
        let claim = self.groups_claim.clone();
        let mut groups = claims.values(&claim);
        let Some(role) = self.highest_role(&groups) else {
            let explanation = if claims.is_withheld(&claim) {
                "was left out of the ID token, probably because there are too many groups. Ask the identity \
                 provider's administrator to send only the groups in sso.roles"
                    .into()
            } else if groups.is_empty() {
                "is missing or empty. Ask an administrator to check that the identity provider puts this claim in ID \
                 tokens, and that you are in a group in sso.roles"
                    .into()
            } else {
                format!("contains {groups:?}. Ask an administrator to add you to a group in sso.roles")
            };
            return Err(HttpError::forbidden(format!(
                "no operator role is mapped to the groups of {name}: the claim {claim:?} {explanation}"
            )));
        };

        groups.retain(|group| self.roles.get(group) == Some(&role));
        groups.truncate(SESSION_GROUPS_MAX);
        let membership =
            GroupMembership { issuer: self.issuer.clone(), client_id: self.client_id.clone(), claim, groups };
        Ok((Caller { name, role }, membership))
    }

    /// Returns whether this configuration still grants `role` to a person with the group membership that a session has
    /// recorded.
    pub(super) fn still_grants_role(&self, membership: &GroupMembership, role: Role) -> bool {
        let GroupMembership { issuer, client_id, claim, groups } = membership;
        (issuer, client_id, claim) == (&self.issuer, &self.client_id, &self.groups_claim)
            && self.highest_role(groups) >= Some(role)
    }

    fn highest_role(&self, groups: &[String]) -> Option<Role> {
        groups.iter().filter_map(|group| self.roles.get(group).copied()).max()
    }

    fn caller_name(&self, claims: &Claims) -> Result<String, HttpError> {
        let is_name_verified = self.name_claim != EMAIL_CLAIM || claims.values("email_verified") == ["true"];
        let text = |claim: &str| claims.raw().get(claim)?.as_str().filter(|text| !text.is_empty());
        let (prefix, name, label) = match text(&self.name_claim).filter(|_| is_name_verified) {
            Some(name) => (SSO_CALLER_PREFIX, name, None),
            None => (SSO_SUBJECT_PREFIX, claims.subject.as_str(), text("preferred_username")),
        };

        if name.len() > PERSON_NAME_BYTES_MAX {
            return Err(HttpError::unprocessable(format!(
                "the name in the ID token exceeds {PERSON_NAME_BYTES_MAX} bytes"
            )));
        }

        let label = label.map(|label| label.chars().take(PERSON_LABEL_CHARACTERS_MAX).collect::<String>());
        let suffix = label.map(|label| format!(":{}", utf8_percent_encode(&label, ESCAPED_CHARS))).unwrap_or_default();
        Ok(format!("{prefix}{}{suffix}", utf8_percent_encode(name, ESCAPED_CHARS)))
    }
}
