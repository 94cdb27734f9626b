//! Builds responses: adds the headers that S3 always sends, turns errors into S3's XML, and omits the body where HTTP
//! allows none.

use super::{
    context::{RequestContext, ResponseEnd, ResponseState},
    denials,
    error::{Code, Error},
    keepalive::{KeepAliveBody, KeepAliveEvent, strip_xml_declaration},
    kms, minio_admin, query, sns, sqs,
    xml::XmlWriter,
};
use bulkhead_cell_ops::download_body::ReadStream;
use bulkhead_model::{CellId, NodeId, headers};
use bulkhead_policy::Caller;
use bulkhead_s3::Call;
use bulkhead_service::http::BoxError;
use bytes::Bytes;
use futures::StreamExt as _;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use http_body::{Body, Frame, SizeHint};
use std::{
    pin::Pin,
    task::{self, Poll, ready},
};

/// The response of a successful call.
pub struct Reply {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub content: ReplyContent,
}

pub enum ReplyContent {
    Buffered(Bytes),
    Stream(ReadStream),
    Deferred(KeepAliveBody),
}

impl Reply {
    /// A response without headers or body.
    pub fn empty(status: StatusCode) -> Self {
        Self { status, headers: HeaderMap::new(), content: ReplyContent::Buffered(Bytes::new()) }
    }

    /// `200` with an XML body.
    pub fn xml(text: String) -> Self {
        let reply = Self { content: ReplyContent::Buffered(text.into()), ..Self::empty(StatusCode::OK) };
        reply.with_header(header::CONTENT_TYPE, "application/xml")
    }

    /// `200` with a JSON body.
    pub fn json(document: &impl serde::Serialize) -> Result<Self, Error> {
        let body = serde_json::to_string(document).map_err(|_| Code::InternalError)?;
        Ok(Self::xml(body).with_header(header::CONTENT_TYPE, "application/json"))
    }

    /// Adds a header. An invalid value is omitted, because clients can manage without the header.
    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: impl AsRef<[u8]>) -> Self {
        if let Ok(value) = HeaderValue::from_bytes(value.as_ref()) {
            self.headers.insert(name, value);
        }
        self
    }
}

/// The header values that identify this node in its responses.
pub struct NodeHeaders {
    /// The value of the `x-amz-id-2` header, and of `HostId` in error documents.
    pub host_id: String,
    host_id_header: HeaderValue,
    /// The values of the `x-bulkhead-node` header for the two Raft roles.
    leader_header: HeaderValue,
    follower_header: HeaderValue,
}

impl NodeHeaders {
    pub fn new(cell: &CellId, node: NodeId) -> Self {
        // The values contain only digits, letters, dashes, spaces and slashes.
        let header = |text: &str| HeaderValue::try_from(text).expect("names of cells and nodes are ASCII");
        let host_id = format!("{cell}/{node}");
        let host_id_header = header(&host_id);
        Self {
            host_id,
            host_id_header,
            leader_header: header(&format!("{node} leader")),
            follower_header: header(&format!("{node} follower")),
        }
    }
}

fn with_cause_of_full_disks(cx: &RequestContext, error: Error) -> Error {
    error.with_cause_of_full_disks(|| cx.api.node.chunks.upload_pacer().pace().waits_for_space)
}

