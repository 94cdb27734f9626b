//! The certificate for S3 clients from a CA that speaks ACME, such as Let's Encrypt.
//!
//! The CA asks for `/.well-known/acme-challenge/TOKEN` on port 80 of any router behind the name. The answer depends only on the token and the account's key,
//! which all routers share, so each can answer for the others. The certificate and its key are one file, which [`bulkhead_service::tls::public`] follows.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use crate::limits::{ACME_ANSWER_BYTES_MAX, ACME_LOOK, ACME_RETRY, ACME_RETRY_MAX, ACME_TIMEOUT};
use anyhow::{Context as _, bail, ensure};
use axum::{extract::Path as UrlPath, routing::get};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bulkhead_model::{Timestamp, text::bytes_without_bom};
use bulkhead_service::{
    Env,
    client::{self, Connector, Pool},
    directory, durable,
    tls::{self, TlsFiles, x509},
};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, HttpClient, Identifier, Key, NewOrder,
    OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, pem::PemObject as _};
use schemars::JsonSchema;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

/// Obtain a certificate with ACME and renew it halfway through its lifetime. By enabling this, you accept the CA's terms of service.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcmeConfig {
    /// Host names to include in the certificate. The CA must be able to reach a router on port 80 at each name. Wildcards are not supported.
    pub names: Vec<String>,
    /// URL of the CA's ACME directory.
    pub directory: String,
    /// File containing the ACME account key (P-256, PKCS #8). Must be the same on all routers. Create it with `openssl genpkey -algorithm EC
    /// -pkeyopt ec_paramgen_curve:P-256`.
    pub account_key_file: PathBuf,
    /// Listen address used only for HTTP-01 challenges.
    pub listen: SocketAddr,
    /// CA certificate used to verify the ACME server, if the system does not already trust it.
    pub ca_file: Option<PathBuf>,
}

impl AcmeConfig {
    /// # Errors
    /// Names the wrong key.
    pub fn validate(&self) -> Result<(), String> {
        if self.names.is_empty() {
            return Err("s3_tls.acme.names is empty; specify at least one host name, such as s3.example.org".into());
        }
        if let Some(name) = self.names.iter().find(|name| name.contains('*')) {
            return Err(format!(
                "s3_tls.acme.names contains {name}, but a wildcard requires a DNS challenge, which routers do \
                 not support; obtain the certificate with another ACME client and add it to \
                 s3_tls.certificates"
            ));
        }
        if !self.directory.starts_with("https://") {
            return Err(format!("s3_tls.acme.directory is {:?}, but must begin with https://", self.directory));
        }
        Ok(())
    }
}

/// Keeps one certificate valid.
pub struct Acme {
    config: AcmeConfig,
    key: PrivatePkcs8KeyDer<'static>,
    file: PathBuf,
}

impl Acme {
    /// Reads the account's key. Before the first certificate arrives, a self-signed one stands in for it.
    ///
    /// # Errors
    /// When the key cannot be used, or the file cannot be written.
    pub fn open(config: &AcmeConfig, data: &Path, now: Timestamp) -> anyhow::Result<Self> {
        let key_file = config.account_key_file.display();
        let pem = fs::read(&config.account_key_file).with_context(|| format!("{key_file} cannot be read"))?;
        let key = PrivatePkcs8KeyDer::from_pem_slice(bytes_without_bom(&pem))
            .with_context(|| format!("{key_file} does not contain a PKCS #8 key"))?;
        Key::from_pkcs8_der(key.clone_key()).with_context(|| format!("{key_file} does not contain a P-256 key"))?;
        let acme = Self { config: config.clone(), key, file: data.join("acme.pem") };
        if !acme.file.try_exists()? {
            directory::make(data)?;
            let (key, mut params) = (KeyPair::generate()?, CertificateParams::new(config.names.clone())?);
            // Soon enough for `bulkhead health` to name it.
            params.not_after = std::time::SystemTime::from(now.plus(ACME_RETRY_MAX * 24)).into();
            acme.save(Timestamp(0), &params.self_signed(&key)?.pem(), &key)?;
        }
        Ok(acme)
    }

    pub fn files(&self) -> TlsFiles {
        TlsFiles { certificate: self.file.clone(), key: self.file.clone() }
    }

    /// The answers to the CA's challenges.
    ///
    /// # Errors
    /// When the account's key cannot be used.
    pub fn challenges(&self) -> anyhow::Result<axum::Router> {
        // The thumbprint of RFC 7638. The library tells it only after a call to the CA, which may be down while another router needs the answer.
        let key = KeyPair::try_from(&self.key)?;
        let (x, y) = key.public_key_raw().get(1..).and_then(|point| point.split_at_checked(32)).context("no P-256")?;
        let (x, y) = (URL_SAFE_NO_PAD.encode(x), URL_SAFE_NO_PAD.encode(y));
        let jwk = format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#);
        let thumbprint = URL_SAFE_NO_PAD.encode(Sha256::digest(jwk));
        let answer = async move |UrlPath(token): UrlPath<String>| {
            let is_token = token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
            if is_token { Ok(format!("{token}.{thumbprint}")) } else { Err(StatusCode::NOT_FOUND) }
        };
        Ok(axum::Router::new().route("/.well-known/acme-challenge/{token}", get(answer)))
    }

