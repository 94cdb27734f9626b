//! Admission: checks the method, the size of the body, the account's throttle and the cell's circuit breaker. Slots of the
//! router and the cell are taken only when the body is buffered, has begun to arrive, or waits for `100 Continue`. A client
//! that sends nothing takes none.

use super::{RequestCx, Role};
use crate::{
    Router,
    error::Fault,
    limits,
    upstream::{
        account::Payer,
        attempt::Answer,
        cell::{CellRefusal, Share},
    },
};
use bulkhead_model::{AccountId, headers, settings::THROTTLE};
use bulkhead_service::http::{Peer, RequestBody};
use http::{HeaderMap, Method, Response, StatusCode, request::Parts};
use http_body::Body as _;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// The slots that a request holds until its answer has ended.
#[derive(Debug)]
pub struct Slots {
    _router: OwnedSemaphorePermit,
    cell: Share,
}

/// Checks whether a request may be forwarded.
///
/// # Errors
/// When it may not. It is answered at once, never queued.
pub fn run(router: &Router, head: &Parts, body: &RequestBody, cx: &mut RequestCx) -> Result<(), Fault> {
    if !is_s3(&head.method) {
        return Err(Fault::Method);
    }
    if body.size_hint().lower() > limits::BODY_BYTES_MAX {
        return Err(Fault::TooLarge);
    }
    // The router throttles a relayed request.
    if cx.role == Role::Relay {
        return Ok(());
    }
    cx.payer = payer(router, cx);
    throttle(router, cx)?;
    let is_there = cx.cell.as_ref().ok_or(Fault::NoHome)?.admits(router.env.clock.now());
    if is_there { Ok(()) } else { Err(Fault::CellAway) }
}

/// Who is charged for a request: the signing account if the client's connection has proved its key, else the source address.
fn payer(router: &Router, cx: &RequestCx) -> Payer {
    let signer = cx.location.as_ref().and_then(|location| location.signer);
    let is_shown = |signer: &AccountId| router.shown.holds(cx.connection(), *signer, router.env.clock.now());
    signer.filter(is_shown).map_or(Payer::Stranger { from: Peer(cx.client).source(), names: signer }, Payer::Account)
}

/// Refuses some requests of an account if its cell refuses most of them. A setting can leave that to the cell.
fn throttle(router: &Router, cx: &mut RequestCx) -> Result<(), Fault> {
    const DRAWS: u64 = 1 << 20;
    let cell = cx.cell.as_ref().ok_or(Fault::NoHome)?;
    let location = cx.location.as_ref().ok_or(Fault::NoHome)?;
    // An unknown key is invalid or new. The cell decides.
    let Some(signer) = location.signer else { return Ok(()) };
    if !router.settings.is_on(&THROTTLE, Some(&cell.id), Some(signer)) {
        return Ok(());
    }
    let class = cx.identity.class();
    let draw = router.env.rng.below(DRAWS) as f64 / DRAWS as f64;
    let is_known = cx.payer == Payer::Account(signer);
    let counted = cell.throttle().pass(signer, is_known, class, draw, router.env.clock.now());
    let Some(counted) = counted else {
        metrics::counter!("bulkhead_router_throttled_requests_total", "cell" => cell.id.as_str().to_owned())
            .increment(1);
        return Err(Fault::Throttled);
    };
    cx.counted = counted;
    Ok(())
}

