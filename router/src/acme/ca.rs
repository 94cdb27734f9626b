//! Sends ACME requests to the certificate authority (CA): account registration, orders (RFC 8555) and renewal
//! information (ARI, RFC 9773).

use super::{
    AcmeConfig,
    account::AcmeAccountKeys,
    responses::{AcmeDirectory, parse_retry_after, suggested_renewal_time},
    shared_store::SharedStore,
    state::IssuedCertificate,
};
use crate::limits::{
    ACME_DNS_PROPAGATION_DELAY, ACME_RENEWAL_INFO_INTERVAL_MAX, ACME_RENEWAL_INFO_INTERVAL_MIN,
    ACME_RESPONSE_BYTES_MAX, ACME_TIMEOUT,
};
use anyhow::{Context as _, bail, ensure};
use bulkhead_model::Timestamp;
use bulkhead_service::{Env, client::ExternalClient};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, CertificateIdentifier, ChallengeType, Error, HttpClient,
    Identifier, Key, NewOrder, Order, OrderStatus, RetryPolicy,
};
use parking_lot::Mutex;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::Der;
use std::sync::Arc;

/// A client for one short sequence of requests to the CA, such as those of one certificate order. Clones share their
/// connections.
#[derive(Clone)]
pub struct CaClient {
    config: Arc<AcmeConfig>,
    env: Env,
    client: ExternalClient,
    retry_at: Arc<Mutex<Option<Timestamp>>>,
}

impl CaClient {
    pub async fn new(config: &Arc<AcmeConfig>, env: &Env) -> anyhow::Result<Self> {
        let url = config.directory.clone();
        let ca_file = config.ca_file.clone();
        let client = env.tasks.run_blocking_work(move || ExternalClient::for_url(&url, ca_file.as_deref())).await??;
        Ok(Self { config: Arc::clone(config), env: env.clone(), client, retry_at: Arc::default() })
    }

    /// Returns the time in `Retry-After`, if the CA has rejected a request because of a rate limit or overload.
    pub fn retry_at(&self) -> Option<Timestamp> {
        *self.retry_at.lock()
    }

    /// Finds or creates the ACME account.
    pub async fn find_or_create_account(&self, keys: &Arc<AcmeAccountKeys>) -> anyhow::Result<Account> {
        let adapter = HttpAdapter {
            ca: self.clone(),
            keys: Arc::clone(keys),
            new_account_url: self.fetch_acme_directory().await?.new_account,
        };

        let key = (Key::from_pkcs8_der(keys.pkcs8.clone_key())?, keys.pkcs8.clone_key().into());
        match Account::builder_with_http(Box::new(adapter)).create_from_key(key, self.config.directory.clone()).await {
            Err(Error::Api(problem))
                if problem.r#type.as_ref().is_some_and(|urn| urn.ends_with(":externalAccountRequired")) =>
            {
                bail!("the CA requires external account binding; add its credentials in [s3_tls.acme.external_account]")
            }
            result => Ok(result.context("cannot register the account with the CA")?.0),
        }
    }

    /// Generates a private key, and orders a certificate for it.
    pub async fn order(
        &self,
        account: &Account,
        replaced_certificate: Option<&IssuedCertificate>,
        shared_store: &SharedStore,
    ) -> anyhow::Result<IssuedCertificate> {
        let mut order = self.new_order(account, replaced_certificate).await?;
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }

