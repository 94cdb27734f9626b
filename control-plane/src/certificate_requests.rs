//! Issues TLS certificates to machines that are not hosts, such as those on AWS.
//!
//! A machine proves its role with a token that only that role has: a node with its cell's admin token, and a router or
//! a worker with the token of all routers or workers. The token is never sent. It authenticates both the request and
//! the response, which is how a new machine learns the CA. A certificate is valid only for the address that requested
//! it. The directory records each key first, so that it can be [revoked](crate::directory::apply::enrolled_keys).

use crate::{
    certificate_authority,
    config::EnrolmentConfig,
    context::Context,
    directory::{command::enrolled_keys::EnrolledKeyCommand, record::enrolled_keys::EnrolledKey},
    http::{
        error::{ApiResult, HttpError},
        extract::JsonBody,
        machines,
    },
    limits::{REQUESTED_CERTIFICATE_VALIDITY_DAYS, hosts::ENROLMENT_BYTES_MAX},
};
use axum::{
    Extension, Json, Router,
    extract::{DefaultBodyLimit, State},
    routing::post,
};
use bulkhead_service::{access::Role, auth::Token, config::read_token, http::ClientAddress};
use rcgen::{KeyPair, SigningKey as _};
use ring::{
    hmac::{self, HMAC_SHA256},
    signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

pub const PATH: &str = "/v1/certificate-requests";

#[derive(Debug, Serialize, Deserialize)]
pub struct CertificateRequest {
    pub role: String,
    pub address: IpAddr,
    /// An uncompressed P-256 point, in hex.
    pub public_key: String,
    /// Proves that the machine has the private key. Otherwise it could have another machine's key revoked with its own.
    signature: String,
}

impl CertificateRequest {
    /// # Errors
    /// Fails if the key cannot sign.
    pub fn new(role: &Role, address: IpAddr, key: &KeyPair) -> Result<Self, rcgen::Error> {
        let public_key = hex::encode(key.public_key_raw());
        let request = Self { role: role.to_string(), address, public_key, signature: String::new() };
        Ok(Self { signature: hex::encode(key.sign(request.signed_text().as_bytes())?), ..request })
    }

    fn signed_text(&self) -> String {
        format!("bulkhead certificate request v1 {} {}", self.role, self.address)
    }

    /// Returns the public key if the request was signed with its private key.
    fn proven_key(&self) -> Option<Vec<u8>> {
        let key = hex::decode(&self.public_key).ok()?;
        let signature = hex::decode(&self.signature).ok()?;
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &key).verify(self.signed_text().as_bytes(), &signature).ok()?;
        Some(key)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// Repeats the request's signature, which is never the same twice, so that an earlier response cannot be replayed.
    request_signature: String,
    pub certificate: String,
    /// The certificates of all trusted CAs.
    pub ca: String,
}

impl IssuedCertificate {
    pub fn answers(&self, request: &CertificateRequest) -> bool {
        self.request_signature == request.signature
    }
}

/// A message in JSON, and its MAC.
#[derive(Debug, Serialize, Deserialize)]
pub struct Authenticated {
    message: String,
    mac: String,
}

impl Authenticated {
    pub fn new(message: &impl Serialize, token: &[u8]) -> Self {
        let message = serde_json::to_string(message).expect("plain data");
        Self { mac: hex::encode(hmac::sign(&mac_key(token), message.as_bytes())), message }
    }

    /// Returns the message if it was authenticated with this token.
    pub fn open<T: DeserializeOwned>(&self, token: &[u8]) -> Option<T> {
        hmac::verify(&mac_key(token), self.message.as_bytes(), &hex::decode(&self.mac).ok()?).ok()?;
        serde_json::from_str(&self.message).ok()
    }
}

fn mac_key(token: &[u8]) -> hmac::Key {
    hmac::Key::new(
        HMAC_SHA256,
        hmac::sign(&hmac::Key::new(HMAC_SHA256, token), b"bulkhead certificate request v1").as_ref(),
    )
}

struct Issuer {
    cx: Context,
    config: EnrolmentConfig,
    worker_token_file: PathBuf,
}

pub fn routes(cx: Context, config: EnrolmentConfig, worker_token_file: PathBuf) -> Router {
    let issuer = Arc::new(Issuer { cx, config, worker_token_file });
    Router::new().route(PATH, post(issue)).layer(DefaultBodyLimit::max(ENROLMENT_BYTES_MAX)).with_state(issuer)
}

async fn issue(
    State(issuer): State<Arc<Issuer>>,
    Extension(ClientAddress(client)): Extension<ClientAddress>,
    JsonBody(request): JsonBody<Authenticated>,
) -> ApiResult<Authenticated> {
    let message: CertificateRequest =
        serde_json::from_str(&request.message).map_err(|error| HttpError::bad_request(error.to_string()))?;
    let address = message.address;
    let role: Role = message.role.parse().map_err(HttpError::bad_request)?;
    machines::check_cell_exists(&issuer.cx.directory.linearizable_view().await?, &role, PATH)?;

    let mut tokens = issuer.token_of(&role).await?.values().into_iter();
    let token = tokens.find(|token| request.open::<CertificateRequest>(token).is_some());
    let token = token.ok_or_else(|| HttpError::forbidden(format!("the token is not that of the role {role}")))?;
    if address != client.ip().to_canonical() {
        return Err(HttpError::forbidden(format!("{} cannot request a certificate for {address}", client.ip())));
    }

    let key = message.proven_key().ok_or_else(|| HttpError::bad_request("the request is not signed with its key"))?;
    let (ca_key, ca) = issuer.read_authority().await?;
    issuer.record_key(&role, &message).await?;

    let subject = (&*address.to_string(), role.clone());
    let days = REQUESTED_CERTIFICATE_VALIDITY_DAYS;
    let certificate =
        certificate_authority::issue_for_public_key(&ca_key, subject, address, &key, days, &issuer.cx.env.clock)
            .map_err(HttpError::execution_failed)?;

    tracing::info!(%role, %address, "issued a certificate");
    Ok(Json(Authenticated::new(&IssuedCertificate { request_signature: message.signature, certificate, ca }, &token)))
}

impl Issuer {
    async fn record_key(&self, role: &Role, request: &CertificateRequest) -> Result<(), HttpError> {
        // The extra day allows for differences between clocks.
        let lifetime = Duration::from_hours(24) * (REQUESTED_CERTIFICATE_VALIDITY_DAYS + 1);
        let key = EnrolledKey {
            address: request.address,
            cell: if let Role::Node(cell) = role { Some(cell.clone()) } else { None },
            expires_at: self.cx.env.clock.wall_time().plus(lifetime),
        };

        let digest = certificate_authority::host_key_digest(&request.public_key);
        self.cx.directory.propose(EnrolledKeyCommand::EnrolKey { digest, key }).await?;
        Ok(())
    }

    async fn token_of(&self, role: &Role) -> Result<Token, HttpError> {
        let token = match role {
            Role::Node(cell) => self.cx.cell_admin.fetch_admin_token(cell).await.map_err(|error| error.to_string()),
            Role::Router => read_token(&self.config.router_token_file).map_err(|error| error.to_string()),
            Role::Worker => read_token(&self.worker_token_file).map_err(|error| error.to_string()),
            Role::ControlPlane | Role::Dns | Role::Host => {
                return Err(HttpError::forbidden(format!("the role {role} cannot be requested")));
            }
        };

        // The caller is not authenticated yet, so the reason goes only to the log.
        token.map_err(|error| {
            tracing::warn!(%role, error, "cannot check a certificate request");
            HttpError::unavailable(format!("the control plane cannot read the token of the role {role}; see its log"))
        })
    }

    /// Returns the key that signs, and the certificates of all trusted CAs.
    async fn read_authority(&self) -> Result<(String, String), HttpError> {
        let file = self.config.authority_file.clone();
        let error =
            |reason: String| HttpError::execution_failed(format!("{}: {reason}", self.config.authority_file.display()));
        let text = self.cx.env.tasks.run_blocking_work(move || std::fs::read(file)).await;
        let text = text.map_err(|reason| error(reason.to_string()))?.map_err(|reason| error(reason.to_string()))?;

        let blocks = pem::parse_many(text).map_err(|reason| error(reason.to_string()))?;
        let (certificates, keys): (Vec<_>, Vec<_>) = blocks.into_iter().partition(|block| block.tag() == "CERTIFICATE");
        let key = keys.first().ok_or_else(|| error("it contains no key".into()))?;
        Ok((pem::encode(key), pem::encode_many(&certificates)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_proves_only_its_own_key_and_address() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let request = || CertificateRequest::new(&Role::Router, [10, 0, 0, 1].into(), &key).expect("signed");
        assert_eq!(request().proven_key().as_deref(), Some(key.public_key_raw()));
        assert_ne!(request().signature, request().signature);

        let public_key =
            hex::encode(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key").public_key_raw());
        assert_eq!(CertificateRequest { public_key, ..request() }.proven_key(), None);
        assert_eq!(CertificateRequest { address: [10, 0, 0, 2].into(), ..request() }.proven_key(), None);
    }
}
