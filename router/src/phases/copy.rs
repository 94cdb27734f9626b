//! Handles CopyObject and UploadPartCopy when another cell serves the source bucket. Cells have no connections to each
//! other, so the router fetches the object from the source cell and sends it as the request body to the target cell.

use super::{RequestContext, admit, attempts::RequestAttempts, forward, identify::RequestIdentity, locate, voucher};
use crate::{
    Router,
    error::RouterError,
    limits::STREAM_STALL_TIMEOUT,
    upstream::attempt::{AttemptGuard, NodeResponse, Payload, RequestTemplate},
};
use bulkhead_model::headers::{COPY_SOURCE_PREFIX, CROSS_CELL_COPY};
use bulkhead_s3::Call;
use bulkhead_service::http::RequestBody;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, request::Parts, uri::PathAndQuery};

/// The source of a copy.
#[derive(Debug)]
pub struct CopySource {
    /// The source object's headers, to be passed to the target cell.
    pub headers: HeaderMap,
    /// Keeps the request to the source cell in flight until the copy has finished.
    _guards: (AttemptGuard, Box<RequestContext>),
}

/// The result of preparing the request body for the target cell.
pub enum CopyBody {
    Ready(RequestBody),
    /// The source cell rejected the request, and its response goes to the client.
    Rejected(Box<NodeResponse>),
}

/// Fetches the object if the request copies one from another cell. Otherwise the body is unchanged.
///
/// # Errors
/// Fails if the source cell does not respond.
pub async fn run(
    router: &Router,
    head: &Parts,
    body: RequestBody,
    cx: &mut RequestContext,
) -> Result<CopyBody, RouterError> {
    let Some(bucket) = remote_source_bucket(router, &head.headers, cx) else { return Ok(CopyBody::Ready(body)) };
    // Boxed, so that this rare step does not enlarge the future of every request.
    Box::pin(open_source(router, head, bucket, cx)).await
}

async fn open_source(
    router: &Router,
    head: &Parts,
    bucket: String,
    cx: &mut RequestContext,
) -> Result<CopyBody, RouterError> {
    let mut source_cx =
        RequestContext::new(router, Method::GET, head.uri.clone(), (cx.client_address, cx.tls_version), None);
    let access_key = cx.identity.access_key.clone();
    let operation = Some(Call::GetObject);
    let host_includes_account = cx.identity.host_includes_account;
    source_cx.identity = RequestIdentity {
        bucket: Some(bucket),
        access_key,
        operation,
        host_includes_account,
        ..RequestIdentity::default()
    };
    source_cx.quota_owner = cx.quota_owner;
    locate::run(router, &mut source_cx).await?;
    if let Some(rejection) = voucher::run(router, head, &mut source_cx).await? {
        return Ok(CopyBody::Rejected(Box::new(rejection)));
    }

    admit::acquire_request_permits(router, &mut source_cx)?;
    let mut headers = forward::prepare_headers(head.headers.clone(), &source_cx)?;
    headers.insert(CROSS_CELL_COPY, HeaderValue::from_static("source"));

    let path_and_query = head.uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    // Keep the client's method, because the signature covers it.
    let template = RequestTemplate {
        method: head.method.clone(),
        path_and_query,
        headers,
        payload: Payload::Buffered(Bytes::new()),
        node_comparison_kind: None,
    };

    let response = RequestAttempts::new(&source_cx, false, false).run(router, template, &mut source_cx).await?;
    source_cx.outcome.status = Some(response.response.status());
    source_cx.outcome.is_complete = true;
    if !response.response.status().is_success() {
        return Ok(CopyBody::Rejected(Box::new(response)));
    }

    let (source_head, source_body) = response.response.into_parts();
    let mut headers =
        HeaderMap::from_iter([(HeaderName::from_static(CROSS_CELL_COPY), HeaderValue::from_static("target"))]);
    for (name, value) in &source_head.headers {
        if let Ok(name) = HeaderName::try_from(format!("{COPY_SOURCE_PREFIX}{name}")) {
            headers.insert(name, value.clone());
        }
    }

    cx.copy_source = Some(CopySource { headers, _guards: (response.guard, Box::new(source_cx)) });
    Ok(CopyBody::Ready(RequestBody::from_http_body(source_body, STREAM_STALL_TIMEOUT, router.env.clock.clone())))
}

/// Returns the source bucket if it is in a different cell than the target.
pub(super) fn remote_source_bucket(router: &Router, headers: &HeaderMap, cx: &RequestContext) -> Option<String> {
    let bucket = source_bucket(&cx.identity, headers)?;
    let table = router.routing_table.snapshot();
    // If the bucket is unknown, the target cell reports the error.
    let route = table.accounts.get(&table.buckets.get(bucket)?)?;
    (route.cell != cx.destination.as_ref()?.route.cell).then(|| bucket.to_owned())
}

/// Returns the bucket that a request copies from, if it is a copy.
pub(crate) fn source_bucket<'a>(identity: &RequestIdentity, headers: &'a HeaderMap) -> Option<&'a str> {
    if !matches!(identity.operation, Some(Call::CopyObject | Call::UploadPartCopy)) {
        return None;
    }
    headers.get("x-amz-copy-source")?.to_str().ok().map(parse_source_bucket)
}

/// Returns the bucket in an `x-amz-copy-source` value, whose slashes may be percent-encoded.
fn parse_source_bucket(source: &str) -> &str {
    const SLASHES: [&str; 3] = ["/", "%2F", "%2f"];
    let source = SLASHES.iter().find_map(|slash| source.strip_prefix(slash)).unwrap_or(source);
    let end = SLASHES.iter().filter_map(|slash| source.find(slash)).min();
    &source[..end.unwrap_or(source.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_bucket_is_parsed_in_any_encoding() {
        for source in ["/bucket/a/b", "bucket/a", "bucket%2Fa/b", "%2fbucket%2fa", "bucket"] {
            assert_eq!(parse_source_bucket(source), "bucket", "{source}");
        }
    }
}
