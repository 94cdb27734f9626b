//! Admission control: checks the method, the size of the body, the account's throttle and the cell's circuit breaker.
//!
//! A request in flight holds two concurrency permits: one from the router's total, and one from the router's limit for
//! the cell. It takes them only once its body is buffered or has started to arrive, or its client waits for
//! `100 Continue`. A client that sends nothing therefore holds no permit.
//!
//! The router verifies no signatures. A connection counts as verified for an account once a cell has accepted a request
//! from it that the account signed.

use super::{HandlerRole, RequestContext};
use crate::{
    Router,
    error::RouterError,
    limits,
    upstream::{
        attempt::NodeResponse,
        cell::{CellPermit, CellRejection},
        quota::QuotaOwner,
    },
};
use bulkhead_model::{AccountId, headers, settings::ACCOUNT_THROTTLING};
use bulkhead_service::http::{ClientAddress, RequestBody};
use http::{HeaderMap, Method, Response, StatusCode, request::Parts};
use http_body::Body as _;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// The concurrency permits that a request holds until its response has finished.
#[derive(Debug)]
pub struct RequestPermits {
    _router: OwnedSemaphorePermit,
    cell: CellPermit,
}

/// Checks whether a request may be forwarded.
///
/// # Errors
/// Fails if the request is not admitted. It is then rejected at once, and never queued.
pub fn run(router: &Router, head: &Parts, body: &RequestBody, cx: &mut RequestContext) -> Result<(), RouterError> {
    if !is_s3_method(&head.method) {
        return Err(RouterError::MethodNotAllowed);
    }
    if body.size_hint().lower() > limits::BODY_BYTES_MAX {
        return Err(RouterError::BodyTooLarge);
    }

    // A request that this cell endpoint relays is throttled by the router that receives it.
    if cx.role == HandlerRole::RelayingEndpoint {
        return Ok(());
    }

    cx.quota_owner = choose_quota_owner(router, cx);
    throttle(router, cx)?;
    let is_available = cx.cell.as_ref().ok_or(RouterError::UnknownCell)?.breaker_admits(router.env.clock.now());
    if is_available { Ok(()) } else { Err(RouterError::CellUnavailable) }
}

/// Returns the party against whose share of the permits and buffers a request counts: the signing account if the
/// client's connection is verified for that account, otherwise the source address.
fn choose_quota_owner(router: &Router, cx: &RequestContext) -> QuotaOwner {
    let signer = cx.destination.as_ref().and_then(|destination| destination.signer);
    let is_connection_verified = |signer: &AccountId| {
        router.verified_connections.is_verified_for(cx.connection(), *signer, router.env.clock.now())
    };
    signer.filter(is_connection_verified).map_or(
        QuotaOwner::Unverified { source: ClientAddress(cx.client_address).source_network(), claimed_account: signer },
        QuotaOwner::Account,
    )
}

/// Rejects some of an account's requests in the router if its cell has recently rejected most of them. The
/// `ACCOUNT_THROTTLING` setting can turn this off.
fn throttle(router: &Router, cx: &mut RequestContext) -> Result<(), RouterError> {
    const RANDOM_RANGE: u64 = 1 << 20;
    let cell = cx.cell.as_ref().ok_or(RouterError::UnknownCell)?;
    let destination = cx.destination.as_ref().ok_or(RouterError::UnknownCell)?;

    // An access key that is not in the routing table is invalid or new. There is no account to throttle, so the request
    // is forwarded.
    let Some(signer) = destination.signer else { return Ok(()) };
    if !router.settings.is_on(&ACCOUNT_THROTTLING, Some(&cell.id), Some(signer)) {
        return Ok(());
    }

    let class = cx.identity.class();
    let random = router.env.rng.below(RANDOM_RANGE) as f64 / RANDOM_RANGE as f64;
    let is_connection_verified = cx.quota_owner == QuotaOwner::Account(signer);
    let count_status = cell.throttle().admit(signer, is_connection_verified, class, random, router.env.clock.now());
    let Some(count_status) = count_status else {
        metrics::counter!("bulkhead_router_throttled_requests_total", "cell" => cell.id.as_str().to_owned())
            .increment(1);
        return Err(RouterError::Throttled);
    };

    cx.throttle_count_status = count_status;
    Ok(())
}

