//! Issues TLS certificates to machines that are not hosts, such as those on AWS.
//!
//! A machine proves its role with a token that only that role has: a node with its cell's admin token, and a router or
//! a worker with the token of all routers or workers. The token is never sent. It authenticates both the request and
//! the response, which is how a new machine learns the CA. A certificate is valid only for the address that requested
//! it.

use crate::{
    certificate_authority,
    config::EnrolmentConfig,
    context::Context,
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
use ring::hmac::{self, HMAC_SHA256};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{net::IpAddr, path::PathBuf, sync::Arc};

pub const PATH: &str = "/v1/certificate-requests";

#[derive(Debug, Serialize, Deserialize)]
pub struct CertificateRequest {
    pub role: String,
    pub address: IpAddr,
    /// An uncompressed P-256 point, in hex.
    pub public_key: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// Repeats the request's key, so that an earlier response cannot be replayed.
    pub public_key: String,
    pub certificate: String,
    /// The certificates of all trusted CAs.
    pub ca: String,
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
    let CertificateRequest { role, address, public_key } =
        serde_json::from_str(&request.message).map_err(|error| HttpError::bad_request(error.to_string()))?;
    let role: Role = role.parse().map_err(HttpError::bad_request)?;
    machines::check_cell_exists(&issuer.cx.directory.linearizable_view().await?, &role, PATH)?;

    let mut tokens = issuer.token_of(&role).await?.values().into_iter();
    let token = tokens.find(|token| request.open::<CertificateRequest>(token).is_some());
    let token = token.ok_or_else(|| HttpError::forbidden(format!("the token is not that of the role {role}")))?;
    if address != client.ip().to_canonical() {
        return Err(HttpError::forbidden(format!("{} cannot request a certificate for {address}", client.ip())));
    }

    let (ca_key, ca) = issuer.read_authority().await?;
    let key = hex::decode(&public_key).map_err(|_| HttpError::bad_request("public_key is not hex"))?;
    let subject = (&*address.to_string(), role.clone());
    let days = REQUESTED_CERTIFICATE_VALIDITY_DAYS;
    let certificate =
        certificate_authority::issue_for_public_key(&ca_key, subject, address, &key, days, &issuer.cx.env.clock)
            .map_err(HttpError::execution_failed)?;

    tracing::info!(%role, %address, "issued a certificate");
    Ok(Json(Authenticated::new(&IssuedCertificate { public_key, certificate, ca }, &token)))
}

impl Issuer {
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
