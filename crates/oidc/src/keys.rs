//! The keys of an issuer (a JSON Web Key Set), and the signatures that they verify.

use crate::{
    limits::ISSUER_KEYS_MAX,
    token::{Algorithm, Token},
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
    /// The only algorithm that the key may be used with, if it names one.
    algorithm: Option<String>,
    material: Material,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Material {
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
    /// Reads the document with an issuer's keys. Keys of other kinds are skipped.
    ///
    /// # Errors
    /// What is wrong with the document.
    pub fn parse(document: &[u8]) -> Result<Self, String> {
        let KeySet { keys } = serde_json::from_slice(document).map_err(|error| error.to_string())?;
        if keys.len() > ISSUER_KEYS_MAX {
            return Err(format!("it lists {} keys, but the maximum is {ISSUER_KEYS_MAX}", keys.len()));
        }
        let read = |key| serde_json::from_value(key).ok().and_then(Key::read);
        Ok(Self(keys.into_iter().filter_map(read).collect()))
    }

    /// The key that a token names. A token without a name is verified only if one key alone fits.
    fn find(&self, token: &Token) -> Option<&Key> {
        let mut fitting = self.0.iter().filter(|key| key.fits(token));
        let first = fitting.next()?;
        (token.key.is_some() || fitting.next().is_none()).then_some(first)
    }

    /// Whether there is a key for this token.
    pub fn has_key_of(&self, token: &Token) -> bool {
        self.find(token).is_some()
    }

    /// Whether a key of the issuer has signed the token.
    pub fn verify(&self, token: &Token) -> bool {
        self.find(token).is_some_and(|key| key.has_signed(token))
    }
}

impl Key {
    fn read(from: JsonKey) -> Option<Self> {
        let JsonKey { kty, kid, alg, purpose, crv, n, e, x, y } = from;
        let number = |text: Option<String>| BASE64.decode(text?).ok();
        // An uncompressed point: both coordinates have the length of the curve's field.
        let point = |bytes: usize| {
            let x = number(x)?;
            let y = number(y)?;
            (x.len() == bytes && y.len() == bytes).then(|| [vec![4], x, y].concat())
        };
        let material = match (kty.as_str(), crv.as_deref()) {
            ("RSA", _) => Material::Rsa { n: without_zeros(number(n)?), e: without_zeros(number(e)?) },
            ("EC", Some("P-256")) => Material::P256(point(32)?),
            ("EC", Some("P-384")) => Material::P384(point(48)?),
            _ => return None,
        };
        let is_for_signatures = purpose.is_none_or(|purpose| purpose == "sig");
        is_for_signatures.then_some(Self { id: kid, algorithm: alg, material })
    }

    fn fits(&self, token: &Token) -> bool {
        let is_named = token.key.is_none() || token.key == self.id;
        let is_allowed = self.algorithm.as_deref().is_none_or(|name| Algorithm::parse(name) == Some(token.algorithm));
        let has_kind = match self.material {
            Material::Rsa { .. } => matches!(token.algorithm, Algorithm::Rs256 | Algorithm::Rs384 | Algorithm::Rs512),
            Material::P256(_) => token.algorithm == Algorithm::Es256,
            Material::P384(_) => token.algorithm == Algorithm::Es384,
        };
        is_named && is_allowed && has_kind
    }

    fn has_signed(&self, token: &Token) -> bool {
        let text = token.signed.as_bytes();
        let signature = token.signature.as_slice();
        let verified = match &self.material {
            Material::Rsa { n, e } => RsaPublicKeyComponents { n, e }.verify(rsa(token.algorithm), text, signature),
            Material::P256(point) => UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(text, signature),
            Material::P384(point) => UnparsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, point).verify(text, signature),
        };
        verified.is_ok()
    }
}

/// The parameters of an algorithm. An RSA key [fits](Key::fits) the first three only.
fn rsa(algorithm: Algorithm) -> &'static RsaParameters {
    match algorithm {
        Algorithm::Rs256 | Algorithm::Es256 => &RSA_PKCS1_2048_8192_SHA256,
        Algorithm::Rs384 | Algorithm::Es384 => &RSA_PKCS1_2048_8192_SHA384,
        Algorithm::Rs512 => &RSA_PKCS1_2048_8192_SHA512,
    }
}

/// ring refuses numbers that begin with zeros, which some issuers send.
fn without_zeros(number: Vec<u8>) -> Vec<u8> {
    number.into_iter().skip_while(|byte| *byte == 0).collect()
}
