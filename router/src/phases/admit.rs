//! Admission control: checks the method, the size of the body, the account's throttle and the cell's circuit breaker.
//!
//! A slot is a permit for one request in flight. A request takes one of the router's slots and one of the cell's, but
//! only once its body is buffered, has started to arrive, or waits for `100 Continue`. A client that sends nothing
//! therefore occupies no slot.
//!
//! The router verifies no signatures. A connection has "proved" an account's key once a cell has accepted a signed
//! request from it.

use super::{RequestContext, Role};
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
use bulkhead_model::{AccountId, headers, settings::THROTTLE};
use bulkhead_service::http::{ClientAddress, RequestBody};
use http::{HeaderMap, Method, Response, StatusCode, request::Parts};
use http_body::Body as _;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// The slots that a request holds until its response has finished.
#[derive(Debug)]
pub struct Slots {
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

    // A relayed request is throttled by the router that receives it.
    if cx.role == Role::Relay {
        return Ok(());
    }

    cx.quota_owner = payer(router, cx);
    throttle(router, cx)?;
    let is_available = cx.cell.as_ref().ok_or(RouterError::UnknownCell)?.breaker_admits(router.env.clock.now());
    if is_available { Ok(()) } else { Err(RouterError::CellUnavailable) }
}

/// Returns the party that is charged for a request: the signing account if the client's connection has proved its key,
/// otherwise the source address.
fn payer(router: &Router, cx: &RequestContext) -> QuotaOwner {
    let signer = cx.location.as_ref().and_then(|location| location.signer);
    let is_proved =
        |signer: &AccountId| router.proved_connections.has_proved(cx.connection(), *signer, router.env.clock.now());
    signer.filter(is_proved).map_or(
        QuotaOwner::Unverified { source: ClientAddress(cx.client_address).source_ip(), claimed_account: signer },
        QuotaOwner::Account,
    )
}

/// Rejects some of an account's requests in the router if its cell has recently rejected most of them. The `THROTTLE`
/// setting can turn this off.
fn throttle(router: &Router, cx: &mut RequestContext) -> Result<(), RouterError> {
    const RANDOM_RANGE: u64 = 1 << 20;
    let cell = cx.cell.as_ref().ok_or(RouterError::UnknownCell)?;
    let location = cx.location.as_ref().ok_or(RouterError::UnknownCell)?;

    // A key that is not in the routing table is invalid or new. There is no account to throttle, so the request is
    // forwarded.
    let Some(signer) = location.signer else { return Ok(()) };
    if !router.settings.is_on(&THROTTLE, Some(&cell.id), Some(signer)) {
        return Ok(());
    }

    let class = cx.identity.class();
    let random = router.env.rng.below(RANDOM_RANGE) as f64 / RANDOM_RANGE as f64;
    let is_proved = cx.quota_owner == QuotaOwner::Account(signer);
    let count_status = cell.throttle().admit(signer, is_proved, class, random, router.env.clock.now());
    let Some(count_status) = count_status else {
        metrics::counter!("bulkhead_router_throttled_requests_total", "cell" => cell.id.as_str().to_owned())
            .increment(1);
        return Err(RouterError::Throttled);
    };

    cx.throttle_count_status = count_status;
    Ok(())
}

/// Updates the account's throttle and the set of proved connections from the cell's response, which shows whether the
/// cell accepted the request and whether it verified the signature.
pub fn record_response(router: &Router, cx: &mut RequestContext, outcome: &Result<NodeResponse, RouterError>) {
    let connection = cx.connection();
    // A request that holds no slots was not sent to the cell.
    let Some(slots) = &mut cx.slots else { return };
    let signer = cx.location.as_ref().and_then(|location| location.signer);
    let (Some(cell), Some(signer)) = (&cx.cell, signer) else { return };
    let now = router.env.clock.now();
    let response = outcome.as_ref().ok().map(|response| &response.response);
    let status = response.map(Response::status);
    let rejected_weight = response
        .filter(|_| status == Some(StatusCode::SERVICE_UNAVAILABLE))
        .and_then(|response| rejection_weight(response.headers()));
    let is_verified =
        response.is_some_and(|response| proves_key(response.status(), response.headers(), rejected_weight));
    let mut is_proved = cx.quota_owner == QuotaOwner::Account(signer);

    if is_verified {
        router.proved_connections.record(connection, signer, now);
        slots.cell.transfer_to(QuotaOwner::Account(signer));
    } else if status == Some(StatusCode::FORBIDDEN) {
        router.proved_connections.forget(connection);
        is_proved = false;
    }

    // A rejected long poll only means that a queue has too many consumers. Count it as accepted, so that it does not
    // throttle the account's uploads.
    let rejected_weight =
        if (is_verified || is_proved) && !cx.identity.is_long_poll() { rejected_weight } else { Some(0) };
    cell.throttle().record_response(signer, cx.identity.class(), cx.throttle_count_status, rejected_weight, now);
}

