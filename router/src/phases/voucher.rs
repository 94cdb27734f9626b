//! Fetches vouchers for requests whose bucket is in a different cell than the account that signed them (the signer).
//!
//! The bucket's cell does not know the signer's access key. The signer's cell therefore issues a voucher, which attests
//! the key and which only cells can read, and the router sends it with the request. Vouchers are cached for a minute,
//! and longer while the signer's cell does not respond.

use super::{
    RequestContext, admit,
    attempts::RequestAttempts,
    identify::{self, RequestIdentity},
    locate,
};
use crate::{
    Router,
    error::RouterError,
    limits::{VOUCHER_AGE_MAX, VOUCHER_REFRESH_AFTER, VOUCHERS_CACHED_MAX},
    upstream::{
        attempt::{NodeResponse, Payload, RequestTemplate},
        header_filter,
    },
};
use bulkhead_model::headers::{KEY_VOUCHER_REQUEST, VOUCHER_CHARACTERS_MAX};
use bulkhead_s3::Query;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, request::Parts, uri::PathAndQuery};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use std::{collections::HashMap, fmt};
use tokio::time::Instant;

/// The credentials that a voucher is for: a SigV4 credential scope, and the session token if they are temporary.
type Credentials = (String, Option<String>);

/// A router's cache of vouchers.
#[derive(Default)]
pub struct VoucherCache(Mutex<HashMap<Credentials, (Instant, HeaderValue)>>);

// This is not derived, because the cache keys contain session tokens, which must not appear in logs.
impl fmt::Debug for VoucherCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VoucherCache({})", self.0.lock().len())
    }
}

impl VoucherCache {
    /// Returns the cached voucher, if it has not expired, and whether it is recent enough to use without a refresh.
    fn get(&self, credentials: &Credentials, now: Instant) -> Option<(HeaderValue, bool)> {
        let vouchers = self.0.lock();
        let (fetched_at, voucher) =
            vouchers.get(credentials).filter(|(fetched_at, _)| now < *fetched_at + VOUCHER_AGE_MAX)?;
        Some((voucher.clone(), now < *fetched_at + VOUCHER_REFRESH_AFTER))
    }

    /// Caches a voucher. If the cache is full, vouchers that are due for a refresh are evicted. If it is still full,
    /// the voucher is not cached.
    fn insert(&self, credentials: Credentials, voucher: HeaderValue, now: Instant) {
        let mut vouchers = self.0.lock();
        if vouchers.len() >= VOUCHERS_CACHED_MAX {
            vouchers.retain(|_, (fetched_at, _)| now < *fetched_at + VOUCHER_REFRESH_AFTER);
        }
        if vouchers.len() < VOUCHERS_CACHED_MAX || vouchers.contains_key(&credentials) {
            vouchers.insert(credentials, (now, voucher));
        }
    }

    fn forget(&self, credentials: &Credentials) {
        self.0.lock().remove(credentials);
    }
}

/// The response of the signer's cell.
enum VoucherResponse {
    Granted(HeaderValue),
    /// The cell rejects the key, and the client gets this response.
    Denied(Box<NodeResponse>),
}

/// Gets a voucher if the request needs one. Returns the rejection if the signer's cell does not accept the key.
///
/// # Errors
/// Fails if the signer's cell does not respond and no voucher is cached.
pub async fn run(router: &Router, head: &Parts, cx: &mut RequestContext) -> Result<Option<NodeResponse>, RouterError> {
    if !is_signer_in_other_cell(router, cx) {
        return Ok(None);
    }

    let query = Query::parse(head.uri.query().unwrap_or_default());
    // A SigV2 request has no credential scope, so no voucher can be fetched. Forward it anyway, and let the bucket's
    // cell reject it.
    let Some(credentials) = identify::credential_scope_and_token(&head.headers, &query) else { return Ok(None) };
    let now = router.env.clock.now();
    let cached = router.key_voucher_cache.get(&credentials, now);
    if let Some((voucher, true)) = cached {
        cx.voucher = Some(voucher);
        return Ok(None);
    }

    match (Box::pin(fetch_voucher(router, &credentials, cx)).await, cached) {
        (Ok(VoucherResponse::Granted(voucher)), _) => {
            router.key_voucher_cache.insert(credentials, voucher.clone(), now);
            cx.voucher = Some(voucher);
            Ok(None)
        }
        (Ok(VoucherResponse::Denied(response)), _) => {
            router.key_voucher_cache.forget(&credentials);
            Ok(Some(*response))
        }
        (Err(_), Some((voucher, _))) => {
            cx.voucher = Some(voucher);
            Ok(None)
        }
        (Err(router_error), None) => Err(router_error),
    }
}

