//! Fetches the keys of an issuer: its discovery document names where they are.

use crate::{
    AllowedHosts, TokenError,
    keys::IssuerKeys,
    limits::{ISSUER_DOCUMENT_BYTES_MAX, ISSUER_HEAD_BYTES_MAX},
};
use bulkhead_service::{
    Env,
    buffers::Buffers,
    client::{self, ClientError, Connector, Pool},
    tls,
};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use http::{HeaderValue, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Collected, Limited};
use serde::Deserialize;

/// The path at which a Kubernetes API server publishes its keys.
const KUBERNETES_KEYS: &str = "/openid/v1/jwks";
/// Kubernetes returns 406 unless the client accepts the media type of key sets (RFC 7517).
const ACCEPTED_TYPES: &str = "application/json, application/jwk-set+json";
const ANONYMOUS_ACCESS_HINT: &str = "The URL must be readable without credentials. In Kubernetes, bind the cluster role \
    system:service-account-issuer-discovery to the group system:unauthenticated";

/// The parts of a discovery document that are needed here.
#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

/// Fetches the keys of an issuer. Connections are not kept, since this is rare. Redirects are not followed.
///
/// # Errors
/// What the issuer answers, or why it cannot be asked.
pub async fn keys(env: &Env, hosts: &AllowedHosts, issuer: &str) -> Result<IssuerKeys, TokenError> {
    let pool = pool_for(env, issuer).await?;
    let base = issuer.trim_end_matches('/');
    let url = format!("{base}/.well-known/openid-configuration");
    let found: Discovery = serde_json::from_slice(&get(&pool, hosts, &url).await?)
        .map_err(|error| unusable(&url, format_args!("is not a valid discovery document: {error}")))?;
    if found.issuer != issuer {
        return Err(unusable(&url, format_args!("belongs to another issuer, {}", found.issuer)));
    }
    match hosts.check(&found.jwks_uri) {
        Ok(()) if issuer.starts_with("https://") => keys_at(&pool, hosts, &found.jwks_uri).await,
        Ok(()) => keys_at(&pool_for(env, &found.jwks_uri).await?, hosts, &found.jwks_uri).await,
        // By default, each Kubernetes API server puts its own IP address in `jwks_uri`, but also serves the keys at the issuer's URL.
        // The issuer's path is kept, because other paths on its host may belong to somebody else.
        Err(refusal) if found.jwks_uri.ends_with(KUBERNETES_KEYS) => {
            let keys = keys_at(&pool, hosts, &format!("{base}{KUBERNETES_KEYS}")).await;
            keys.map_err(|error| TokenError::Unreachable(format!("{error} {refusal}")))
        }
        Err(refusal) => Err(refusal),
    }
}

async fn pool_for(env: &Env, url: &str) -> Result<Pool<client::Body>, TokenError> {
    let tls = if url.starts_with("https://") {
        let roots = env.tasks.blocking(tls::with_system_roots).await;
        let roots = roots.map_err(|error| error.to_string()).and_then(|roots| roots.map_err(|error| error.to_string()));
        Some(roots.map_err(|why| TokenError::Unreachable(format!("TLS certificates cannot be verified: {why}.")))?)
    } else {
        None
    };
    Ok(Pool::new(Connector::outside(tls), Some(Buffers::all_of(ISSUER_HEAD_BYTES_MAX))))
}

async fn keys_at(pool: &Pool<client::Body>, hosts: &AllowedHosts, url: &str) -> Result<IssuerKeys, TokenError> {
    let document = get(pool, hosts, url).await?;
    IssuerKeys::parse(&document).map_err(|why| unusable(url, format_args!("has no usable keys: {why}")))
}

async fn get(pool: &Pool<client::Body>, hosts: &AllowedHosts, url: &str) -> Result<Bytes, TokenError> {
    hosts.check(url)?;
    let wrong = || unusable(url, format_args!("is not a valid URL"));
    let mut request = Request::new(client::full(Bytes::new()));
    *request.uri_mut() = url.parse::<Uri>().map_err(|_| wrong())?;
    request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static(ACCEPTED_TYPES));
    let answer = pool.request(request).await;
    let answer =
        answer.map_err(|error| unusable(url, format_args!("cannot be read: {}", ClientError::from_pool(&error))))?;
    if matches!(answer.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        return Err(unusable(url, format_args!("returned status {}. {ANONYMOUS_ACCESS_HINT}", answer.status())));
    }
    if answer.status() != StatusCode::OK {
        return Err(unusable(url, format_args!("returned status {}", answer.status())));
    }
    let too_long = || unusable(url, format_args!("is truncated or larger than {ISSUER_DOCUMENT_BYTES_MAX} bytes"));
    whole(answer.into_body()).await.ok_or_else(too_long)
}

/// Boxed, because the compiler cannot see otherwise that the future may change threads.
fn whole(body: client::ResponseBody<client::Body>) -> BoxFuture<'static, Option<Bytes>> {
    let read = Limited::new(body, ISSUER_DOCUMENT_BYTES_MAX).collect();
    read.map(|read| read.ok().map(Collected::to_bytes)).boxed()
}

fn unusable(url: &str, why: std::fmt::Arguments<'_>) -> TokenError {
    TokenError::Unreachable(format!("The identity provider cannot be used: {url} {why}."))
}