/// Whether a cell sends this response only if it has verified the signature. `rejected_weight` is the number of
/// requests that a rejection counts for.
fn proves_key(status: StatusCode, response_headers: &HeaderMap, rejected_weight: Option<u32>) -> bool {
    let is_about_an_object =
        [StatusCode::NOT_MODIFIED, StatusCode::NOT_FOUND, StatusCode::PRECONDITION_FAILED].contains(&status);
    let requires_signature =
        status.is_success() || is_about_an_object || rejected_weight.is_some_and(|requests| requests > 0);
    // A public bucket also serves unauthenticated clients. The cell marks those responses as unverified.
    requires_signature && !response_headers.contains_key(headers::SIGNATURE_UNVERIFIED)
}

/// Returns how many requests a rejection for overload counts for, or `None` if the rejection has another cause.
fn rejection_weight(response_headers: &HeaderMap) -> Option<u32> {
    let declared_weight =
        response_headers.get(headers::REJECTED_COUNT).and_then(|value| value.to_str().ok()?.parse().ok());
    (!response_headers.contains_key(headers::NOT_EXECUTED)).then(|| declared_weight.unwrap_or(1))
}

/// Takes one of the router's slots and one of the cell's, after releasing any that the request already holds.
///
/// # Errors
/// Returns [`RouterError::Overloaded`], [`RouterError::CellFull`] or [`RouterError::CellUnavailable`] if no slot is
/// available.
pub fn acquire_request_slots(router: &Router, cx: &mut RequestContext) -> Result<(), RouterError> {
    cx.slots = None;
    let cell = cx.cell.as_ref().ok_or(RouterError::UnknownCell)?;
    // Takes the cell's slot first, so that requests to a full cell use no router slots that other cells need.
    let (cell_result, slots) = if cx.identity.is_long_poll() {
        (cell.acquire_long_poll_slot(cx.quota_owner), &router.long_poll_slots)
    } else if cx.role == Role::Relay {
        (cell.acquire_slot_ignoring_breaker(cx.quota_owner), &router.slots)
    } else {
        (cell.acquire_slot(cx.quota_owner, router.env.clock.now()), &router.slots)
    };

    let cell_permit = cell_result.map_err(|rejection| match rejection {
        CellRejection::Full => RouterError::CellFull,
        CellRejection::Unavailable => RouterError::CellUnavailable,
    })?;

    let slot = Arc::clone(slots).try_acquire_owned().map_err(|_| RouterError::Overloaded)?;
    cx.slots = Some(Slots { _router: slot, cell: cell_permit });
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
    fn only_response_to_verified_request_proves_key() {
        let unverified_headers = HeaderMap::from_iter([(
            headers::SIGNATURE_UNVERIFIED.parse().expect("a name"),
            HeaderValue::from_static("1"),
        )]);
        for (status, rejected_weight, expected) in [
            (StatusCode::OK, None, true),
            (StatusCode::NOT_FOUND, None, true),
            (StatusCode::SERVICE_UNAVAILABLE, Some(8), true),
            (StatusCode::SERVICE_UNAVAILABLE, Some(0), false),
            (StatusCode::FORBIDDEN, None, false),
        ] {
            assert_eq!(proves_key(status, &HeaderMap::new(), rejected_weight), expected, "{status}");
            assert!(!proves_key(status, &unverified_headers, rejected_weight), "{status}");
        }
    }
}