/// Updates the account's throttle and the set of verified connections from the cell's response, which shows whether the
/// cell accepted the request and whether it verified the signature.
pub fn record_response(router: &Router, cx: &mut RequestContext, outcome: &Result<NodeResponse, RouterError>) {
    let connection = cx.connection();
    // A request that holds no permits was not sent to the cell.
    let Some(permits) = &mut cx.permits else { return };
    let signer = cx.destination.as_ref().and_then(|destination| destination.signer);
    let (Some(cell), Some(signer)) = (&cx.cell, signer) else { return };
    let now = router.env.clock.now();
    let response = outcome.as_ref().ok().map(|response| &response.response);
    let status = response.map(Response::status);
    let rejected_count = response
        .filter(|_| status == Some(StatusCode::SERVICE_UNAVAILABLE))
        .and_then(|response| represented_rejection_count(response.headers()));
    let is_signature_verified = response
        .is_some_and(|response| implies_verified_signature(response.status(), response.headers(), rejected_count));
    let mut is_connection_verified = cx.quota_owner == QuotaOwner::Account(signer);

    if is_signature_verified {
        router.verified_connections.record(connection, signer, now);
        permits.cell.transfer_to(QuotaOwner::Account(signer));
    } else if status == Some(StatusCode::FORBIDDEN) {
        router.verified_connections.forget(connection);
        is_connection_verified = false;
    }

    // A rejected long poll only means that a queue has too many consumers. Count it as accepted, so that it does not
    // throttle the account's uploads.
    let rejected_count = if (is_signature_verified || is_connection_verified) && !cx.identity.is_long_poll() {
        rejected_count
    } else {
        Some(0)
    };
    cell.throttle().record_response(signer, cx.identity.class(), cx.throttle_count_status, rejected_count, now);
}

/// Whether a cell sends this response only if it has verified the signature. `rejected_count` is the result of
/// [`represented_rejection_count`].
fn implies_verified_signature(status: StatusCode, response_headers: &HeaderMap, rejected_count: Option<u32>) -> bool {
    let is_object_lookup_result =
        [StatusCode::NOT_MODIFIED, StatusCode::NOT_FOUND, StatusCode::PRECONDITION_FAILED].contains(&status);
    let passed_authentication =
        status.is_success() || is_object_lookup_result || rejected_count.is_some_and(|requests| requests > 0);
    // A public bucket also serves unauthenticated clients. The cell marks those responses as unverified.
    passed_authentication && !response_headers.contains_key(headers::SIGNATURE_UNVERIFIED)
}

/// Returns how many rejected requests a `503` for overload represents, or `None` if the rejection has another cause. A
/// cell verifies the signatures of only a sample of the requests that it rejects. The response to a sampled request
/// carries a count that includes the unsampled ones, whose own responses carry a count of 0.
fn represented_rejection_count(response_headers: &HeaderMap) -> Option<u32> {
    let count_in_header =
        response_headers.get(headers::REJECTED_COUNT).and_then(|value| value.to_str().ok()?.parse().ok());
    (!response_headers.contains_key(headers::NOT_EXECUTED)).then(|| count_in_header.unwrap_or(1))
}

/// Takes one of the router's permits and one of the cell's, after releasing any that the request already holds.
///
/// # Errors
/// Returns [`RouterError::Overloaded`], [`RouterError::CellConcurrencyLimit`] or [`RouterError::CellUnavailable`] if no
/// permit is available.
pub fn acquire_request_permits(router: &Router, cx: &mut RequestContext) -> Result<(), RouterError> {
    cx.permits = None;
    let cell = cx.cell.as_ref().ok_or(RouterError::UnknownCell)?;
    // Take the cell's permit first, so that requests to a full cell use no router permits that other cells need.
    let (cell_permit_result, router_permits) = if cx.identity.is_long_poll() {
        (cell.acquire_long_poll_permit(cx.quota_owner), &router.long_poll_permits)
    } else if cx.role == HandlerRole::RelayingEndpoint {
        (cell.acquire_permit_ignoring_breaker(cx.quota_owner), &router.request_permits)
    } else {
        (cell.acquire_permit(cx.quota_owner, router.env.clock.now()), &router.request_permits)
    };

    let cell_permit = cell_permit_result.map_err(|rejection| match rejection {
        CellRejection::ConcurrencyLimit => RouterError::CellConcurrencyLimit,
        CellRejection::Unavailable => RouterError::CellUnavailable,
    })?;

    let router_permit = Arc::clone(router_permits).try_acquire_owned().map_err(|_| RouterError::Overloaded)?;
    cx.permits = Some(RequestPermits { _router: router_permit, cell: cell_permit });
    Ok(())
}

fn is_s3_method(method: &Method) -> bool {
    [Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::DELETE, Method::OPTIONS].contains(method)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn only_some_responses_imply_verified_signature() {
        let unverified_headers = HeaderMap::from_iter([(
            headers::SIGNATURE_UNVERIFIED.parse().expect("a name"),
            HeaderValue::from_static("1"),
        )]);
        for (status, rejected_count, expected) in [
            (StatusCode::OK, None, true),
            (StatusCode::NOT_FOUND, None, true),
            (StatusCode::SERVICE_UNAVAILABLE, Some(8), true),
            (StatusCode::SERVICE_UNAVAILABLE, Some(0), false),
            (StatusCode::FORBIDDEN, None, false),
        ] {
            assert_eq!(implies_verified_signature(status, &HeaderMap::new(), rejected_count), expected, "{status}");
            assert!(!implies_verified_signature(status, &unverified_headers, rejected_count), "{status}");
        }
    }
}
