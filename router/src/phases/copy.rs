//! Copies from a bucket that another cell serves. Cells have no connections to each other, so the router gets the object from its cell. It becomes the
//! body of the request to the target's cell.

use super::{RequestCx, admit, forward, identify::Identity, locate, tries::RequestTries, vouch};
use crate::{
    Router,
    error::Fault,
    limits::STREAM_STALL_TIMEOUT,
    upstream::attempt::{Answer, Payload, Template, TryGuard},
};
use bulkhead_model::headers::{COPY, SOURCE_PREFIX};
use bulkhead_s3::Call;
use bulkhead_service::http::RequestBody;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, request::Parts, uri::PathAndQuery};

/// The source of a copy.
#[derive(Debug)]
pub struct Copied {
    /// The headers of the object, for the target's cell.
    pub headers: HeaderMap,
    /// Held until the copy has ended.
    _held: (TryGuard, Box<RequestCx>),
}

/// What the target's cell gets.
pub enum Body {
    Ready(RequestBody),
    /// Nothing: the source's cell refuses the request, and so answers the client.
    Refused(Box<Answer>),
}

/// Gets the object if the request copies one from another cell. Otherwise the body stays as it is.
///
/// # Errors
/// When the source's cell does not answer.
pub async fn run(router: &Router, head: &Parts, body: RequestBody, cx: &mut RequestCx) -> Result<Body, Fault> {
    let Some(bucket) = source_elsewhere(router, &head.headers, cx) else { return Ok(Body::Ready(body)) };
    // Boxed, so that this rare step does not enlarge the future of every request.
    Box::pin(open_source(router, head, bucket, cx)).await
}

async fn open_source(router: &Router, head: &Parts, bucket: String, cx: &mut RequestCx) -> Result<Body, Fault> {
    let mut half = RequestCx::new(router, Method::GET, head.uri.clone(), (cx.client, cx.tls), None);
    let key = cx.identity.key.clone();
    let call = Some(Call::GetObject);
    let is_below_account = cx.identity.is_below_account;
    half.identity = Identity { bucket: Some(bucket), key, call, is_below_account, ..Identity::default() };
    half.payer = cx.payer;
    locate::run(router, &mut half).await?;
    if let Some(refusal) = vouch::run(router, head, &mut half).await? {
        return Ok(Body::Refused(Box::new(refusal)));
    }
    admit::take_slots(router, &mut half)?;
    let mut headers = forward::prepare(head.headers.clone(), &half)?;
    headers.insert(COPY, HeaderValue::from_static("source"));
    let target = head.uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    // The client has signed the method too.
    let template = Template {
        method: head.method.clone(),
        target,
        headers,
        payload: Payload::Whole(Bytes::new()),
        compared: None,
    };
    let answer = RequestTries::new(&half, false, false).run(router, template, &mut half).await?;
    half.result.status = Some(answer.response.status());
    half.result.complete = true;
    if !answer.response.status().is_success() {
        return Ok(Body::Refused(Box::new(answer)));
    }
    let (object, bytes) = answer.response.into_parts();
    let mut headers = HeaderMap::from_iter([(HeaderName::from_static(COPY), HeaderValue::from_static("target"))]);
    for (name, value) in &object.headers {
        if let Ok(name) = HeaderName::try_from(format!("{SOURCE_PREFIX}{name}")) {
            headers.insert(name, value.clone());
        }
    }
    cx.copied = Some(Copied { headers, _held: (answer.held, Box::new(half)) });
    Ok(Body::Ready(RequestBody::of_answer(bytes, STREAM_STALL_TIMEOUT, router.env.clock.clone())))
}

/// The source's bucket, if another cell serves it than the target's.
pub(super) fn source_elsewhere(router: &Router, headers: &HeaderMap, cx: &RequestCx) -> Option<String> {
    let bucket = source_bucket(&cx.identity, headers)?;
    let table = router.table.load();
    // The target's cell says what is wrong with an unknown bucket.
    let home = table.accounts.get(&table.buckets.get(bucket)?)?;
    (home.cell != cx.location.as_ref()?.home.cell).then(|| bucket.to_owned())
}

/// The bucket that a request copies from.
pub(crate) fn source_bucket<'a>(identity: &Identity, headers: &'a HeaderMap) -> Option<&'a str> {
    if !matches!(identity.call, Some(Call::CopyObject | Call::UploadPartCopy)) {
        return None;
    }
    headers.get("x-amz-copy-source")?.to_str().ok().map(bucket_of)
}

/// The bucket in `x-amz-copy-source`, whose slashes may be encoded.
fn bucket_of(source: &str) -> &str {
    const SLASHES: [&str; 3] = ["/", "%2F", "%2f"];
    let source = SLASHES.iter().find_map(|slash| source.strip_prefix(slash)).unwrap_or(source);
    let end = SLASHES.iter().filter_map(|slash| source.find(slash)).min();
    &source[..end.unwrap_or(source.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bucket_of_a_source_is_found_however_it_is_encoded() {
        for source in ["/bucket/a/b", "bucket/a", "bucket%2Fa/b", "%2fbucket%2fa", "bucket"] {
            assert_eq!(bucket_of(source), "bucket", "{source}");
        }
    }
}
