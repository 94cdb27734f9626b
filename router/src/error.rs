//! Errors that the router itself returns. They are formatted as S3's XML with S3's codes, or in the format of the
//! service that the request is for.

use bulkhead_model::{RequestId, rejection::Reason};
use bulkhead_s3::{
    kms,
    messaging::{self, MessagingService},
};
use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, header};
use std::fmt::Write as _;

/// The party responsible for an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponsibleParty {
    Client,
    Router,
    Cell,
}

impl ResponsibleParty {
    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Router => "router",
            Self::Cell => "cell",
        }
    }
}

/// The reason why the router itself responds to a request. The request was not executed, unless a variant documents
/// otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RouterError {
    #[error("{0}")]
    Malformed(&'static str),
    #[error("The AWS Access Key Id you provided does not exist in our records.")]
    UnknownAccessKey,
    #[error("Access Denied")]
    MissingCredentials,
    /// An unsigned STS request names a role that belongs to no known account.
    #[error("Not authorized to perform sts:AssumeRoleWithWebIdentity")]
    UnknownRole,
    /// An unimplemented STS action, with its name.
    #[error("The action {0} is not implemented.")]
    NotImplemented(&'static str),
    /// A request for one of MinIO's APIs has no access key.
    #[error(
        "Bulkhead does not implement this request of MinIO's APIs. Admin calls must be signed with an access key. \
         Operators find metrics at /metrics on the admin ports."
    )]
    MinioApi,
    #[error("The specified bucket does not exist")]
    UnknownBucket,
    #[error("The specified method is not allowed against this resource.")]
    MethodNotAllowed,
    #[error("Your proposed upload exceeds the maximum allowed size")]
    BodyTooLarge,
    #[error("The request must not exceed {} bytes. Send smaller messages.", messaging::BODY_BYTES_MAX)]
    MessageTooLarge,
    #[error("The cell that serves your account is not known at the moment. Please try again.")]
    UnknownCell,
    /// The routing table may be outdated, so a bucket or key that is missing from it may exist.
    #[error("The service is temporarily unable to look up this bucket or access key. Please try again.")]
    StaleTable,
    /// A cell endpoint has to relay the request, and no router accepts it.
    #[error("This endpoint needs a router to serve the request, but no router is available. Please try again.")]
    NoRouter,
    #[error("Please reduce your request rate.")]
    Overloaded,
    /// The router is shutting down. Returned only for long polls, which wait for queue messages.
    #[error("The server is shutting down. Please try again.")]
    ShuttingDown,
    #[error("Your socket connection to the server was not read from or written to within the timeout period.")]
    BodyStalled,
    #[error("The request body terminated unexpectedly")]
    BodyIncomplete,
    #[error("No node that serves your account can be reached. Please try again.")]
    Unreachable,
    /// The cell's circuit breaker is open, or it is half-open and already has its maximum number of trial requests.
    #[error("The cell that serves your account is not available at the moment. Please try again.")]
    CellUnavailable,
    /// This router has reached its limit of requests in flight to the cell, or the account has reached its share of
    /// that limit.
    #[error("Please reduce your request rate.")]
    CellConcurrencyLimit,
    /// The router throttles the account, because the cell has rejected most of its recent requests.
    #[error("Please reduce your request rate.")]
    Throttled,
    /// The account is moving between two cells, and the request could not wait until the move had finished.
    #[error("Please reduce your request rate.")]
    AccountMoving,
    #[error("The cell that serves your account sent an invalid response. Please try again.")]
    InvalidResponse,
    /// The request may have been executed.
    #[error("The outcome of the request is not known: it may have succeeded. Please try again.")]
    OutcomeUnknown,
}

impl RouterError {
    /// Returns the reason that is reported in the error message and in metrics, if the request is rejected because of
    /// load or because its cell is not available. `Reason::CellSlots` stands for the limit on requests in flight to a
    /// cell.
    pub fn rejection_reason(self) -> Option<Reason> {
        match self {
            Self::Overloaded => Some(Reason::RouterBusy),
            Self::CellConcurrencyLimit => Some(Reason::CellSlots),
            Self::CellUnavailable => Some(Reason::CellUnavailable),
            Self::Throttled => Some(Reason::Throttled),
            Self::AccountMoving => Some(Reason::AccountMoving),
            _ => None,
        }
    }

