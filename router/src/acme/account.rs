//! The keys of the ACME account, which are used to respond to challenges and for external account binding.

use super::config::{AcmeConfig, ExternalAccount};
use anyhow::Context as _;
use axum::{extract::Path, routing::get};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bulkhead_model::text::bytes_without_bom;
use http::StatusCode;
use ring::{
    hmac,
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use rustls::pki_types::{PrivatePkcs8KeyDer, pem::PemObject as _};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeMap, fs};

pub struct AcmeAccountKeys {
    pub pkcs8: PrivatePkcs8KeyDer<'static>,
    key_pair: EcdsaKeyPair,
    /// The public key in the canonical form of RFC 7638.
    jwk: String,
    external_account: Option<(String, hmac::Key)>,
}

/// A JSON Web Signature in flattened form.
#[derive(Serialize, Deserialize)]
struct Jws {
    protected: String,
    payload: String,
    signature: String,
}

impl AcmeAccountKeys {
    pub fn read(config: &AcmeConfig) -> anyhow::Result<Self> {
        let file = config.account_key_file.display();
        let pem = fs::read(&config.account_key_file).with_context(|| format!("{file} cannot be read"))?;
        let pkcs8 = PrivatePkcs8KeyDer::from_pem_slice(bytes_without_bom(&pem))
            .with_context(|| format!("{file} does not contain a PKCS #8 key"))?;
        let key_pair =
            EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8.secret_pkcs8_der(), &SystemRandom::new());
        let key_pair = key_pair.ok().with_context(|| format!("{file} does not contain a P-256 key"))?;
        let (x, y) = key_pair.public_key().as_ref()[1..].split_at(32);
        let x = URL_SAFE_NO_PAD.encode(x);
        let y = URL_SAFE_NO_PAD.encode(y);
        let jwk = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);

        Ok(Self {
            pkcs8,
            key_pair,
            jwk,
            external_account: config.external_account.as_ref().map(read_external_account_key).transpose()?,
        })
    }

    /// Returns the HTTP routes that respond to HTTP-01 challenges. A response depends only on the challenge's token and
    /// the ACME account key, so any Bulkhead router can respond on behalf of the one that ordered the certificate.
    pub fn challenge_routes(&self) -> axum::Router {
        let thumbprint = URL_SAFE_NO_PAD.encode(Sha256::digest(&self.jwk));
        let handler = async move |Path(token): Path<String>| {
            let is_valid_token = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
            if is_valid_token { Ok(format!("{token}.{thumbprint}")) } else { Err(StatusCode::NOT_FOUND) }
        };
        axum::Router::new().route("/.well-known/acme-challenge/{token}", get(handler))
    }

    /// Adds the external account binding (RFC 8555, section 7.3.4), if there is one, to a `newAccount` request and
    /// signs the request again. This is done here because the `instant-acme` crate can bind only keys that it generates
    /// itself.
    pub fn add_external_binding(&self, url: &str, request: &[u8]) -> anyhow::Result<Vec<u8>> {
        let Some((id, key)) = &self.external_account else { return Ok(request.to_vec()) };
        let header = serde_json::to_vec(&BTreeMap::from([("alg", "HS256"), ("kid", id.as_str()), ("url", url)]))?;
        let protected = URL_SAFE_NO_PAD.encode(header);
        let payload = URL_SAFE_NO_PAD.encode(&self.jwk);
        let signature = URL_SAFE_NO_PAD.encode(hmac::sign(key, format!("{protected}.{payload}").as_bytes()));
        let binding = serde_json::to_value(Jws { protected, payload, signature })?;

        let Jws { protected, payload, .. } = serde_json::from_slice(request)?;
        let mut fields: Map<String, Value> = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload)?)?;
        fields.insert("externalAccountBinding".into(), binding);
        let payload = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&fields)?);
        let signature = self.key_pair.sign(&SystemRandom::new(), format!("{protected}.{payload}").as_bytes());
        let signature = URL_SAFE_NO_PAD.encode(signature.ok().context("the request cannot be signed")?);
        Ok(serde_json::to_vec(&Jws { protected, payload, signature })?)
    }
}

fn read_external_account_key(account: &ExternalAccount) -> anyhow::Result<(String, hmac::Key)> {
    let file = account.hmac_key_file.display();
    let text = fs::read_to_string(&account.hmac_key_file).with_context(|| format!("{file} cannot be read"))?;
    // Discard the decoder's error, because it would put part of the secret key into the message.
    let key = URL_SAFE_NO_PAD.decode(bytes_without_bom(text.trim().trim_end_matches('=').as_bytes())).ok();
    let key = key
        .filter(|key| !key.is_empty())
        .with_context(|| format!("{file} does not contain an HMAC key in base64url"))?;
    Ok((account.key_id.clone(), hmac::Key::new(hmac::HMAC_SHA256, &key)))
}
