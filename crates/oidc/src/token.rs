//! Parses the tokens of identity providers (JSON Web Tokens) and validates their claims. Signatures are verified
//! elsewhere.

use crate::{
    TokenError,
    limits::{IDENTITY_TOKEN_BYTES_MAX, TOKEN_CLOCK_SKEW_SECONDS_MAX},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bulkhead_model::Timestamp;
use jsonwebtoken::{Algorithm, TokenData, dangerous::insecure_decode};
use serde_json::{Map, Value};
use std::time::Duration;
use time::{OffsetDateTime, macros::format_description};

/// The supported signature algorithms. `none` is excluded because it proves nothing, and symmetric algorithms because
/// an issuer publishes only public keys.
const ALGORITHMS: [Algorithm; 5] =
    [Algorithm::RS256, Algorithm::RS384, Algorithm::RS512, Algorithm::ES256, Algorithm::ES384];

/// A token whose signature is not verified yet.
#[derive(Debug, Clone, PartialEq)]
pub struct IdentityToken {
    pub algorithm: Algorithm,
    /// The id of the key that signed it.
    pub key_id: Option<String>,
    /// The encoded header and claims, which the signature covers.
    pub signing_input: String,
    pub signature: Vec<u8>,
    pub claims: Claims,
}

impl IdentityToken {
    /// Parses a JWT without verifying its signature.
    ///
    /// # Errors
    /// Fails if the text is not a valid JWT, or a required claim is missing.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let invalid =
            |reason: &str| TokenError::Invalid(format!("The ID token provided is not a valid JWT: {reason}."));
        if text.len() > IDENTITY_TOKEN_BYTES_MAX {
            return Err(invalid(&format!(
                "it is {} characters long, but the maximum is {IDENTITY_TOKEN_BYTES_MAX}",
                text.len()
            )));
        }

        let Some((signing_input, signature)) = text.rsplit_once('.').filter(|_| text.split('.').count() == 3) else {
            return Err(invalid("it must have three parts separated by dots"));
        };
        let signature = BASE64.decode(signature).map_err(|_| invalid("its signature is not base64url"))?;

        // The issuer in the claims determines which keys verify the signature, so they must be decoded first.
        let TokenData { header, claims } =
            insecure_decode(text).map_err(|error| invalid(&format!("its header or claims cannot be read: {error}")))?;
        if !ALGORITHMS.contains(&header.alg) {
            let reason = format!("it is signed with {:?}, but the supported algorithms are {ALGORITHMS:?}", header.alg);
            return Err(invalid(&reason));
        }
        if header.crit.is_some() {
            return Err(invalid("the crit header is not supported"));
        }

        Ok(Self {
            algorithm: header.alg,
            key_id: header.kid,
            signing_input: signing_input.to_owned(),
            signature,
            claims: Claims::from_json(claims)?,
        })
    }
}

/// The claims of a token.
#[derive(Debug, Clone, PartialEq)]
pub struct Claims {
    pub issuer: String,
    pub subject: String,
    /// The token's intended recipients: `azp` if it is present, otherwise the values of `aud`.
    audiences: Vec<String>,
    issued_at: u64,
    expires_at: u64,
    not_before: Option<u64>,
    raw: Map<String, Value>,
}

impl Claims {
    fn from_json(raw: Map<String, Value>) -> Result<Self, TokenError> {
        let missing_claim_error = |claim: &str| {
            TokenError::Invalid(format!("The claim {claim} is missing or invalid in the ID token provided."))
        };
        let text = |claim: &str| raw.get(claim).and_then(Value::as_str).filter(|text| !text.is_empty());

        // Times are numbers of seconds, and may have a fraction.
        let time =
            |claim: &str| raw.get(claim).and_then(Value::as_f64).filter(|time| *time >= 0.0).map(|time| time as u64);
        let audiences = match text("azp") {
            Some(authorized_party) => vec![authorized_party.to_owned()],
            None => to_strings(raw.get("aud")),
        };

        if audiences.is_empty() {
            return Err(missing_claim_error("aud"));
        }
        if raw.contains_key("nbf") && time("nbf").is_none() {
            return Err(missing_claim_error("nbf"));
        }

        Ok(Self {
            issuer: text("iss").ok_or_else(|| missing_claim_error("iss"))?.to_owned(),
            subject: text("sub").ok_or_else(|| missing_claim_error("sub"))?.to_owned(),
            issued_at: time("iat").ok_or_else(|| missing_claim_error("iat"))?,
            expires_at: time("exp").ok_or_else(|| missing_claim_error("exp"))?,
            not_before: time("nbf"),
            audiences,
            raw,
        })
    }

