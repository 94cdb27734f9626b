//! Builds responses: adds the headers that S3 always sends, turns errors into S3's XML, and omits the body where HTTP allows none.

use super::{
    context::{Answered, Context, End},
    denials,
    error::{Code, Error},
    kms,
    late::{Late, Next, after_declaration},
    query, sns, sqs,
    xml::Xml,
};
use bulkhead_cell_ops::download_body::ReadStream;
use bulkhead_model::{CellId, NodeId, headers};
use bulkhead_policy::Caller;
use bulkhead_s3::Call;
use bulkhead_service::http::Boxed;
use bytes::Bytes;
use futures::StreamExt as _;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use std::{
    pin::Pin,
    task::{self, Poll, ready},
};

/// The response of a successful call.
pub struct Answer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub content: Content,
}

pub enum Content {
    Whole(Bytes),
    Stream(ReadStream),
    Late(Late),
}

impl Answer {
    /// A response without headers or body.
    pub fn empty(status: StatusCode) -> Self {
        Self { status, headers: HeaderMap::new(), content: Content::Whole(Bytes::new()) }
    }

    /// `200` with an XML body.
    pub fn document(text: String) -> Self {
        let answer = Self { content: Content::Whole(text.into()), ..Self::empty(StatusCode::OK) };
        answer.with(header::CONTENT_TYPE, "application/xml")
    }

    /// Adds a header, or omits it if its value is not valid: clients can do without.
    #[must_use]
    pub fn with(mut self, name: HeaderName, value: impl TryInto<HeaderValue>) -> Self {
        if let Ok(value) = value.try_into() {
            self.headers.insert(name, value);
        }
        self
    }
}

/// The names of a node in its responses.
pub struct NodeHeaders {
    /// `x-amz-id-2`, `HostId`
    pub host_id: String,
    host_id_header: HeaderValue,
    /// `x-bulkhead-node`
    leader: HeaderValue,
    follower: HeaderValue,
}

impl NodeHeaders {
    pub fn new(cell: &CellId, node: NodeId) -> Self {
        // Digits, letters, dashes, spaces and slashes.
        let header = |text: &str| HeaderValue::try_from(text).expect("names of cells and nodes are ASCII");
        let host_id = format!("{cell}/{node}");
        let host_id_header = header(&host_id);
        Self {
            host_id,
            host_id_header,
            leader: header(&format!("{node} leader")),
            follower: header(&format!("{node} follower")),
        }
    }
}

/// Builds the response. The request is recorded when the response has ended.
pub fn complete(mut cx: Box<Context>, outcome: Result<Answer, Error>) -> Response<ResponseBody> {
    let id = cx.id.to_string();
    let is_head = cx.head.method == Method::HEAD;
    let reason = outcome.as_ref().err().and_then(|error| error.reason);
    if let Some(reason) = reason {
        metrics::counter!("bulkhead_s3_refusals_total", "reason" => reason.name()).increment(1);
    }
    let (code, answer) = match outcome {
        Ok(answer) => (None, answer),
        Err(error) => (Some(error.code), in_protocol(&cx, denials::explain_in_header(&cx, error), &id)),
    };
    let failed = code.is_some_and(is_our_fault) && !answer.headers.contains_key(headers::NOT_EXECUTED);
    // A request that was refused before its execution says nothing about the health of the cell.
    if failed || (cx.admitted.is_some() && code != Some(Code::SlowDown)) {
        cx.front.cell.admission.answered(failed);
    }
    let Answer { status, headers, content } = answer;
    let at = cx.front.cell.env.clock.now();
    let stated = headers.get(header::CONTENT_LENGTH).and_then(|len| len.to_str().ok()?.parse().ok());
    let whole =
        headers.get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok()?.rsplit_once('/')?.1.parse().ok());
    let uncertain = failed || matches!(content, Content::Late(_));
    cx.answered = Answered { status, code, reason, at, object_len: whole.or(stated), uncertain, ..cx.answered };
    let names = &cx.front.names;
    let node = if cx.front.cell.index.replica().is_leader() { &names.leader } else { &names.follower };
    let own = [
        ("x-amz-request-id", HeaderValue::try_from(id).expect("hex digits")),
        ("x-amz-id-2", names.host_id_header.clone()),
        (headers::NODE, node.clone()),
    ];
    let mut response = Response::new(());
    *response.status_mut() = status;
    if code.is_none() && matches!(cx.called, Some((Call::ListenBucketNotification, _))) {
        response.extensions_mut().insert(bulkhead_service::http::Pausable);
    }
    *response.headers_mut() = headers;
    response.headers_mut().extend(own.map(|(name, value)| (HeaderName::from_static(name), value)));
    if cx.identity == Caller::Anonymous {
        response.headers_mut().insert(headers::UNVERIFIED, HeaderValue::from_static("1"));
    }
    if cx.head.method != Method::OPTIONS && cx.head.headers.contains_key(header::ORIGIN) {
        response.headers_mut().extend(cx.front.cors_headers(&cx.head));
    }
    let left = match &content {
        _ if is_head => Some(0),
        Content::Whole(bytes) => Some(bytes.len() as u64),
        Content::Stream(_) | Content::Late(_) => stated,
    };
    response.map(|()| ResponseBody { content, left, cx })
}