/// Builds the HTTP response. The request is logged and counted later, when the response body is dropped.
pub fn build_response(mut cx: Box<RequestContext>, outcome: Result<Reply, Error>) -> Response<ResponseBody> {
    let request_id = cx.request_id.to_string();
    let is_head = cx.head.method == Method::HEAD;
    let outcome = outcome.map_err(|error| with_cause_of_full_disks(&cx, error));
    let rejection_reason = outcome.as_ref().err().and_then(|error| error.rejection_reason);
    if let Some(reason) = rejection_reason {
        metrics::counter!("bulkhead_s3_refusals_total", "reason" => reason.name()).increment(1);
    }

    let (code, reply) = match outcome {
        Ok(reply) => (None, reply),
        Err(error) => (Some(error.code), service_error_reply(&cx, denials::explain_in_header(&cx, error), &request_id)),
    };

    let counts_as_cell_failure =
        code.is_some_and(is_cell_failure) && !reply.headers.contains_key(headers::NOT_EXECUTED);
    // Update the cell's failure rate. Requests that were rejected before execution are left out, because they do not
    // indicate whether the cell is healthy.
    if counts_as_cell_failure || (cx.admitted_request.is_some() && code != Some(Code::SlowDown)) {
        cx.api.node.admission.record_completed(counts_as_cell_failure);
    }

    let Reply { status, headers, content } = reply;
    let now = cx.api.node.env.clock.now();
    let content_length = headers.get(header::CONTENT_LENGTH).and_then(|len| len.to_str().ok()?.parse().ok());
    let object_len_from_range =
        headers.get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok()?.rsplit_once('/')?.1.parse().ok());
    let is_outcome_unknown = counts_as_cell_failure || matches!(content, ReplyContent::Deferred(_));

    cx.response_state = ResponseState {
        status,
        error_code: code,
        rejection_reason,
        ready_at: now,
        object_len: object_len_from_range.or(content_length),
        is_outcome_unknown,
        ..cx.response_state
    };

    let node_header_values = &cx.api.node_headers;
    let node_header = if cx.api.node.index.replica().is_leader() {
        &node_header_values.leader_header
    } else {
        &node_header_values.follower_header
    };

    let standard_headers = [
        ("x-amz-request-id", HeaderValue::try_from(request_id).expect("hex digits")),
        ("x-amz-id-2", node_header_values.host_id_header.clone()),
        (headers::NODE, node_header.clone()),
    ];

    let mut response = Response::new(());
    *response.status_mut() = status;
    if code.is_none() && cx.identified_call.is_some_and(|(call, _)| call.is_event_stream()) {
        response.extensions_mut().insert(bulkhead_service::http::AllowReadPauses);
    }

    *response.headers_mut() = headers;
    response.headers_mut().extend(standard_headers.map(|(name, value)| (HeaderName::from_static(name), value)));
    if cx.identity == Caller::Anonymous {
        response.headers_mut().insert(headers::SIGNATURE_UNVERIFIED, HeaderValue::from_static("1"));
    }
    if cx.head.method != Method::OPTIONS && cx.head.headers.contains_key(header::ORIGIN) {
        response.headers_mut().extend(cx.api.cors_headers(&cx.head));
    }

    let remaining_bytes = match &content {
        _ if is_head => Some(0),
        ReplyContent::Buffered(bytes) => Some(bytes.len() as u64),
        ReplyContent::Stream(_) | ReplyContent::Deferred(_) => content_length,
    };

    response.map(|()| ResponseBody { content, remaining_bytes, cx })
}

/// Formats an error in the protocol of the request's service.
fn service_error_reply(cx: &RequestContext, error: Error, request_id: &str) -> Reply {
    match cx.head.identify_call() {
        Ok(call) if call.is_iam_or_sts() => query::error_reply(error, request_id),
        Ok(Call::KeyManagement) => kms::error_reply(error, request_id),
        Ok(Call::MinioAdmin) => minio_admin::error_reply(error, request_id),
        Ok(Call::Sqs) => sqs::error_reply(error, &cx.head, request_id),
        Ok(Call::Sns) => sns::error_reply(error, request_id),
        Ok(_) | Err(_) => {
            let has_body = cx.head.method != Method::HEAD && error.code != Code::NotModified;
            error_reply(error, has_body.then(|| (cx.head.uri.path(), request_id, &*cx.api.node_headers.host_id)))
        }
    }
}

/// Converts an error into a response. `body_fields` holds the path, request id and host id for its XML body.
fn error_reply(error: Error, body_fields: Option<(&str, &str, &str)>) -> Reply {
    let Error { code, message, headers, .. } = error;
    let mut reply = match body_fields {
        None => Reply::empty(code.status()),
        Some((path, request_id, host_id)) => Reply::xml(XmlWriter::document_in_namespace("Error", None, |xml| {
            xml.text("Code", code.name());
            xml.sanitized_text("Message", &message);
            xml.sanitized_text("Resource", path);
            xml.text("RequestId", request_id);
            xml.text("HostId", host_id);
        })),
    };

    reply.status = code.status();
    reply.headers.extend(headers);
    reply
}

/// Whether an error is a failure of the cell, and not load shedding, a missing feature or a lack of storage.
pub fn is_cell_failure(code: Code) -> bool {
    code.status().is_server_error()
        && !matches!(code, Code::SlowDown | Code::NotImplemented | Code::InsufficientStorage)
}

/// The body of a response.
pub struct ResponseBody {
    content: ReplyContent,
    /// The number of bytes left to send, if known. It is used to detect a complete response, because the connection
    /// stops polling once it has sent a body of known length.
    remaining_bytes: Option<u64>,
    cx: Box<RequestContext>,
}