/// Learns from the answer whether the cell accepted the request, and whether it verified the signature.
pub fn learn(router: &Router, cx: &mut RequestCx, outcome: &Result<Answer, Fault>) {
    let connection = cx.connection();
    // Without slots, the request was not sent to the cell.
    let Some(slots) = &mut cx.slots else { return };
    let signer = cx.location.as_ref().and_then(|location| location.signer);
    let (Some(cell), Some(signer)) = (&cx.cell, signer) else { return };
    let now = router.env.clock.now();
    let answer = outcome.as_ref().ok().map(|answer| &answer.response);
    let status = answer.map(Response::status);
    let refused =
        answer.filter(|_| status == Some(StatusCode::SERVICE_UNAVAILABLE)).and_then(|no| refused(no.headers()));
    let is_verified = answer.is_some_and(|answer| proves_key(answer.status(), answer.headers(), refused));
    let mut is_known = cx.payer == Payer::Account(signer);
    if is_verified {
        router.shown.note(connection, signer, now);
        slots.cell.charge(Payer::Account(signer));
    } else if status == Some(StatusCode::FORBIDDEN) {
        router.shown.forget(connection);
        is_known = false;
    }
    // Too many consumers are no reason to throttle the account's uploads.
    let refused = if (is_verified || is_known) && !cx.identity.waits() { refused } else { Some(0) };
    cell.throttle().answered(signer, cx.identity.class(), cx.counted, refused, now);
}

/// Whether a cell sends this answer only if it has verified the signature. `refused` is the number of requests that a refusal stands for.
fn proves_key(status: StatusCode, answer: &HeaderMap, refused: Option<u32>) -> bool {
    let is_about_an_object =
        [StatusCode::NOT_MODIFIED, StatusCode::NOT_FOUND, StatusCode::PRECONDITION_FAILED].contains(&status);
    let is_for_signers = status.is_success() || is_about_an_object || refused.is_some_and(|requests| requests > 0);
    // A bucket that is open to everyone answers strangers too.
    is_for_signers && !answer.contains_key(headers::UNVERIFIED)
}

/// How many requests a refusal for overload counts for; `None` if it has another reason.
fn refused(refusal: &HeaderMap) -> Option<u32> {
    let stated = refusal.get(headers::REFUSED).and_then(|value| value.to_str().ok()?.parse().ok());
    (!refusal.contains_key(headers::NOT_EXECUTED)).then(|| stated.unwrap_or(1))
}

/// Takes a slot of the router and one of the cell, after releasing those that the request held.
///
/// # Errors
/// [`Fault::Overloaded`], [`Fault::CellFull`] and [`Fault::CellAway`] when there is no slot.
pub fn take_slots(router: &Router, cx: &mut RequestCx) -> Result<(), Fault> {
    cx.slots = None;
    let cell = cx.cell.as_ref().ok_or(Fault::NoHome)?;
    // The cell's slot first, so that a cell without room takes no slots from the others.
    let (share, slots) = if cx.identity.waits() {
        (cell.enter_waiting(cx.payer), &router.waiting)
    } else if cx.role == Role::Relay {
        (cell.enter_unguarded(cx.payer), &router.slots)
    } else {
        (cell.enter(cx.payer, router.env.clock.now()), &router.slots)
    };
    let share = share.map_err(|refused| match refused {
        CellRefusal::Full => Fault::CellFull,
        CellRefusal::Away => Fault::CellAway,
    })?;
    let slot = Arc::clone(slots).try_acquire_owned().map_err(|_| Fault::Overloaded)?;
    cx.slots = Some(Slots { _router: slot, cell: share });
    Ok(())
}

fn is_s3(method: &Method) -> bool {
    [Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::DELETE, Method::OPTIONS].contains(method)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn only_an_answer_to_a_verified_request_proves_a_key() {
        let unsigned =
            HeaderMap::from_iter([(headers::UNVERIFIED.parse().expect("a name"), HeaderValue::from_static("1"))]);
        for (status, refused, expected) in [
            (StatusCode::OK, None, true),
            (StatusCode::NOT_FOUND, None, true),
            (StatusCode::SERVICE_UNAVAILABLE, Some(8), true),
            (StatusCode::SERVICE_UNAVAILABLE, Some(0), false),
            (StatusCode::FORBIDDEN, None, false),
        ] {
            assert_eq!(proves_key(status, &HeaderMap::new(), refused), expected, "{status}");
            assert!(!proves_key(status, &unsigned, refused), "{status}");
        }
    }
}
