//! Errors that the router answers with by itself, as S3's XML with S3's codes, or in the form of the service that the request is for.

use bulkhead_model::{RequestId, refusal::Reason};
use bulkhead_s3::{
    kms,
    messaging::{self, Service},
};
use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};
use std::fmt::Write as _;

/// Whose fault an error is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Client,
    Router,
    Cell,
}

impl Side {
    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Router => "router",
            Self::Cell => "cell",
        }
    }
}

/// Why the router answers a request by itself. The request was not executed, except where a variant says so.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("{0}")]
    Malformed(&'static str),
    #[error("The AWS Access Key Id you provided does not exist in our records.")]
    UnknownKey,
    #[error("Access Denied")]
    Anonymous,
    /// The role that a request without a signature names is in no account.
    #[error("Not authorized to perform sts:AssumeRoleWithWebIdentity")]
    UnknownRole,
    /// An action of STS, by its name.
    #[error("The action {0} is not implemented.")]
    Unbuilt(&'static str),
    #[error("The specified bucket does not exist")]
    UnknownBucket,
    #[error("The specified method is not allowed against this resource.")]
    Method,
    #[error("Your proposed upload exceeds the maximum allowed size")]
    TooLarge,
    #[error("The cell that serves your account is not known at the moment. Please try again.")]
    NoHome,
    /// The table may be outdated, so what is missing in it may exist.
    #[error("The service is temporarily unable to look up this bucket or access key. Please try again.")]
    Unsure,
    /// A cell endpoint has to relay the request, and no router accepts it.
    #[error("This endpoint needs a router to serve the request, but no router is available. Please try again.")]
    NoRouter,
    #[error("Please reduce your request rate.")]
    Overloaded,
    /// Only for requests that wait for messages.
    #[error("The server is shutting down. Please try again.")]
    Stopping,
    #[error("Your socket connection to the server was not read from or written to within the timeout period.")]
    BodyStalled,
    #[error("The request body terminated unexpectedly")]
    BodyBroken,
    #[error("No node that serves your account can be reached. Please try again.")]
    Unreachable,
    /// The circuit breaker of the cell is open, or half-open without room.
    #[error("The cell that serves your account is not available at the moment. Please try again.")]
    CellAway,
    /// The cell's slots in this router are taken, or the account's part of them.
    #[error("Please reduce your request rate.")]
    CellFull,
    /// The cell has refused most of the account's recent requests.
    #[error("Please reduce your request rate.")]
    Throttled,
    /// The account is between two cells, and the request could not wait for it.
    #[error("Please reduce your request rate.")]
    Moving,
    #[error("The cell that serves your account sent an invalid response. Please try again.")]
    Garbled,
    /// The request may have been executed.
    #[error("The outcome of the request is not known: it may have succeeded. Please try again.")]
    OutcomeUnknown,
}

impl Fault {
    /// The reason, if the request is refused for load or because its cell is not available.
    pub fn reason(self) -> Option<Reason> {
        match self {
            Self::Overloaded => Some(Reason::RouterBusy),
            Self::CellFull => Some(Reason::CellSlots),
            Self::CellAway => Some(Reason::CellUnavailable),
            Self::Throttled => Some(Reason::Throttled),
            Self::Moving => Some(Reason::AccountMoves),
            _ => None,
        }
    }

    /// Whose fault it is.
    pub fn side(self) -> Side {
        match self {
            Self::Malformed(_)
            | Self::UnknownKey
            | Self::Anonymous
            | Self::UnknownRole
            | Self::Unbuilt(_)
            | Self::UnknownBucket
            | Self::Method
            | Self::TooLarge
            | Self::BodyStalled
            | Self::BodyBroken => Side::Client,
            Self::NoHome | Self::Unsure | Self::NoRouter | Self::Overloaded | Self::Stopping => Side::Router,
            Self::Unreachable
            | Self::CellAway
            | Self::CellFull
            | Self::Throttled
            | Self::Moving
            | Self::Garbled
            | Self::OutcomeUnknown => Side::Cell,
        }
    }

    /// Status and code, as S3 documents them.
    pub fn s3(self) -> (StatusCode, &'static str) {
        match self {
            Self::Malformed(_) => (StatusCode::BAD_REQUEST, "InvalidRequest"),
            Self::UnknownKey => (StatusCode::FORBIDDEN, "InvalidAccessKeyId"),
            Self::Anonymous | Self::UnknownRole => (StatusCode::FORBIDDEN, "AccessDenied"),
            Self::Unbuilt(_) => (StatusCode::BAD_REQUEST, "InvalidAction"),
            Self::UnknownBucket => (StatusCode::NOT_FOUND, "NoSuchBucket"),
            Self::Method => (StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed"),
            Self::TooLarge => (StatusCode::BAD_REQUEST, "EntityTooLarge"),
            Self::BodyStalled => (StatusCode::BAD_REQUEST, "RequestTimeout"),
            Self::BodyBroken => (StatusCode::BAD_REQUEST, "IncompleteBody"),
            Self::NoHome | Self::Unsure | Self::NoRouter | Self::Unreachable | Self::CellAway | Self::Stopping => {
                (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable")
            }
            // S3 has no such status, but every S3 client treats it as a temporary fault.
            Self::Garbled => (StatusCode::BAD_GATEWAY, "InternalError"),
            Self::Overloaded | Self::CellFull | Self::Throttled | Self::Moving => {
                (StatusCode::SERVICE_UNAVAILABLE, "SlowDown")
            }
            Self::OutcomeUnknown => (StatusCode::INTERNAL_SERVER_ERROR, "InternalError"),
        }
    }

    /// The whole answer. A `HEAD` has no body.
    pub fn response(self, method: &Method, resource: &str, request: RequestId) -> Response<Bytes> {
        let (status, code) = self.s3();
        let body = if *method == Method::HEAD { String::new() } else { self.xml(code, resource, request) };
        self.with_body(status, "application/xml", body, request)
    }

    /// The whole answer to a client of IAM or STS, which reads another document and knows other codes.
    pub fn query_response(self, request: RequestId) -> Response<Bytes> {
        let (code, message) = self.query_error();
        self.query_xml("https://iam.amazonaws.com/doc/2010-05-08/", code, &message, request)
    }

    /// The whole answer to a client of SQS or SNS.
    pub fn messaging_response(self, service: Service, is_json: bool, request: RequestId) -> Response<Bytes> {
        let (code, message) =
            if self == Self::UnknownRole { ("AccessDenied", "Access Denied".to_owned()) } else { self.query_error() };
        let code = service.error_name(code);
        if !is_json {
            return self.query_xml(service.namespace(), code, &message, request);
        }
        let mut response = self.json(messaging::CONTENT_TYPE, &format!("com.amazonaws.sqs#{code}"), &message, request);
        let in_query = HeaderValue::try_from(format!("{code};{}", self.query_side())).expect("codes are ASCII");
        response.headers_mut().insert(messaging::QUERY_ERROR, in_query);
        response
    }

    fn query_side(self) -> &'static str {
        if self.s3().0.is_server_error() { "Receiver" } else { "Sender" }
    }

    fn query_error(self) -> (&'static str, String) {
        match self {
            Self::UnknownKey => {
                ("InvalidClientTokenId", "The security token included in the request is invalid.".to_owned())
            }
            Self::Anonymous => ("MissingAuthenticationToken", "Request is missing Authentication Token".to_owned()),
            _ => (self.s3().1, self.message()),
        }
    }

    fn query_xml(self, namespace: &str, code: &str, message: &str, request: RequestId) -> Response<Bytes> {
        let status = self.s3().0;
        let side = self.query_side();
        let mut xml = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<ErrorResponse xmlns=\"{namespace}\"><Error><Type>{side}</Type><Code>{code}</Code><Message>"
        );
        escape(&mut xml, message);
        write!(xml, "</Message></Error><RequestId>{request}</RequestId></ErrorResponse>")
            .expect("writing to a string cannot fail");
        self.with_body(status, "text/xml", xml, request)
    }

    /// The whole answer to a client of KMS, which reads JSON.
    pub fn kms_response(self, request: RequestId) -> Response<Bytes> {
        let (name, message) = if self == Self::Anonymous {
            ("MissingAuthenticationTokenException", "Request is missing Authentication Token".to_owned())
        } else {
            (kms::error_name(self.s3().1), self.message())
        };
        self.json(kms::CONTENT_TYPE, name, &message, request)
    }

    fn json(self, content_type: &'static str, name: &str, message: &str, request: RequestId) -> Response<Bytes> {
        let body = serde_json::Value::from_iter([("__type", name), ("message", message)]).to_string();
        let mut response = self.with_body(self.s3().0, content_type, body, request);
        let id = response.headers()["x-amz-request-id"].clone();
        response.headers_mut().insert(kms::REQUEST_ID, id);
        response
    }

    fn with_body(
        self,
        status: StatusCode,
        content_type: &'static str,
        body: String,
        request: RequestId,
    ) -> Response<Bytes> {
        let mut response = Response::new(Bytes::from(body));
        *response.status_mut() = status;
        let id = HeaderValue::try_from(request.to_string()).expect("a request id is hex digits");
        let headers = response.headers_mut();
        headers.insert("x-amz-request-id", id.clone());
        headers.insert("x-amz-id-2", id);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        if status == StatusCode::SERVICE_UNAVAILABLE || self == Self::OutcomeUnknown {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }

    fn message(self) -> String {
        self.reason().map_or_else(|| self.to_string(), |reason| format!("{self} (reason: {reason})"))
    }

    fn xml(self, code: &str, resource: &str, request: RequestId) -> String {
        let mut xml = String::with_capacity(256 + resource.len());
        xml.push_str("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>");
        xml.push_str(code);
        xml.push_str("</Code><Message>");
        escape(&mut xml, &self.message());
        xml.push_str("</Message><Resource>");
        escape(&mut xml, resource);
        write!(xml, "</Resource><RequestId>{request}</RequestId><HostId>{request}</HostId></Error>")
            .expect("writing to a string cannot fail");
        xml
    }
}

fn escape(into: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            '<' => into.push_str("&lt;"),
            '>' => into.push_str("&gt;"),
            '&' => into.push_str("&amp;"),
            '"' => into.push_str("&quot;"),
            '\'' => into.push_str("&apos;"),
            // XML does not allow most control characters.
            '\u{fffe}' | '\u{ffff}' => into.push('\u{fffd}'),
            character if character.is_control() => into.push('\u{fffd}'),
            character => into.push(character),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_s3_xml_and_cannot_be_broken_out_of() {
        let response = Fault::UnknownBucket.response(&Method::GET, "/b/<x>&\"\u{1}", RequestId(1));
        let body = std::str::from_utf8(response.body()).expect("UTF-8");
        assert_eq!(response.status(), StatusCode::NOT_FOUND);
        assert_eq!(
            body,
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>NoSuchBucket</Code><Message>The specified bucket does \
             not exist</Message><Resource>/b/&lt;x&gt;&amp;&quot;\u{fffd}</Resource>\
             <RequestId>00000000000000000000000000000001</RequestId>\
             <HostId>00000000000000000000000000000001</HostId></Error>"
        );
    }

    #[test]
    fn clients_of_iam_and_sts_get_an_error_that_they_can_read() {
        for (fault, status, side, code) in [
            (Fault::UnknownKey, 403, "Sender", "InvalidClientTokenId"),
            (Fault::Unbuilt("AssumeRoleWithSAML"), 400, "Sender", "InvalidAction"),
            (Fault::CellAway, 503, "Receiver", "ServiceUnavailable"),
        ] {
            let response = fault.query_response(RequestId(1));
            let body = std::str::from_utf8(response.body()).expect("UTF-8");
            assert_eq!(
                (response.status().as_u16(), &response.headers()[header::CONTENT_TYPE]),
                (status, &HeaderValue::from_static("text/xml"))
            );
            let error = format!("<Error><Type>{side}</Type><Code>{code}</Code><Message>");
            let id = "</Message></Error><RequestId>00000000000000000000000000000001</RequestId></ErrorResponse>";
            assert!(body.contains(&error) && body.ends_with(id), "{body}");
        }
        assert!(Fault::Unbuilt("AssumeRoleWithSAML").to_string().contains("AssumeRoleWithSAML"));
    }

    #[test]
    fn clients_of_kms_get_an_error_that_they_can_read() {
        for (fault, status, name) in [
            (Fault::UnknownKey, 403, "UnrecognizedClientException"),
            (Fault::Anonymous, 403, "MissingAuthenticationTokenException"),
            (Fault::Throttled, 503, "ThrottlingException"),
            (Fault::OutcomeUnknown, 500, "KMSInternalException"),
        ] {
            let response = fault.kms_response(RequestId(1));
            let body: serde_json::Value = serde_json::from_slice(response.body()).expect("JSON");
            assert_eq!((response.status().as_u16(), body["__type"].as_str()), (status, Some(name)));
            assert!(body["message"].is_string() && response.headers().contains_key(kms::REQUEST_ID), "{body}");
        }
    }

    #[test]
    fn the_answer_to_a_head_has_no_body() {
        assert!(Fault::UnknownBucket.response(&Method::HEAD, "/b", RequestId(1)).body().is_empty());
    }

    #[test]
    fn an_answer_that_invites_a_retry_says_when() {
        for fault in [Fault::Overloaded, Fault::OutcomeUnknown] {
            let response = fault.response(&Method::PUT, "/b", RequestId(1));
            assert_eq!(response.headers()[header::RETRY_AFTER], "1", "{fault:?}");
        }
    }
}
