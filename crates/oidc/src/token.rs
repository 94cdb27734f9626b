//! Tokens of identity providers (JSON Web Tokens): read, and checked for all but the signature.

use crate::{
    TokenError,
    limits::{IDENTITY_TOKEN_BYTES_MAX, TOKEN_SKEW_SECONDS_MAX},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use bulkhead_model::Timestamp;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};

/// How a token can be signed. `none` proves nothing, and neither do algorithms with a secret, which the keys of an issuer do not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Algorithm {
    Rs256,
    Rs384,
    Rs512,
    Es256,
    Es384,
}

impl Algorithm {
    const ALL: [(&'static str, Self); 5] = [
        ("RS256", Self::Rs256),
        ("RS384", Self::Rs384),
        ("RS512", Self::Rs512),
        ("ES256", Self::Es256),
        ("ES384", Self::Es384),
    ];

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(known, _)| *known == name).map(|(_, algorithm)| algorithm)
    }
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that a reader must understand.
    crit: Option<Value>,
}

/// A token whose signature is not verified yet.
#[derive(Debug, Clone, PartialEq)]
pub struct Token {
    pub algorithm: Algorithm,
    /// The id of the key that signed it.
    pub key: Option<String>,
    /// The text that is signed.
    pub signed: String,
    pub signature: Vec<u8>,
    pub claims: Claims,
}

impl Token {
    /// # Errors
    /// What is wrong with the text, or with the claims that every token needs.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let wrong = |why: &str| TokenError::Invalid(format!("The ID token provided is not a valid JWT: {why}."));
        if text.len() > IDENTITY_TOKEN_BYTES_MAX {
            return Err(wrong(&format!(
                "it is {} characters long, but the maximum is {IDENTITY_TOKEN_BYTES_MAX}",
                text.len()
            )));
        }
        let mut parts = text.split('.');
        let (Some(header), Some(claims), Some(signature), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(wrong("it must have three parts separated by dots"));
        };
        let signature = BASE64.decode(signature).map_err(|_| wrong("its signature is not base64url"))?;
        let Header { alg, kid, crit } = part(header).ok_or_else(|| wrong("its header cannot be read"))?;
        let Some(algorithm) = Algorithm::parse(&alg) else {
            let known = Algorithm::ALL.map(|(name, _)| name).join(", ");
            return Err(wrong(&format!("it is signed with {alg:?}, but the supported algorithms are {known}")));
        };
        if crit.is_some() {
            return Err(wrong("the crit header is not supported"));
        }
        let all = part(claims).ok_or_else(|| wrong("its claims cannot be read"))?;
        let signed = text[..header.len() + 1 + claims.len()].to_owned();
        Ok(Self { algorithm, key: kid, signed, signature, claims: Claims::read(all)? })
    }
}

fn part<T: DeserializeOwned>(text: &str) -> Option<T> {
    serde_json::from_slice(&BASE64.decode(text).ok()?).ok()
}

/// What a token says.
#[derive(Debug, Clone, PartialEq)]
pub struct Claims {
    pub issuer: String,
    pub subject: String,
    /// For whom the token was issued: `azp` if it is there, else one of `aud`.
    audiences: Vec<String>,
    issued: u64,
    expires: u64,
    not_before: Option<u64>,
    all: Map<String, Value>,
}

impl Claims {
    fn read(all: Map<String, Value>) -> Result<Self, TokenError> {
        let missing = |claim: &str| {
            TokenError::Invalid(format!("The claim {claim} is missing or invalid in the ID token provided."))
        };
        let text = |claim: &str| all.get(claim).and_then(Value::as_str).filter(|text| !text.is_empty());
        // Times are numbers of seconds, and may have a fraction.
        let time =
            |claim: &str| all.get(claim).and_then(Value::as_f64).filter(|time| *time >= 0.0).map(|time| time as u64);
        let audiences = match text("azp") {
            Some(party) => vec![party.to_owned()],
            None => texts(all.get("aud")),
        };
        if audiences.is_empty() {
            return Err(missing("aud"));
        }
        if all.contains_key("nbf") && time("nbf").is_none() {
            return Err(missing("nbf"));
        }
        Ok(Self {
            issuer: text("iss").ok_or_else(|| missing("iss"))?.to_owned(),
            subject: text("sub").ok_or_else(|| missing("sub"))?.to_owned(),
            issued: time("iat").ok_or_else(|| missing("iat"))?,
            expires: time("exp").ok_or_else(|| missing("exp"))?,
            not_before: time("nbf"),
            audiences,
            all,
        })
    }

    /// Checks that the token is valid at this time.
    ///
    /// # Errors
    /// [`TokenError::Expired`], and `Invalid` for a token from the future.
    pub fn check_time(&self, now: Timestamp) -> Result<(), TokenError> {
        let now = now.seconds();
        if self.expires <= now {
            return Err(TokenError::Expired(shown(self.expires)));
        }
        let begins = self.issued.max(self.not_before.unwrap_or_default());
        if begins > now + TOKEN_SKEW_SECONDS_MAX {
            let message = format!(
                "The ID token provided is not valid until {}. The current time is {}.",
                shown(begins),
                shown(now)
            );
            return Err(TokenError::Invalid(message));
        }
        Ok(())
    }

    /// The audience of the token that is one of `clients`.
    ///
    /// # Errors
    /// When none is.
    pub fn audience_among(&self, clients: &[String]) -> Result<&str, TokenError> {
        let found = self.audiences.iter().find(|audience| clients.contains(audience));
        let wrong = || {
            let found = self.audiences.join(", ");
            TokenError::Invalid(format!(
                "Incorrect token audience: {found} is not a client ID of the identity provider."
            ))
        };
        found.map(String::as_str).ok_or_else(wrong)
    }

    /// All claims, as the issuer sent them.
    pub fn all(&self) -> &Map<String, Value> {
        &self.all
    }

    /// The values of a claim that is a single value or a list. Empty if the claim is missing.
    pub fn values(&self, claim: &str) -> Vec<String> {
        texts(self.all.get(claim))
    }

    /// All claims as texts, by name, for the conditions of policies. Those that are objects are left out.
    pub fn texts(&self) -> impl Iterator<Item = (&str, Vec<String>)> {
        let all = self.all.iter().map(|(name, value)| (name.as_str(), texts(Some(value))));
        all.filter(|(_, texts)| !texts.is_empty())
    }
}

/// A value, or those of a list, as texts.
fn texts(value: Option<&Value>) -> Vec<String> {
    match value {
        Some(Value::Array(all)) => all.iter().filter_map(plain).collect(),
        value => value.and_then(plain).into_iter().collect(),
    }
}

fn plain(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(is_true) => Some(is_true.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

fn shown(seconds: u64) -> String {
    /// The end of the year 9999, the last time that RFC 3339 can express.
    const LAST_SECOND: u64 = 253_402_300_799;
    humantime::format_rfc3339_millis(Timestamp(seconds.min(LAST_SECOND) * 1_000).into()).to_string()
}