impl ResponseBody {
    /// Applies the outcome of an operation that finished after the response headers were sent. If it failed, the
    /// request is logged with the error's status, although the client has already received a success status.
    fn apply_late_outcome(&mut self, outcome: Result<Reply, Error>) {
        let cx = &mut self.cx;
        cx.response_state.is_outcome_unknown =
            outcome.as_ref().is_err_and(|error| is_cell_failure(error.code) && !error.is_not_executed());

        let reply = outcome.unwrap_or_else(|error| {
            let error = with_cause_of_full_disks(cx, error);
            let code = error.code;
            cx.response_state = ResponseState {
                status: code.status(),
                error_code: Some(code),
                rejection_reason: error.rejection_reason,
                ..cx.response_state
            };
            if is_cell_failure(code) {
                cx.api.node.admission.record_completed(true);
            }
            error_reply(error, Some((cx.head.uri.path(), &cx.request_id.to_string(), &cx.api.node_headers.host_id)))
        });

        self.content = match reply.content {
            ReplyContent::Buffered(document) => ReplyContent::Buffered(strip_xml_declaration(document)),
            other => other,
        };
        self.remaining_bytes = self.size_hint().exact();
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        task_cx: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let poll_result = match &mut self.content {
            ReplyContent::Buffered(bytes) if bytes.is_empty() => Poll::Ready(None),
            ReplyContent::Buffered(bytes) => Poll::Ready(Some(Ok(std::mem::take(bytes)))),
            ReplyContent::Stream(stream) => stream.poll_next_unpin(task_cx),
            ReplyContent::Deferred(keep_alive_body) => match ready!(keep_alive_body.poll_next(task_cx)) {
                KeepAliveEvent::Filler(text) => Poll::Ready(Some(Ok(Bytes::from_static(text.as_bytes())))),
                KeepAliveEvent::Finished(outcome) => {
                    self.apply_late_outcome(outcome);
                    return self.poll_frame(task_cx);
                }
            },
        };

        match poll_result {
            Poll::Ready(Some(Ok(bytes))) => {
                let sent_bytes = bytes.len() as u64;
                self.cx.response_state.bytes_sent += sent_bytes;
                if let Some(meter) = &self.cx.traffic_meter {
                    meter.record_sent(sent_bytes);
                }
                self.remaining_bytes = self.remaining_bytes.map(|remaining| remaining.saturating_sub(sent_bytes));
                Poll::Ready(Some(Ok(Frame::data(bytes))))
            }
            Poll::Ready(Some(Err(error))) => {
                tracing::warn!(%error, "a response was aborted: the rest of its body cannot be read");
                self.cx.response_state.end = ResponseEnd::Failed;
                Poll::Ready(Some(Err(error.into())))
            }
            Poll::Ready(None) => {
                self.remaining_bytes = Some(0);
                Poll::Ready(None)
            }
            Poll::Pending => Poll::Pending,
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(&self.content, ReplyContent::Buffered(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            ReplyContent::Buffered(bytes) => SizeHint::with_exact(bytes.len() as u64),
            ReplyContent::Stream(_) | ReplyContent::Deferred(_) => {
                self.remaining_bytes.map_or_else(SizeHint::default, SizeHint::with_exact)
            }
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        if self.remaining_bytes == Some(0) && self.cx.response_state.end == ResponseEnd::Disconnected {
            self.cx.response_state.end = ResponseEnd::Complete;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body_text(reply: &Reply) -> String {
        let ReplyContent::Buffered(bytes) = &reply.content else { panic!("an error response must be buffered") };
        String::from_utf8(bytes.to_vec()).expect("UTF-8")
    }

    #[test]
    fn error_body_matches_s3_format() {
        let error = Error::new(Code::NoSuchKey, "no <such> key").with_retry_after(3);
        let reply = error_reply(error, Some(("/bucket/a&b'c", "AB", "c1/1")));
        assert_eq!((reply.status.as_u16(), &reply.headers["retry-after"]), (404, &HeaderValue::from_static("3")));
        assert_eq!(
            body_text(&reply),
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>NoSuchKey</Code><Message>no &lt;such&gt; \
             key</Message><Resource>/bucket/a&amp;b'c</Resource><RequestId>AB</RequestId><HostId>c1/1</HostId></Error>"
        );

        assert_eq!(body_text(&error_reply(Code::NoSuchKey.into(), None)), "");
    }

    #[test]
    fn only_server_faults_count_as_cell_failures() {
        for code in [Code::InternalError, Code::ServiceUnavailable] {
            assert!(is_cell_failure(code), "{code:?}");
        }
        for code in [Code::SlowDown, Code::NotImplemented, Code::InsufficientStorage, Code::NoSuchKey] {
            assert!(!is_cell_failure(code), "{code:?}");
        }
    }
}
