//! Forwards the request to a node of its cell, retries if that is safe, and returns as soon as the answer begins.

use super::{RequestCx, Role, admit, tries::RequestTries};
use crate::{
    Router,
    error::Fault,
    limits, relay,
    upstream::{
        attempt::{Answer, Payload, Template},
        body::{Begun, Source},
        cell::Hold,
        head,
    },
};
use bulkhead_model::headers;
use bulkhead_s3::{Call, messaging};
use bulkhead_service::{
    http::{BodyError, RequestBody},
    telemetry::trace_context,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header, request::Parts, uri::PathAndQuery};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Forwards the request.
///
/// # Errors
/// When no try brought an answer. [`Fault::OutcomeUnknown`] when the request may have been executed.
pub async fn run(router: &Router, head: Parts, body: RequestBody, cx: &mut RequestCx) -> Result<Answer, Fault> {
    // Where the object comes from another cell, the cell gets it like an upload.
    let is_copy = head.headers.contains_key("x-amz-copy-source") && cx.copied.is_none();
    let prefers_leader = !is_copy && !cx.identity.is_of_archives && is_small_write(&head.method, &body);
    let asks_first = head.headers.contains_key(header::EXPECT);
    let (payload, _held) = read(router, body, asks_first, cx).await?;
    let form: &[u8] = if let Payload::Whole(bytes) = &payload { bytes } else { &[] };
    if cx.identity.call == Some(Call::Sqs) && messaging::is_receive(&head.uri, &head.headers, form) {
        cx.identity.call = Some(Call::SqsReceive);
    }
    let target = head.uri.into_parts().path_and_query.unwrap_or_else(|| PathAndQuery::from_static("/"));
    if let Some(own) = router.endpoint.as_ref().filter(|_| cx.role == Role::Relay) {
        let template = Template { method: head.method, target, headers: head.headers, payload, compared: None };
        return Box::pin(relay::send(router, &own.routers, template, None, cx)).await;
    }
    admit::take_slots(router, cx)?;
    let takes_long = is_copy || (cx.identity.is_of_archives && matches!(payload, Payload::Whole(_)));
    let tries = RequestTries::new(cx, prefers_leader, takes_long);
    let mut headers = prepare(head.headers, cx)?;
    // The body is buffered. If the cell were asked first, it would close the connection when it refuses.
    if asks_first && matches!(payload, Payload::Whole(_)) && !is_signed(&header::EXPECT, &headers, &target) {
        headers.remove(header::EXPECT);
    }
    let template = Template { method: head.method, target, headers, payload, compared: None };
    tries.run(router, template, cx).await
}

/// Whether the signature may cover a header. Hardly any client signs `Expect`.
fn is_signed(name: &HeaderName, headers: &HeaderMap, target: &PathAndQuery) -> bool {
    let names_it = |text: &str| text.to_ascii_lowercase().contains(name.as_str());
    let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    authorization.is_some_and(names_it) || target.query().is_some_and(names_it)
}

fn is_small_write(method: &Method, body: &RequestBody) -> bool {
    let changes = matches!(*method, Method::PUT | Method::POST | Method::DELETE);
    changes && body.size_hint().upper().is_some_and(|bytes| bytes <= limits::SMALL_WRITE_BYTES_MAX)
}

/// Buffers a small body of known length if there is room, so that the request can be sent again. Any other body is streamed
/// once its first bytes have arrived, or, if the client `asks_first`, when the cell wants it.
async fn read(
    router: &Router,
    body: RequestBody,
    asks_first: bool,
    cx: &mut RequestCx,
) -> Result<(Payload, Option<Room>), Fault> {
    if body.is_end_stream() {
        return Ok((Payload::Whole(Bytes::new()), None));
    }
    let max = if cx.identity.is_messaging() { messaging::BODY_BYTES_MAX as u64 } else { limits::REPLAY_BODY_BYTES_MAX };
    let small = body.size_hint().exact().filter(|bytes| *bytes <= max);
    if let Some(room) = small.and_then(|bytes| room(router, cx, bytes)) {
        let bytes = body.collect().await.map_err(|error| clients_fault(&error))?.to_bytes();
        cx.held = bytes.len() as u64;
        return Ok((Payload::Whole(bytes), Some(room)));
    }
    let begun = if asks_first { Ok(Begun::untouched(body)) } else { Begun::of(body).await };
    let source = Source::new(begun.map_err(|error| clients_fault(&error))?);
    cx.source = Some(Arc::clone(&source));
    Ok((Payload::Streamed(source), None))
}

/// Memory for a body, from the cell's share and the router's. Held until the answer begins.
type Room = (Hold, OwnedSemaphorePermit);

fn room(router: &Router, cx: &RequestCx, bytes: u64) -> Option<Room> {
    let of_cell = cx.cell.as_ref()?.hold(cx.payer, bytes)?;
    let of_router = Arc::clone(&router.held_bytes).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()?;
    Some((of_cell, of_router))
}

/// The head of the request for the cell.
///
/// # Errors
/// When the cell is not known, or the host names no website.
pub(super) fn prepare(mut headers: HeaderMap, cx: &RequestCx) -> Result<HeaderMap, Fault> {
    head::from_client(&mut headers);
    head::for_cell(&mut headers, cx.request, cx.sender(), cx.location.as_ref().ok_or(Fault::NoHome)?);
    if cx.identity.is_below_account {
        headers.insert(headers::ACCOUNT_HOST, HeaderValue::from_static("1"));
    }
    if let Some(bucket) = cx.identity.bucket.as_ref().filter(|_| cx.identity.is_for_website) {
        let bucket = HeaderValue::try_from(bucket)
            .map_err(|_| Fault::Malformed("The host name does not match any bucket website."))?;
        headers.insert(headers::WEBSITE, bucket);
    }
    if cx.source.is_some() && cx.is_via_endpoint() {
        headers.insert(headers::VIA_ENDPOINT, HeaderValue::from_static("1"));
    }
    if cx.unsettled_at().is_some() {
        headers.insert(headers::UNSETTLED, HeaderValue::from_static("1"));
    }
    if let Some(voucher) = &cx.voucher {
        headers.insert(headers::VOUCHER, voucher.clone());
    }
    if let Some(copied) = &cx.copied {
        // The client's request had no body, so its length is not that of the object.
        headers.remove(header::CONTENT_LENGTH);
        headers.extend(copied.headers.clone());
    }
    trace_context::inject(&cx.span, &mut headers);
    Ok(headers)
}

pub(crate) fn clients_fault(error: &BodyError) -> Fault {
    match error {
        BodyError::Stalled(_) | BodyError::TooSlow => Fault::BodyStalled,
        BodyError::Broken(_) => Fault::BodyBroken,
    }
}