            if let Some(zone) = self.config.wildcard_zone() {
                let challenge = authorization.challenge(ChallengeType::Dns01);
                let mut challenge = challenge.context("the CA does not offer a dns-01 challenge")?;
                shared_store.publish_dns_challenge(zone, challenge.key_authorization().dns_value()).await?;
                self.env.clock.sleep_coarse(ACME_DNS_PROPAGATION_DELAY).await;
                challenge.set_ready().await?;
            } else {
                let challenge = authorization.challenge(ChallengeType::Http01);
                challenge.context("the CA does not offer an http-01 challenge")?.set_ready().await?;
            }
        }

        let poll_policy = RetryPolicy::new().timeout(ACME_TIMEOUT);
        let names = &self.config.names;
        let failure_message = || match self.config.wildcard_zone() {
            Some(zone) => format!("validation failed; the CA must be able to resolve {zone} through bulkhead-dns"),
            None => format!("validation failed; port 80 of {} must be routed to s3_tls.acme.listen", names.join(", ")),
        };
        let status = order.poll_ready(&poll_policy).await.with_context(failure_message)?;
        ensure!(status == OrderStatus::Ready, failure_message());

        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::new(names.clone())?;
        params.distinguished_name = DistinguishedName::new();
        order.finalize_csr(params.serialize_request(&key)?.der()).await?;

        let chain = order.poll_certificate(&poll_policy).await?;
        let certificate = IssuedCertificate::parse(format!("{chain}\n{}", key.serialize_pem()))?;
        let now = self.env.clock.machine_time();
        ensure!(now < certificate.expires_at, "the new certificate has already expired; check this machine's clock");
        Ok(IssuedCertificate {
            obtained_at: now,
            renew_at: Timestamp(now.0.midpoint(certificate.expires_at.0)),
            ..certificate
        })
    }

    async fn new_order(
        &self,
        account: &Account,
        replaced_certificate: Option<&IssuedCertificate>,
    ) -> anyhow::Result<Order> {
        let names: Vec<_> = self.config.names.iter().cloned().map(Identifier::Dns).collect();
        if let Some(id) = replaced_certificate.and_then(ari_identifier) {
            match account.new_order(&NewOrder::new(&names).replaces(id)).await {
                Err(Error::Unsupported(_)) => {}
                // The CA may reject the replacement because an interrupted order has already replaced the certificate,
                // or because another ACME account owns it. Fall back to an ordinary order, unless the CA sent
                // `Retry-After`.
                Err(error) if self.retry_at().is_none() => {
                    tracing::warn!(%error, "the CA did not accept the order as a replacement; placing an ordinary \
                        order");
                }
                result => return Ok(result?),
            }
        }

        Ok(account.new_order(&NewOrder::new(&names)).await?)
    }

    /// Returns the renewal time that the CA suggests, if the CA supports ARI, and the time at which to ask the CA
    /// again.
    pub async fn renewal_suggestion(
        &self,
        certificate: &IssuedCertificate,
    ) -> anyhow::Result<(Option<Timestamp>, Timestamp)> {
        let now = self.env.clock.machine_time();
        let soonest = now.plus(ACME_RENEWAL_INFO_INTERVAL_MIN);
        let latest = now.plus(ACME_RENEWAL_INFO_INTERVAL_MAX);
        let Some((url, id)) = self.fetch_acme_directory().await?.renewal_info.zip(ari_identifier(certificate)) else {
            return Ok((None, latest));
        };
        let response = self.get(&format!("{}/{id}", url.trim_end_matches('/'))).await?;
        let next_query_at =
            parse_retry_after(response.headers(), now).map_or(latest, |retry_time| retry_time.clamp(soonest, latest));
        Ok((Some(suggested_renewal_time(response.body(), &id.serial)?), next_query_at))
    }

    async fn fetch_acme_directory(&self) -> anyhow::Result<AcmeDirectory> {
        let url = &self.config.directory;
        serde_json::from_slice(self.get(url).await?.body()).with_context(|| format!("{url} is not an ACME directory"))
    }

    async fn get(&self, url: &str) -> anyhow::Result<Response<Bytes>> {
        let request = Request::get(url).body(Bytes::new())?;
        let response = self.send(request).await.with_context(|| format!("cannot fetch {url}"))?;
        ensure!(response.status().is_success(), "{url} returned {}", response.status());
        Ok(response)
    }

    async fn send(&self, request: Request<Bytes>) -> anyhow::Result<Response<Bytes>> {
        let response = self.client.call(request, ACME_TIMEOUT, ACME_RESPONSE_BYTES_MAX).await?;
        if matches!(response.status(), StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            *self.retry_at.lock() = parse_retry_after(response.headers(), self.env.clock.machine_time());
        }
        Ok(response)
    }
}

/// Returns the identifier of a certificate in ARI. A certificate without an authority key identifier has none.
fn ari_identifier(certificate: &IssuedCertificate) -> Option<CertificateIdentifier<'static>> {
    let (authority, serial) = certificate.leaf().ok()?.authority_key_id_and_serial()?;
    Some(CertificateIdentifier::new(Der::from(authority), Der::from(serial)))
}

/// Sends the HTTP requests of `instant-acme` over this program's connections.
#[derive(Clone)]
struct HttpAdapter {
    ca: CaClient,
    keys: Arc<AcmeAccountKeys>,
    new_account_url: String,
}

impl HttpClient for HttpAdapter {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let Self { ca, keys, new_account_url } = self.clone();
        let call = async move {
            let (head, body) = request.into_parts();
            let mut body = body.collect().await?.to_bytes();
            if head.uri == new_account_url.as_str() {
                body = keys.add_external_binding(&new_account_url, &body)?.into();
            }
            let (parts, body) = ca.send(Request::from_parts(head, body)).await?.into_parts();
            anyhow::Ok(BytesResponse { parts, body: Box::new(body) })
        };

        call.map(|result| result.map_err(|error| Error::Other(format!("{error:#}").into()))).boxed()
    }
}
