//! PostObject: stores the file of an HTML form.

use super::put_object::marks;
use crate::{
    answer::Answer,
    body::object_bytes,
    context::Context,
    encryption,
    error::{Code, Error},
    head::Head,
    headers::{content_headers, written},
    stated::Stated,
    xml::Xml,
};
use bulkhead_cell_ops::{
    body::{BodyError, BodyStream},
    etag, put_object,
};
use bulkhead_model::headers;
use futures::{StreamExt as _, stream};
use http::{StatusCode, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::ops::RangeInclusive;

const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let no_form =
        || Error::new(Code::PreconditionFailed, "Bucket POST must be of the enclosure-type multipart/form-data");
    let conditions = cx.form.as_ref().ok_or_else(no_form)?.check(&cx.bucket(), cx.cell().env.clock.wall())?;
    let stated = Stated::read(&cx.head)?.with_default_checksum();
    let mut body = object_bytes(cx.body.take(), cx.meter()?, stated, None)?;
    body.stream = within(body.stream, conditions.bytes);
    let headers = content_headers(&cx.head)?;
    let marks = marks(cx)?;
    let condition = Default::default();
    let encryption = encryption::wanted(&cx.head)?;
    let asked = put_object::Request { bucket: cx.bucket(), key: cx.key(), headers, condition, marks, encryption, body };
    let put = put_object::run(cx.cell(), &cx.caller()?, asked).await?;
    let etag = format!("\"{}\"", etag::show(&put.etag));
    let answer = encryption::shown(stored(cx, &etag).with(header::ETAG, etag), put.encryption.as_ref(), &cx.head);
    Ok(written(answer, put.version, put.expiry.as_ref()))
}

/// The answer that the form asks for: a redirect, or a status with or without a document.
fn stored(cx: &Context, etag: &str) -> Answer {
    let field = |name| cx.form.as_ref().and_then(|form| form.get(name)).filter(|text| !text.is_empty());
    if let Some(url) = field("success_action_redirect").or(field("redirect")) {
        let joint = if url.contains('?') { '&' } else { '?' };
        let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let url = format!("{url}{joint}bucket={}&key={}&etag={}", cx.bucket(), encode(&cx.key()), encode(etag));
        return Answer::empty(StatusCode::SEE_OTHER).with(header::LOCATION, url);
    }
    let location = location(&cx.head);
    let answer = match field("success_action_status") {
        Some("200") => Answer::empty(StatusCode::OK),
        Some("201") => {
            let document = Xml::in_namespace("PostResponse", None, |xml| {
                xml.text("Location", &location);
                xml.text("Bucket", &cx.bucket());
                xml.text("Key", &cx.key());
                xml.text("ETag", etag);
            });
            Answer { status: StatusCode::CREATED, ..Answer::document(document) }
        }
        // Also for values that S3 does not know.
        Some(_) | None => Answer::empty(StatusCode::NO_CONTENT),
    };
    answer.with(header::LOCATION, location)
}

/// The URL of the object, at the host that the client called.
fn location(head: &Head) -> String {
    let scheme = if head.headers.contains_key(headers::TLS) { "https" } else { "http" };
    let host = head.headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let bucket = head.address.bucket.as_deref().filter(|_| !head.bucket_is_in_host);
    let key = utf8_percent_encode(head.address.key.as_deref().unwrap_or_default(), PLAIN);
    let path = bucket.map_or_else(|| key.to_string(), |bucket| format!("{bucket}/{key}"));
    format!("{scheme}://{host}/{path}")
}

/// Fails if the file has fewer or more bytes than the policy allows. Its length is known only at its end.
fn within(body: BodyStream, allowed: RangeInclusive<u64>) -> BodyStream {
    Box::pin(stream::unfold(Some((body, 0)), move |state| {
        let allowed = allowed.clone();
        async move {
            let (mut body, had) = state?;
            match body.next().await {
                Some(Ok(bytes)) if had + bytes.len() as u64 > *allowed.end() => {
                    Some((Err(BodyError::TooLarge { max: *allowed.end() }), None))
                }
                Some(Ok(bytes)) => {
                    let had = had + bytes.len() as u64;
                    Some((Ok(bytes), Some((body, had))))
                }
                Some(Err(error)) => Some((Err(error), None)),
                None if had < *allowed.start() => Some((Err(BodyError::TooSmall { min: *allowed.start() }), None)),
                None => None,
            }
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[tokio::test]
    async fn a_file_has_as_many_bytes_as_the_policy_allows() {
        for (bytes, allowed, expected) in [
            (4, 4..=4, Ok(4)),
            (0, 0..=4, Ok(0)),
            (5, 0..=4, Err(BodyError::TooLarge { max: 4 })),
            (3, 4..=9, Err(BodyError::TooSmall { min: 4 })),
        ] {
            let body = stream::iter((0..bytes).map(|_| Ok(Bytes::from_static(b"x"))));
            let read: Result<Vec<Bytes>, BodyError> =
                within(Box::pin(body), allowed).collect::<Vec<_>>().await.into_iter().collect();
            assert_eq!(read.map(|read| read.len()), expected);
        }
    }
}
