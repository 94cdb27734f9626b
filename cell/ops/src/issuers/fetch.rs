//! Fetches the keys of an issuer: its discovery document names where they are.

use super::{TokenError, host_among, keys::IssuerKeys};
use bulkhead_cell_limits::identity_providers::{ISSUER_DOCUMENT_BYTES_MAX, ISSUER_HEAD_BYTES_MAX};
use bulkhead_model::settings::Hosts;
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
pub async fn keys(env: &Env, hosts: &Hosts, issuer: &str) -> Result<IssuerKeys, TokenError> {
    let tls = if issuer.starts_with("https://") {
        let roots = env.tasks.blocking(tls::with_system_roots).await;
        let roots = roots.map_err(|error| error.to_string()).and_then(|roots| roots.map_err(|error| error.to_string()));
        Some(roots.map_err(|why| TokenError::Unreachable(format!("TLS certificates cannot be verified: {why}.")))?)
    } else {
        None
    };
    let pool = Pool::new(Connector::network(tls, None), Some(Buffers::all_of(ISSUER_HEAD_BYTES_MAX)));
    let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
    let found: Discovery = serde_json::from_slice(&get(&pool, hosts, &url).await?)
        .map_err(|error| unusable(&url, format_args!("is not a valid discovery document: {error}")))?;
    if found.issuer != issuer {
        return Err(unusable(&url, format_args!("belongs to another issuer, {}", found.issuer)));
    }
    let document = get(&pool, hosts, &found.jwks_uri).await?;
    IssuerKeys::parse(&document).map_err(|why| unusable(&found.jwks_uri, format_args!("has no usable keys: {why}")))
}

async fn get(pool: &Pool<client::Body>, hosts: &Hosts, url: &str) -> Result<Bytes, TokenError> {
    host_among(hosts, url)?;
    let wrong = || unusable(url, format_args!("is not a valid URL"));
    let mut request = Request::new(client::full(Bytes::new()));
    *request.uri_mut() = url.parse::<Uri>().map_err(|_| wrong())?;
    request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static("application/json"));
    let answer = pool.request(request).await;
    let answer =
        answer.map_err(|error| unusable(url, format_args!("cannot be read: {}", ClientError::from_pool(&error))))?;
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