    /// Returns the party responsible for the error.
    pub fn responsible_party(self) -> ResponsibleParty {
        match self {
            Self::Malformed(_)
            | Self::UnknownAccessKey
            | Self::MissingCredentials
            | Self::UnknownRole
            | Self::NotImplemented(_)
            | Self::MinioApi
            | Self::UnknownBucket
            | Self::MethodNotAllowed
            | Self::BodyTooLarge
            | Self::MessageTooLarge
            | Self::BodyStalled
            | Self::BodyIncomplete => ResponsibleParty::Client,
            Self::UnknownCell | Self::StaleTable | Self::NoRouter | Self::Overloaded | Self::ShuttingDown => {
                ResponsibleParty::Router
            }
            Self::Unreachable
            | Self::CellUnavailable
            | Self::CellConcurrencyLimit
            | Self::Throttled
            | Self::AccountMoving
            | Self::InvalidResponse
            | Self::OutcomeUnknown => ResponsibleParty::Cell,
        }
    }

    /// Status and code, as S3 documents them.
    pub fn s3_status_and_code(self) -> (StatusCode, &'static str) {
        match self {
            Self::Malformed(_) => (StatusCode::BAD_REQUEST, "InvalidRequest"),
            Self::UnknownAccessKey => (StatusCode::FORBIDDEN, "InvalidAccessKeyId"),
            Self::MissingCredentials | Self::UnknownRole => (StatusCode::FORBIDDEN, "AccessDenied"),
            Self::NotImplemented(_) => (StatusCode::BAD_REQUEST, "InvalidAction"),
            Self::MinioApi => (StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
            Self::UnknownBucket => (StatusCode::NOT_FOUND, "NoSuchBucket"),
            Self::MethodNotAllowed => (StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed"),
            Self::BodyTooLarge | Self::MessageTooLarge => (StatusCode::BAD_REQUEST, "EntityTooLarge"),
            Self::BodyStalled => (StatusCode::BAD_REQUEST, "RequestTimeout"),
            Self::BodyIncomplete => (StatusCode::BAD_REQUEST, "IncompleteBody"),
            Self::UnknownCell
            | Self::StaleTable
            | Self::NoRouter
            | Self::Unreachable
            | Self::CellUnavailable
            | Self::ShuttingDown => (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable"),
            // S3 never returns status 502, but every S3 client treats it as a temporary error.
            Self::InvalidResponse => (StatusCode::BAD_GATEWAY, "InternalError"),
            Self::Overloaded | Self::CellConcurrencyLimit | Self::Throttled | Self::AccountMoving => {
                (StatusCode::SERVICE_UNAVAILABLE, "SlowDown")
            }
            Self::OutcomeUnknown => (StatusCode::INTERNAL_SERVER_ERROR, "InternalError"),
        }
    }

    /// Builds the response for an S3 client. The response to a `HEAD` has no body.
    pub fn s3_response(self, method: &Method, resource: &str, request_id: RequestId) -> Response<Bytes> {
        let (status, code) = self.s3_status_and_code();
        let body = if *method == Method::HEAD { String::new() } else { self.s3_xml(code, resource, request_id) };
        self.build_response(status, "application/xml", body, request_id)
    }

    /// Builds the response for an IAM or STS client. These use the AWS Query protocol, which has a different error
    /// document and different codes.
    pub fn iam_or_sts_response(self, request_id: RequestId) -> Response<Bytes> {
        let (code, message) = self.query_protocol_code_and_message();
        self.query_protocol_response("https://iam.amazonaws.com/doc/2010-05-08/", code, &message, request_id)
    }

    /// Builds the response for an SQS or SNS client.
    pub fn messaging_response(
        self,
        service: MessagingService,
        is_json: bool,
        request_id: RequestId,
    ) -> Response<Bytes> {
        let (code, message) = if self == Self::UnknownRole {
            ("AccessDenied", "Access Denied".to_owned())
        } else {
            self.query_protocol_code_and_message()
        };
        let code = service.error_name(code);
        if !is_json {
            return self.query_protocol_response(service.xml_namespace(), code, &message, request_id);
        }

        let mut response =
            self.json_response(messaging::CONTENT_TYPE, &format!("com.amazonaws.sqs#{code}"), &message, request_id);
        let query_error_header =
            HeaderValue::try_from(format!("{code};{}", self.query_protocol_error_type())).expect("codes are ASCII");
        response.headers_mut().insert(messaging::QUERY_ERROR_HEADER, query_error_header);
        response
    }

    fn query_protocol_error_type(self) -> &'static str {
        if self.s3_status_and_code().0.is_server_error() { "Receiver" } else { "Sender" }
    }

    fn query_protocol_code_and_message(self) -> (&'static str, String) {
        match self {
            Self::UnknownAccessKey => {
                ("InvalidClientTokenId", "The security token included in the request is invalid.".to_owned())
            }
            Self::MissingCredentials => {
                ("MissingAuthenticationToken", "Request is missing Authentication Token".to_owned())
            }
            _ => (self.s3_status_and_code().1, self.message()),
        }
    }

    fn query_protocol_response(
        self,
        namespace: &str,
        code: &str,
        message: &str,
        request_id: RequestId,
    ) -> Response<Bytes> {
        let status = self.s3_status_and_code().0;
        let error_type = self.query_protocol_error_type();
        let mut xml = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<ErrorResponse \
             xmlns=\"{namespace}\"><Error><Type>{error_type}</Type><Code>{code}</Code><Message>"
        );

        push_xml_escaped(&mut xml, message);
        write!(xml, "</Message></Error><RequestId>{request_id}</RequestId></ErrorResponse>")
            .expect("writing to a string cannot fail");
        self.build_response(status, "text/xml", xml, request_id)
    }

    /// Builds the JSON response for a KMS client.
    pub fn kms_response(self, request_id: RequestId) -> Response<Bytes> {
        let (error_name, message) = if self == Self::MissingCredentials {
            ("MissingAuthenticationTokenException", "Request is missing Authentication Token".to_owned())
        } else {
            (kms::error_name(self.s3_status_and_code().1), self.message())
        };
        self.json_response(kms::CONTENT_TYPE, error_name, &message, request_id)
    }

    /// Builds the JSON response for a client of MinIO's admin API.
    pub fn minio_admin_response(self, request_id: RequestId) -> Response<Bytes> {
        let (status, code) = self.s3_status_and_code();
        let fields = [("Code", code.to_owned()), ("Message", self.message()), ("RequestId", request_id.to_string())];
        self.build_response(status, "application/json", serde_json::Value::from_iter(fields).to_string(), request_id)
    }

    fn json_response(
        self,
        content_type: &'static str,
        error_name: &str,
        message: &str,
        request_id: RequestId,
    ) -> Response<Bytes> {
        let body = serde_json::Value::from_iter([("__type", error_name), ("message", message)]).to_string();
        let mut response = self.build_response(self.s3_status_and_code().0, content_type, body, request_id);
        let id = response.headers()["x-amz-request-id"].clone();
        response.headers_mut().insert(kms::REQUEST_ID_HEADER, id);
        response
    }

    fn build_response(
        self,
        status: StatusCode,
        content_type: &'static str,
        body: String,
        request_id: RequestId,
    ) -> Response<Bytes> {
        let mut response = Response::new(Bytes::from(body));
        *response.status_mut() = status;
        let id = HeaderValue::try_from(request_id.to_string()).expect("a request id is hex digits");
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
        self.rejection_reason().map_or_else(|| self.to_string(), |reason| format!("{self} (reason: {reason})"))
    }

    fn s3_xml(self, code: &str, resource: &str, request_id: RequestId) -> String {
        let mut xml = String::with_capacity(256 + resource.len());
        xml.push_str("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>");
        xml.push_str(code);
        xml.push_str("</Code><Message>");
        push_xml_escaped(&mut xml, &self.message());
        xml.push_str("</Message><Resource>");
        push_xml_escaped(&mut xml, resource);
        write!(xml, "</Resource><RequestId>{request_id}</RequestId><HostId>{request_id}</HostId></Error>")
            .expect("writing to a string cannot fail");
        xml
    }
}

fn push_xml_escaped(output: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            '<' => output.push_str("&lt;"),
            '>' => output.push_str("&gt;"),
            '&' => output.push_str("&amp;"),
            '"' => output.push_str("&quot;"),
            '\'' => output.push_str("&apos;"),
            // XML does not allow most control characters.
            '\u{fffe}' | '\u{ffff}' => output.push('\u{fffd}'),
            character if character.is_control() => output.push('\u{fffd}'),
            character => output.push(character),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_s3_xml_with_escaped_content() {
        let response = RouterError::UnknownBucket.s3_response(&Method::GET, "/b/<x>&\"\u{1}", RequestId(1));
        let body = std::str::from_utf8(response.body()).expect("UTF-8");
        assert_eq!(response.status(), StatusCode::NOT_FOUND);
        assert_eq!(
            body,
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>NoSuchBucket</Code><Message>The specified bucket \
             does not \
             exist</Message><Resource>/b/&lt;x&gt;&amp;&quot;\u{fffd}</Resource><RequestId>00000000000000000000000000000001</RequestId><HostId>00000000000000000000000000000001</HostId></Error>"
        );
    }

    #[test]
    fn iam_and_sts_errors_use_query_xml() {
        for (router_error, status, error_type, code) in [
            (RouterError::UnknownAccessKey, 403, "Sender", "InvalidClientTokenId"),
            (RouterError::NotImplemented("AssumeRoleWithSAML"), 400, "Sender", "InvalidAction"),
            (RouterError::CellUnavailable, 503, "Receiver", "ServiceUnavailable"),
        ] {
            let response = router_error.iam_or_sts_response(RequestId(1));
            let body = std::str::from_utf8(response.body()).expect("UTF-8");
            assert_eq!(
                (response.status().as_u16(), &response.headers()[header::CONTENT_TYPE]),
                (status, &HeaderValue::from_static("text/xml"))
            );

            let expected_error = format!("<Error><Type>{error_type}</Type><Code>{code}</Code><Message>");
            let expected_suffix =
                "</Message></Error><RequestId>00000000000000000000000000000001</RequestId></ErrorResponse>";
            assert!(body.contains(&expected_error) && body.ends_with(expected_suffix), "{body}");
        }

        assert!(RouterError::NotImplemented("AssumeRoleWithSAML").to_string().contains("AssumeRoleWithSAML"));
    }

    #[test]
    fn kms_errors_use_json() {
        for (router_error, status, name) in [
            (RouterError::UnknownAccessKey, 403, "UnrecognizedClientException"),
            (RouterError::MissingCredentials, 403, "MissingAuthenticationTokenException"),
            (RouterError::Throttled, 503, "ThrottlingException"),
            (RouterError::OutcomeUnknown, 500, "KMSInternalException"),
        ] {
            let response = router_error.kms_response(RequestId(1));
            let body: serde_json::Value = serde_json::from_slice(response.body()).expect("JSON");
            assert_eq!((response.status().as_u16(), body["__type"].as_str()), (status, Some(name)));
            assert!(body["message"].is_string() && response.headers().contains_key(kms::REQUEST_ID_HEADER), "{body}");
        }
    }

    #[test]
    fn head_error_response_has_no_body() {
        assert!(RouterError::UnknownBucket.s3_response(&Method::HEAD, "/b", RequestId(1)).body().is_empty());
    }

    #[test]
    fn retryable_errors_include_retry_after() {
        for router_error in [RouterError::Overloaded, RouterError::OutcomeUnknown] {
            let response = router_error.s3_response(&Method::PUT, "/b", RequestId(1));
            assert_eq!(response.headers()[header::RETRY_AFTER], "1", "{router_error:?}");
        }
    }
}