    /// Renews the certificate whenever it is due, until the process stops.
    pub async fn run(self, env: Env) {
        let renew = async {
            let mut retry = ACME_RETRY;
            loop {
                let (due, now) = (self.due(), env.clock.machine());
                if now < due {
                    tokio::time::sleep(Duration::from_millis(due.0 - now.0).min(ACME_LOOK)).await;
                    continue;
                }
                let ordered = tokio::time::timeout(ACME_TIMEOUT, self.order(&env)).await;
                match ordered.context("timed out waiting for the CA").and_then(|ordered| ordered) {
                    Ok(()) => {
                        tracing::info!(names = ?self.config.names, "the CA has issued a certificate");
                        retry = ACME_RETRY;
                    }
                    Err(error) => {
                        tracing::error!(error = format!("{error:#}"), ?retry, "the CA did not issue a certificate");
                        retry = (retry * 2).min(ACME_RETRY_MAX);
                    }
                }
                tokio::time::sleep(retry).await;
            }
        };
        env.tasks.stopping().run_until_cancelled(renew).await;
    }

    /// The first line of the file, without the time of the renewal. Another configuration makes the certificate due.
    fn heading(&self) -> String {
        format!("For {} from {}, renewed at ", self.config.names.join(" "), self.config.directory)
    }

    fn due(&self) -> Timestamp {
        // A file that cannot be read is replaced, or the error is reported then.
        let text = fs::read_to_string(&self.file).unwrap_or_default();
        let due = text.lines().next().and_then(|line| line.strip_prefix(&self.heading())?.parse().ok());
        Timestamp(due.unwrap_or(0))
    }

    fn save(&self, due: Timestamp, chain: &str, key: &KeyPair) -> anyhow::Result<()> {
        let text = format!("{}{}\n{chain}\n{}", self.heading(), due.0, key.serialize_pem());
        Ok(durable::replace(&self.file, durable::PRIVATE, text.as_bytes())?)
    }

    async fn order(&self, env: &Env) -> anyhow::Result<()> {
        let ca_file = self.config.ca_file.clone();
        let roots = move || ca_file.map_or_else(tls::with_system_roots, |file| tls::with_roots_in(&file));
        let connector = Connector::network(Some(env.tasks.blocking(roots).await??), None);
        let builder = Account::builder_with_http(Box::new(Calls(Pool::new(connector, None))));
        let key = (Key::from_pkcs8_der(self.key.clone_key())?, self.key.clone_key().into());
        let (account, _) = builder.create_from_key(key, self.config.directory.clone()).await.context("its account")?;
        let names: Vec<_> = self.config.names.iter().cloned().map(Identifier::Dns).collect();
        let mut order = account.new_order(&NewOrder::new(&names)).await?;
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status == AuthorizationStatus::Pending {
                authorization
                    .challenge(ChallengeType::Http01)
                    .context("the CA does not offer an http-01 challenge")?
                    .set_ready()
                    .await?;
            }
        }
        let polls = RetryPolicy::new().timeout(ACME_TIMEOUT);
        if order.poll_ready(&polls).await? != OrderStatus::Ready {
            bail!(
                "a challenge failed: port 80 of {} must be routed to s3_tls.acme.listen",
                self.config.names.join(", ")
            );
        }
        let (key, mut params) = (KeyPair::generate()?, CertificateParams::new(self.config.names.clone())?);
        params.distinguished_name = DistinguishedName::new();
        order.finalize_csr(params.serialize_request(&key)?.der()).await?;
        let chain = order.poll_certificate(&polls).await?;
        let expires_at = x509::Certificate::parse(&CertificateDer::from_pem_slice(chain.as_bytes())?)?.expires_at;
        let now = env.clock.machine();
        ensure!(now < expires_at, "the new certificate has already expired; check this machine's clock");
        self.save(Timestamp(now.0.midpoint(expires_at.0)), &chain, &key)
    }
}

/// Carries the library's calls over this program's connections.
struct Calls(Pool<client::Body>);

impl HttpClient for Calls {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let pool = self.0.clone();
        let call = async move {
            let (mut head, body) = request.into_parts();
            head.headers.insert(header::USER_AGENT, HeaderValue::from_static("bulkhead"));
            let body = client::full(body.collect().await?.to_bytes());
            let (parts, body) = pool.request(Request::from_parts(head, body)).await?.into_parts();
            let body = client::whole(body.map_err(Into::into).boxed_unsync(), ACME_ANSWER_BYTES_MAX).await?;
            anyhow::Ok(BytesResponse { parts, body: Box::new(body) })
        };
        call.map(|called| called.map_err(|error| instant_acme::Error::Other(format!("{error:#}").into()))).boxed()
    }
}