    /// Checks that the token is valid at this time.
    ///
    /// # Errors
    /// [`TokenError::Expired`] if the token has expired, and `Invalid` if it is not valid yet.
    pub fn check_validity_period(&self, now: Timestamp) -> Result<(), TokenError> {
        let now = now.unix_seconds();
        if self.expires_at <= now {
            return Err(TokenError::Expired(format_time(self.expires_at)));
        }

        let valid_from = self.issued_at.max(self.not_before.unwrap_or_default());
        if valid_from > now + TOKEN_CLOCK_SKEW_SECONDS_MAX {
            let message = format!(
                "The ID token provided is not valid until {}. The current time is {}.",
                format_time(valid_from),
                format_time(now)
            );
            return Err(TokenError::Invalid(message));
        }

        Ok(())
    }

    /// Returns the audience of the token that is one of `client_ids`.
    ///
    /// # Errors
    /// Fails if no audience matches.
    pub fn matching_audience(&self, client_ids: &[String]) -> Result<&str, TokenError> {
        let matched = self.audiences.iter().find(|audience| client_ids.contains(audience));
        let mismatch_error = || {
            let audiences = self.audiences.join(", ");
            TokenError::Invalid(format!(
                "Incorrect token audience: {audiences} is not a client ID of the identity provider."
            ))
        };
        matched.map(String::as_str).ok_or_else(mismatch_error)
    }

    /// All claims, as the issuer sent them.
    pub fn raw(&self) -> &Map<String, Value> {
        &self.raw
    }

    /// The values of a claim that is a single value or a list. Empty if the claim is missing.
    pub fn values(&self, claim: &str) -> Vec<String> {
        to_strings(self.raw.get(claim))
    }

    /// Whether the issuer has left out a claim and refers to another source for it (section 5.6.2 of OpenID Connect
    /// Core). Entra ID does this if a person has more than 200 groups. The other source is never contacted.
    pub fn is_withheld(&self, claim: &str) -> bool {
        self.values(claim).is_empty() && self.raw.get("_claim_names").is_some_and(|names| names.get(claim).is_some())
    }

    /// The names of the claims that are [withheld](Self::is_withheld).
    pub fn withheld(&self) -> impl Iterator<Item = &String> {
        let names = self.raw.get("_claim_names").and_then(Value::as_object).into_iter().flat_map(Map::keys);
        names.filter(|name| self.is_withheld(name))
    }

    /// All claims as strings, by name, for use in policy conditions. Claims that are JSON objects are omitted.
    pub fn string_claims(&self) -> impl Iterator<Item = (&str, Vec<String>)> {
        let claims = self.raw.iter().map(|(name, value)| (name.as_str(), to_strings(Some(value))));
        claims.filter(|(_, values)| !values.is_empty())
    }
}

/// Converts a scalar, or the scalars in a list, to strings.
fn to_strings(value: Option<&Value>) -> Vec<String> {
    match value {
        Some(Value::Array(items)) => items.iter().filter_map(scalar_to_string).collect(),
        value => value.and_then(scalar_to_string).into_iter().collect(),
    }
}

fn scalar_to_string(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(is_true) => Some(is_true.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

fn format_time(seconds: u64) -> String {
    /// The end of the year 9999, the last time that RFC 3339 can express.
    const LAST_SECOND: u64 = 253_402_300_799;

    let time = OffsetDateTime::UNIX_EPOCH + Duration::from_secs(seconds.min(LAST_SECOND));
    time.format(format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].000Z"))
        .expect("a date with a time has every component of this format")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_milliseconds_and_end_with_the_year_9999() {
        let formatted = [9, 1_800_000_000, u64::MAX].map(format_time);
        assert_eq!(formatted, ["1970-01-01T00:00:09.000Z", "2027-01-15T08:00:00.000Z", "9999-12-31T23:59:59.000Z"]);
    }
}