/// Whether another cell serves the signer's account.
pub(super) fn is_signer_in_other_cell(router: &Router, cx: &RequestContext) -> bool {
    let Some(destination) = &cx.destination else { return false };
    let Some(signer) = destination.signer.filter(|signer| *signer != destination.account) else { return false };
    router.routing_table.snapshot().accounts.get(&signer).is_some_and(|route| route.cell != destination.route.cell)
}

/// Requests a voucher from the signer's cell. This is a separate request, with its own line in the log.
async fn fetch_voucher(
    router: &Router,
    (scope, token): &Credentials,
    original_cx: &RequestContext,
) -> Result<VoucherResponse, RouterError> {
    let sensitive_header = |text: &str| {
        let value = HeaderValue::try_from(text)
            .map_err(|_| RouterError::Malformed("The credentials contain invalid characters."));
        value.map(|mut value| {
            value.set_sensitive(true);
            value
        })
    };

    let mut cx = RequestContext::new(
        router,
        Method::GET,
        Uri::from_static("/"),
        (original_cx.client_address, original_cx.tls_version),
        None,
    );
    cx.identity = RequestIdentity { access_key: original_cx.identity.access_key.clone(), ..RequestIdentity::default() };
    cx.quota_owner = original_cx.quota_owner;
    locate::run(router, &mut cx).await?;
    admit::acquire_request_permits(router, &mut cx)?;

    let mut headers = HeaderMap::new();
    header_filter::add_cell_headers(
        &mut headers,
        cx.request_id,
        cx.client_info(),
        cx.destination.as_ref().ok_or(RouterError::UnknownCell)?,
    );

    headers.insert(KEY_VOUCHER_REQUEST, sensitive_header(scope)?);
    if let Some(token) = token {
        headers.insert("x-amz-security-token", sensitive_header(token)?);
    }

    let path_and_query = PathAndQuery::from_static("/");
    let payload = Payload::Buffered(Bytes::new());
    let template =
        RequestTemplate { method: Method::GET, path_and_query, headers, payload, node_comparison_kind: None };
    let response = RequestAttempts::new(&cx, false, false).run(router, template, &mut cx).await?;
    let status = response.response.status();
    cx.outcome.status = Some(status);
    cx.outcome.is_complete = true;
    if status != StatusCode::OK {
        return Ok(VoucherResponse::Denied(Box::new(response)));
    }

    let body = Limited::new(response.response.into_body(), VOUCHER_CHARACTERS_MAX);
    let text = body.collect().await.map_err(|_| RouterError::InvalidResponse)?.to_bytes();
    let mut voucher = HeaderValue::from_maybe_shared(text).map_err(|_| RouterError::InvalidResponse)?;
    voucher.set_sensitive(true);
    Ok(VoucherResponse::Granted(voucher))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn vouchers_are_refreshed_after_a_minute_and_cache_is_bounded() {
        let vouchers = VoucherCache::default();
        let now = Clock::system().now();
        let credentials = |n: usize| (format!("key-{n}"), None);
        for n in 0..=VOUCHERS_CACHED_MAX {
            vouchers.insert(credentials(n), HeaderValue::from_static("v"), now);
        }

        let is_fresh = |n, time| vouchers.get(&credentials(n), time).map(|(_, is_fresh)| is_fresh);
        assert_eq!(is_fresh(0, now), Some(true));
        assert_eq!(is_fresh(VOUCHERS_CACHED_MAX, now), None, "the cache exceeded its maximum size");
        assert_eq!(is_fresh(0, now + VOUCHER_REFRESH_AFTER), Some(false));
        assert_eq!(is_fresh(0, now + VOUCHER_AGE_MAX), None);
        vouchers.insert(credentials(VOUCHERS_CACHED_MAX), HeaderValue::from_static("v"), now + VOUCHER_REFRESH_AFTER);

        assert_eq!(
            is_fresh(VOUCHERS_CACHED_MAX, now + VOUCHER_REFRESH_AFTER),
            Some(true),
            "stale vouchers were not evicted to make room for a new one"
        );
    }
}
