//! Forwards the request to a node of its cell, retries if that is safe, and returns as soon as the response starts.

use super::{HandlerRole, RequestContext, admit, attempts::RequestAttempts};
use crate::{
    Router,
    error::RouterError,
    limits, relay,
    upstream::{
        attempt::{NodeResponse, Payload, RequestTemplate},
        body::{PrefetchedBody, StreamedBody},
        cell::BufferPermit,
        header_filter,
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
/// Fails if no attempt produced a response. Returns [`RouterError::OutcomeUnknown`] if the request may have been
/// executed.
pub async fn run(
    router: &Router,
    head: Parts,
    body: RequestBody,
    cx: &mut RequestContext,
) -> Result<NodeResponse, RouterError> {
    // A copy whose source object is in another cell does not count as a copy here, because the target cell receives it
    // like an upload.
    let is_copy_within_cell = head.headers.contains_key("x-amz-copy-source") && cx.copy_source.is_none();
    let prefers_leader = !is_copy_within_cell && !cx.identity.is_archive_request && is_small_write(&head.method, &body);
    let expects_continue = head.headers.contains_key(header::EXPECT);
    let (payload, _reservation) = read_body(router, body, expects_continue, cx).await?;
    let form_body: &[u8] = if let Payload::Buffered(bytes) = &payload { bytes } else { &[] };
    if cx.identity.operation == Some(Call::Sqs) && messaging::is_sqs_receive(&head.uri, &head.headers, form_body) {
        cx.identity.operation = Some(Call::SqsReceive);
    }

    let path_and_query = head.uri.into_parts().path_and_query.unwrap_or_else(|| PathAndQuery::from_static("/"));
    if let Some(local_cell) = router.local_cell.as_ref().filter(|_| cx.role == HandlerRole::RelayingEndpoint) {
        let template = RequestTemplate {
            method: head.method,
            path_and_query,
            headers: head.headers,
            payload,
            node_comparison_kind: None,
        };
        return Box::pin(relay::send(router, &local_cell.routers, template, None, cx)).await;
    }

    admit::acquire_request_permits(router, cx)?;
    let is_long_running =
        is_copy_within_cell || (cx.identity.is_archive_request && matches!(payload, Payload::Buffered(_)));
    let attempts = RequestAttempts::new(cx, prefers_leader, is_long_running);
    let mut headers = prepare_headers(head.headers, cx)?;

    // The body is already buffered, so `Expect: 100-continue` is of no use. Remove it, because it makes the cell close
    // the connection when it rejects the request.
    if expects_continue
        && matches!(payload, Payload::Buffered(_))
        && !may_be_signed(&header::EXPECT, &headers, &path_and_query)
    {
        headers.remove(header::EXPECT);
    }

    let template =
        RequestTemplate { method: head.method, path_and_query, headers, payload, node_comparison_kind: None };
    attempts.run(router, template, cx).await
}

/// Whether the request's signature may cover the header `name`. It is used for `Expect`, which hardly any client signs.
fn may_be_signed(name: &HeaderName, headers: &HeaderMap, path_and_query: &PathAndQuery) -> bool {
    let mentions_header = |text: &str| text.to_ascii_lowercase().contains(name.as_str());
    let authorization = headers.get(header::AUTHORIZATION).map(bulkhead_s3::credential::header_text);
    authorization.as_deref().is_some_and(mentions_header) || path_and_query.query().is_some_and(mentions_header)
}

fn is_small_write(method: &Method, body: &RequestBody) -> bool {
    let is_write = matches!(*method, Method::PUT | Method::POST | Method::DELETE);
    is_write && body.size_hint().upper().is_some_and(|bytes| bytes <= limits::SMALL_WRITE_BYTES_MAX)
}

/// Buffers a small body of known length if buffer memory is available, so that the request can be sent again. Any other
/// body is streamed once its first bytes have arrived or, with `expects_continue`, once the cell requests it.
pub(super) async fn read_body(
    router: &Router,
    body: RequestBody,
    expects_continue: bool,
    cx: &mut RequestContext,
) -> Result<(Payload, Option<BufferReservation>), RouterError> {
    if body.is_end_stream() {
        return Ok((Payload::Buffered(Bytes::new()), None));
    }

    let max_bytes =
        if cx.identity.is_messaging() { messaging::BODY_BYTES_MAX as u64 } else { limits::RESENDABLE_BODY_BYTES_MAX };
    let bufferable_len = body.size_hint().exact().filter(|bytes| *bytes <= max_bytes);
    if let Some(reservation) = bufferable_len.and_then(|bytes| reserve_buffer(router, cx, bytes)) {
        let bytes = body.collect().await.map_err(|error| client_body_error(&error))?.to_bytes();
        cx.buffered_bytes = bytes.len() as u64;
        return Ok((Payload::Buffered(bytes), Some(reservation)));
    }

    let prefetched =
        if expects_continue { Ok(PrefetchedBody::unread(body)) } else { PrefetchedBody::prefetch(body).await };
    let streamed_body = StreamedBody::new(prefetched.map_err(|error| client_body_error(&error))?);
    cx.streamed_body = Some(Arc::clone(&streamed_body));
    Ok((Payload::Streamed(streamed_body), None))
}

/// Memory reserved for a body, against both the router's limit for the cell and its total limit. It is held until the
/// response starts.
pub(super) type BufferReservation = (BufferPermit, OwnedSemaphorePermit);

fn reserve_buffer(router: &Router, cx: &RequestContext, bytes: u64) -> Option<BufferReservation> {
    let cell_permit = cx.cell.as_ref()?.reserve_buffer(cx.quota_owner, bytes)?;
    let router_permit =
        Arc::clone(&router.buffer_byte_permits).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()?;
    Some((cell_permit, router_permit))
}

/// Builds the headers of the request for the cell.
///
/// # Errors
/// Fails if the cell is not known, or the host matches no website.
pub(super) fn prepare_headers(mut headers: HeaderMap, cx: &RequestContext) -> Result<HeaderMap, RouterError> {
    header_filter::strip_forbidden_client_headers(&mut headers);
    header_filter::add_cell_headers(
        &mut headers,
        cx.request_id,
        cx.client_info(),
        cx.destination.as_ref().ok_or(RouterError::UnknownCell)?,
    );

    if cx.identity.host_includes_account {
        headers.insert(headers::VIA_ACCOUNT_DNS_NAME, HeaderValue::from_static("1"));
    }

    if let Some(bucket) = cx.identity.bucket.as_ref().filter(|_| cx.identity.is_for_website) {
        let bucket = HeaderValue::try_from(bucket)
            .map_err(|_| RouterError::Malformed("The host name does not match any bucket website."))?;
        headers.insert(headers::WEBSITE_BUCKET, bucket);
    }

    if cx.streamed_body.is_some() && cx.is_via_endpoint() {
        headers.insert(headers::VIA_CELL_ENDPOINT, HeaderValue::from_static("1"));
    }
    if cx.maybe_executed_in().is_some() {
        headers.insert(headers::RETRY_OF_UNKNOWN_OUTCOME, HeaderValue::from_static("1"));
    }
    if let Some(voucher) = &cx.voucher {
        headers.insert(headers::KEY_VOUCHER, voucher.text.clone());
    }

    if let Some(copy_source) = &cx.copy_source {
        // Remove the client's `Content-Length`, which describes its empty body and not the source object.
        headers.remove(header::CONTENT_LENGTH);
        headers.extend(copy_source.headers.clone());
    }

    trace_context::inject(&cx.span, &mut headers);
    Ok(headers)
}

pub(crate) fn client_body_error(error: &BodyError) -> RouterError {
    match error {
        BodyError::Stalled(_) | BodyError::TooSlow => RouterError::BodyStalled,
        BodyError::ReadFailed(_) => RouterError::BodyIncomplete,
    }
}