/// An error in the protocol of the request's service.
fn in_protocol(cx: &Context, error: Error, id: &str) -> Answer {
    match cx.head.call() {
        Ok(call) if call.is_identity_query() => query::refusal(error, id),
        Ok(Call::KeyManagement) => kms::refusal(error, id),
        Ok(Call::Sqs) => sqs::refusal(error, &cx.head, id),
        Ok(Call::Sns) => sns::refusal(error, id),
        Ok(_) | Err(_) => {
            let has_body = cx.head.method != Method::HEAD && error.code != Code::NotModified;
            refusal(error, has_body.then(|| (cx.head.uri.path(), id, &*cx.front.names.host_id)))
        }
    }
}

/// An error as a response. `document` has the path, request id and host id for its XML body.
fn refusal(error: Error, document: Option<(&str, &str, &str)>) -> Answer {
    let Error { code, message, headers, .. } = error;
    let mut answer = match document {
        None => Answer::empty(code.status()),
        Some((path, request, host)) => Answer::document(Xml::in_namespace("Error", None, |xml| {
            xml.text("Code", code.name());
            xml.readable("Message", &message);
            xml.readable("Resource", path);
            xml.text("RequestId", request);
            xml.text("HostId", host);
        })),
    };
    answer.status = code.status();
    answer.headers.extend(headers);
    answer
}

/// Whether an error is a failure of the cell, and not load shedding, a missing feature or a lack of storage.
pub fn is_our_fault(code: Code) -> bool {
    code.status().is_server_error()
        && !matches!(code, Code::SlowDown | Code::NotImplemented | Code::InsufficientStorage)
}

/// The body of a response.
pub struct ResponseBody {
    content: Content,
    /// Remaining bytes, if known. The connection does not poll for the end of a body whose length it knows.
    left: Option<u64>,
    cx: Box<Context>,
}

impl ResponseBody {
    /// Takes the outcome of work that ended after the response had begun. The request is recorded with the error's own status.
    fn take_late(&mut self, outcome: Result<Answer, Error>) {
        let cx = &mut self.cx;
        cx.answered.uncertain =
            outcome.as_ref().is_err_and(|error| is_our_fault(error.code) && !error.is_not_executed());
        let answer = outcome.unwrap_or_else(|error| {
            let code = error.code;
            cx.answered = Answered { status: code.status(), code: Some(code), reason: error.reason, ..cx.answered };
            if is_our_fault(code) {
                cx.front.cell.admission.answered(true);
            }
            refusal(error, Some((cx.head.uri.path(), &cx.id.to_string(), &cx.front.names.host_id)))
        });
        self.content = match answer.content {
            Content::Whole(document) => Content::Whole(after_declaration(document)),
            other => other,
        };
        self.left = self.size_hint().exact();
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Boxed;

    fn poll_frame(mut self: Pin<&mut Self>, task: &mut task::Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Boxed>>> {
        let polled = match &mut self.content {
            Content::Whole(bytes) if bytes.is_empty() => Poll::Ready(None),
            Content::Whole(bytes) => Poll::Ready(Some(Ok(std::mem::take(bytes)))),
            Content::Stream(stream) => stream.poll_next_unpin(task),
            Content::Late(late) => match ready!(late.poll_next(task)) {
                Next::Filler(text) => Poll::Ready(Some(Ok(Bytes::from_static(text.as_bytes())))),
                Next::Ended(outcome) => {
                    self.take_late(outcome);
                    return self.poll_frame(task);
                }
            },
        };
        match polled {
            Poll::Ready(Some(Ok(bytes))) => {
                let sent = bytes.len() as u64;
                self.cx.answered.sent += sent;
                if let Some(meter) = &self.cx.meter {
                    meter.sent(sent);
                }
                self.left = self.left.map(|left| left.saturating_sub(sent));
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            Poll::Ready(Some(Err(error))) => {
                tracing::warn!(%error, "a response was aborted: the rest of its body cannot be read");
                self.cx.answered.end = End::Failed;
                Poll::Ready(Some(Err(error.into())))
            }
            Poll::Ready(None) => {
                self.left = Some(0);
                Poll::Ready(None)
            }
            Poll::Pending => Poll::Pending,
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.content, Content::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Content::Stream(_) | Content::Late(_) => self.left.map_or_else(SizeHint::default, SizeHint::with_exact),
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        if self.left == Some(0) && self.cx.answered.end == End::Dropped {
            self.cx.answered.end = End::Whole;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(answer: &Answer) -> String {
        let Content::Whole(bytes) = &answer.content else { panic!("an error is no stream") };
        String::from_utf8(bytes.to_vec()).expect("UTF-8")
    }

    #[test]
    fn an_error_is_the_document_that_s3_sends() {
        let error = Error::new(Code::NoSuchKey, "no <such> key").retry_after(3);
        let answer = refusal(error, Some(("/bucket/a&b'c", "AB", "c1/1")));
        assert_eq!((answer.status.as_u16(), &answer.headers["retry-after"]), (404, &HeaderValue::from_static("3")));
        assert_eq!(
            text(&answer),
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>NoSuchKey</Code><Message>no &lt;such&gt; key</Message>\
             <Resource>/bucket/a&amp;b'c</Resource><RequestId>AB</RequestId><HostId>c1/1</HostId></Error>"
        );
        assert_eq!(text(&refusal(Code::NoSuchKey.into(), None)), "");
    }

    #[test]
    fn a_cell_fails_by_errors_of_its_own_and_not_by_what_it_cannot_take() {
        for code in [Code::InternalError, Code::ServiceUnavailable] {
            assert!(is_our_fault(code), "{code:?}");
        }
        for code in [Code::SlowDown, Code::NotImplemented, Code::InsufficientStorage, Code::NoSuchKey] {
            assert!(!is_our_fault(code), "{code:?}");
        }
    }
}
