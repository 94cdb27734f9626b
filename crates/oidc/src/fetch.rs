//! Fetches the public keys of an OpenID Connect issuer from the URL in its discovery document.

use crate::{
    AllowedHosts, TokenError,
    keys::IssuerKeys,
    limits::{ISSUER_DOCUMENT_BYTES_MAX, ISSUER_HEADER_BYTES_MAX},
};
use bulkhead_service::{
    Env,
    client::{ExternalClient, collect_body, full_body},
};
use bytes::Bytes;
use http::{HeaderValue, Request, StatusCode, Uri, header};
use serde::Deserialize;

/// The path at which a Kubernetes API server publishes its keys.
const KUBERNETES_KEYS_PATH: &str = "/openid/v1/jwks";
/// Kubernetes returns 406 unless the client accepts the media type of key sets (RFC 7517).
const ACCEPTED_TYPES: &str = "application/json, application/jwk-set+json";
const ANONYMOUS_ACCESS_HINT: &str = "The URL must be readable without credentials. In Kubernetes, bind the cluster \
    role system:service-account-issuer-discovery to the group system:unauthenticated";

/// The parts of a discovery document that are needed here.
#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    jwks_uri: String,
}

/// Fetches the keys of an issuer. Connections are not reused, because fetches are rare. Redirects are not followed.
///
/// # Errors
/// If the issuer is not allowed, cannot be reached, or returns an unusable response.
pub async fn fetch_issuer_keys(env: &Env, hosts: &AllowedHosts, issuer: &str) -> Result<IssuerKeys, TokenError> {
    let client = client_for(env, issuer).await?;
    let base = issuer.trim_end_matches('/');
    let url = format!("{base}/.well-known/openid-configuration");
    let discovery: DiscoveryDocument = serde_json::from_slice(&get(&client, hosts, &url).await?)
        .map_err(|error| provider_error(&url, format_args!("is not a valid discovery document: {error}")))?;
    if discovery.issuer != issuer {
        return Err(provider_error(&url, format_args!("belongs to another issuer, {}", discovery.issuer)));
    }

    match hosts.check(&discovery.jwks_uri) {
        Ok(()) if issuer.starts_with("https://") => fetch_key_set(&client, hosts, &discovery.jwks_uri).await,
        Ok(()) => fetch_key_set(&client_for(env, &discovery.jwks_uri).await?, hosts, &discovery.jwks_uri).await,
        // The host in `jwks_uri` is not allowed. By default, each Kubernetes API server puts its own IP address there,
        // but also serves the keys under the issuer's URL, so try that. Keep the issuer's path, because other paths on
        // its host may belong to another party.
        Err(rejection) if discovery.jwks_uri.ends_with(KUBERNETES_KEYS_PATH) => {
            let keys = fetch_key_set(&client, hosts, &format!("{base}{KUBERNETES_KEYS_PATH}")).await;
            keys.map_err(|error| TokenError::IssuerUnreachable(format!("{error} {rejection}")))
        }
        Err(rejection) => Err(rejection),
    }
}

async fn client_for(env: &Env, url: &str) -> Result<ExternalClient, TokenError> {
    let url = url.to_owned();
    let client = env.tasks.run_blocking_work(move || ExternalClient::for_url(&url, None)).await;
    let client = client.map_err(|error| error.to_string()).and_then(|client| client.map_err(|error| error.to_string()));
    let client = client
        .map_err(|reason| TokenError::IssuerUnreachable(format!("TLS certificates cannot be verified: {reason}.")))?;
    Ok(client.with_header_limit(ISSUER_HEADER_BYTES_MAX))
}

async fn fetch_key_set(client: &ExternalClient, hosts: &AllowedHosts, url: &str) -> Result<IssuerKeys, TokenError> {
    let document = get(client, hosts, url).await?;
    IssuerKeys::parse(&document).map_err(|reason| provider_error(url, format_args!("has no usable keys: {reason}")))
}

async fn get(client: &ExternalClient, hosts: &AllowedHosts, url: &str) -> Result<Bytes, TokenError> {
    hosts.check(url)?;
    let invalid_url = || provider_error(url, format_args!("is not a valid URL"));
    let mut request = Request::new(full_body(Bytes::new()));
    *request.uri_mut() = url.parse::<Uri>().map_err(|_| invalid_url())?;
    request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static(ACCEPTED_TYPES));

    let response = client.send(request).await;
    let response = response.map_err(|error| provider_error(url, format_args!("cannot be read: {error}")))?;
    if matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        return Err(provider_error(
            url,
            format_args!("returned status {}. {ANONYMOUS_ACCESS_HINT}", response.status()),
        ));
    }

    if response.status() != StatusCode::OK {
        return Err(provider_error(url, format_args!("returned status {}", response.status())));
    }

    let body = collect_body(response.into_body(), ISSUER_DOCUMENT_BYTES_MAX).await;
    body.map_err(|_| provider_error(url, format_args!("is truncated or larger than {ISSUER_DOCUMENT_BYTES_MAX} bytes")))
}

fn provider_error(url: &str, reason: std::fmt::Arguments<'_>) -> TokenError {
    TokenError::IssuerUnreachable(format!("The identity provider cannot be used: {url} {reason}."))
}
