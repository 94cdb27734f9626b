//! Parses an issuer's public keys (a JSON Web Key Set) and verifies token signatures with them.

use crate::{limits::ISSUER_KEYS_MAX, token::IdentityToken};
use jsonwebtoken::{
    Algorithm, DecodingKey, DecodingKeyKind,
    jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, PublicKeyUse},
};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RsaPublicKeyComponents, UnparsedPublicKey,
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
    algorithm: Option<KeyAlgorithm>,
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
        let parse_key = |key| serde_json::from_value(key).ok().and_then(Key::from_jwk);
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
        self.find(token).is_some_and(|key| key.verifies_signature(token))
    }
}

impl Key {
    fn from_jwk(jwk: Jwk) -> Option<Self> {
        let material = match (&jwk.algorithm, DecodingKey::from_jwk(&jwk).ok()?.kind()) {
            (AlgorithmParameters::RSA(_), DecodingKeyKind::RsaModulusExponent { n, e }) => {
                KeyMaterial::Rsa { n: strip_leading_zeros(n), e: strip_leading_zeros(e) }
            }
            (AlgorithmParameters::EllipticCurve(key), DecodingKeyKind::SecretOrDer(point)) => match key.curve {
                EllipticCurve::P256 => KeyMaterial::P256(point.clone()),
                EllipticCurve::P384 => KeyMaterial::P384(point.clone()),
                _ => return None,
            },
            _ => return None,
        };

        let is_for_signatures = jwk.common.public_key_use.is_none_or(|purpose| purpose == PublicKeyUse::Signature);
        is_for_signatures.then_some(Self { id: jwk.common.key_id, algorithm: jwk.common.key_algorithm, material })
    }

    fn matches(&self, token: &IdentityToken) -> bool {
        let id_matches = token.key_id.is_none() || token.key_id == self.id;
        let algorithm_matches = self.algorithm.is_none_or(|algorithm| algorithm == token.algorithm.into());
        let type_matches = match self.material {
            KeyMaterial::Rsa { .. } => {
                matches!(token.algorithm, Algorithm::RS256 | Algorithm::RS384 | Algorithm::RS512)
            }
            KeyMaterial::P256(_) => token.algorithm == Algorithm::ES256,
            KeyMaterial::P384(_) => token.algorithm == Algorithm::ES384,
        };

        id_matches && algorithm_matches && type_matches
    }

    fn verifies_signature(&self, token: &IdentityToken) -> bool {
        let signing_input = token.signing_input.as_bytes();
        let signature = token.signature.as_slice();
        let result = match &self.material {
            KeyMaterial::Rsa { n, e } => {
                let parameters = match token.algorithm {
                    Algorithm::RS256 => &RSA_PKCS1_2048_8192_SHA256,
                    Algorithm::RS384 => &RSA_PKCS1_2048_8192_SHA384,
                    Algorithm::RS512 => &RSA_PKCS1_2048_8192_SHA512,
                    _ => return false,
                };
                RsaPublicKeyComponents { n, e }.verify(parameters, signing_input, signature)
            }
            KeyMaterial::P256(point) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(signing_input, signature)
            }
            KeyMaterial::P384(point) => {
                UnparsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, point).verify(signing_input, signature)
            }
        };

        result.is_ok()
    }
}

/// Removes leading zeros from a big-endian number. Some issuers send them, but `ring` rejects them.
fn strip_leading_zeros(number: &[u8]) -> Vec<u8> {
    number.iter().copied().skip_while(|byte| *byte == 0).collect()
}
