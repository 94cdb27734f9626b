//! Parses an issuer's public keys (a JSON Web Key Set) and verifies token signatures with them.

use crate::{
    limits::ISSUER_KEYS_MAX,
    token::{Algorithm, IdentityToken},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde::Deserialize;
use serde_json::Value;

/// The public keys of an issuer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IssuerKeys(Vec<Key>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Key {
    id: Option<String>,
    /// The only algorithm that the key may be used with, if it specifies one.
    algorithm: Option<String>,
    material: KeyMaterial,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum KeyMaterial {
    Rsa { n: Vec<u8>, e: Vec<u8> },
    P256(Vec<u8>),
    P384(Vec<u8>),
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

/// The fields of a key that matter here.
#[derive(Deserialize)]
struct JsonKey {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

impl IssuerKeys {
    /// Parses an issuer's key set. Keys of unsupported types are skipped.
    ///
    /// # Errors
    /// A description of the problem if the document is invalid.
    pub fn parse(document: &[u8]) -> Result<Self, String> {
        let KeySet { keys } = serde_json::from_slice(document).map_err(|error| error.to_string())?;
        if keys.len() > ISSUER_KEYS_MAX {
            return Err(format!("it lists {} keys, but the maximum is {ISSUER_KEYS_MAX}", keys.len()));
        }
        let parse_key = |key| serde_json::from_value(key).ok().and_then(Key::from_json);
        Ok(Self(keys.into_iter().filter_map(parse_key).collect()))
    }

    /// Finds the key that a token refers to. A token without a key id is accepted only if exactly one key matches.
    fn find(&self, token: &IdentityToken) -> Option<&Key> {
        let mut candidates = self.0.iter().filter(|key| key.matches(token));
        let first = candidates.next()?;
        (token.key_id.is_some() || candidates.next().is_none()).then_some(first)
    }

    /// Whether there is a key for this token.
    pub fn has_key_for(&self, token: &IdentityToken) -> bool {
        self.find(token).is_some()
    }

    /// Whether the token was signed by one of the issuer's keys.
    pub fn is_signature_valid(&self, token: &IdentityToken) -> bool {
        self.find(token).is_some_and(|key| key.has_signed(token))
    }
}

impl Key {
    fn from_json(json: JsonKey) -> Option<Self> {
        let JsonKey { kty, kid, alg, purpose, crv, n, e, x, y } = json;
        let decode = |text: Option<String>| BASE64.decode(text?).ok();
        // Builds an uncompressed elliptic curve point. Both coordinates must have the length of the curve's field.
        let point = |coordinate_len: usize| {
            let x = decode(x)?;
            let y = decode(y)?;
            (x.len() == coordinate_len && y.len() == coordinate_len).then(|| [vec![4], x, y].concat())
        };

        let material = match (kty.as_str(), crv.as_deref()) {
            ("RSA", _) => KeyMaterial::Rsa { n: strip_leading_zeros(decode(n)?), e: strip_leading_zeros(decode(e)?) },
            ("EC", Some("P-256")) => KeyMaterial::P256(point(32)?),
            ("EC", Some("P-384")) => KeyMaterial::P384(point(48)?),
            _ => return None,
        };

        let is_for_signatures = purpose.is_none_or(|purpose| purpose == "sig");
        is_for_signatures.then_some(Self { id: kid, algorithm: alg, material })
    }

    fn matches(&self, token: &IdentityToken) -> bool {
        let id_matches = token.key_id.is_none() || token.key_id == self.id;
        let algorithm_matches =
            self.algorithm.as_deref().is_none_or(|name| Algorithm::parse(name) == Some(token.algorithm));
        let type_matches = match self.material {
            KeyMaterial::Rsa { .. } => {
                matches!(token.algorithm, Algorithm::Rs256 | Algorithm::Rs384 | Algorithm::Rs512)
            }
            KeyMaterial::P256(_) => token.algorithm == Algorithm::Es256,
            KeyMaterial::P384(_) => token.algorithm == Algorithm::Es384,
        };

        id_matches && algorithm_matches && type_matches
    }

    fn has_signed(&self, token: &IdentityToken) -> bool {
        let text = token.signing_input.as_bytes();
        let signature = token.signature.as_slice();
        let result = match &self.material {
            KeyMaterial::Rsa { n, e } => {
                RsaPublicKeyComponents { n, e }.verify(rsa_parameters(token.algorithm), text, signature)
            }
            KeyMaterial::P256(point) => UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(text, signature),
            KeyMaterial::P384(point) => UnparsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, point).verify(text, signature),
        };

        result.is_ok()
    }
}

/// The RSA parameters for an algorithm. Only the `Rs*` algorithms occur, because only they [match](Key::matches) an RSA
/// key.
fn rsa_parameters(algorithm: Algorithm) -> &'static RsaParameters {
    match algorithm {
        Algorithm::Rs256 | Algorithm::Es256 => &RSA_PKCS1_2048_8192_SHA256,
        Algorithm::Rs384 | Algorithm::Es384 => &RSA_PKCS1_2048_8192_SHA384,
        Algorithm::Rs512 => &RSA_PKCS1_2048_8192_SHA512,
    }
}

/// Removes leading zeros from a big-endian number. Some issuers send them, but `ring` rejects them.
fn strip_leading_zeros(number: Vec<u8>) -> Vec<u8> {
    number.into_iter().skip_while(|byte| *byte == 0).collect()
}
