//! The reasons why a step of an import fails.

use crate::limits;
use bulkhead_model::text::{escape_line, shorten};
use bulkhead_s3_client::responses;
use bulkhead_service::client::ClientError;
use bytes::Bytes;
use http::{Response, StatusCode};

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// `request` describes the request and its server, such as `GET /photos?versions at the source`.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The operator must change an argument, a file or a permission.
    #[error("{0}")]
    Usage(String),
    #[error("{request} failed: {cause}")]
    Connection { request: String, cause: ClientError },
    /// `code` is empty if the response has no S3 error document, as for HEAD.
    #[error("{request} failed: {status}{}", format_details(code, message))]
    Rejected { request: String, status: StatusCode, code: String, message: String, is_retryable: bool },
    #[error("{request} returned an invalid response: {}", quote(reason))]
    InvalidResponse { request: String, reason: String },
}

impl Error {
    /// Converts a response that reports an error of S3 or IAM.
    pub fn rejected(request: String, response: &Response<Bytes>) -> Self {
        #[derive(Default, serde::Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct IamError {
            error: responses::S3Error,
        }

        let mut error = responses::parse_error(response.body());
        if error.code.is_empty() {
            error = responses::parse_xml::<IamError>(response.body()).unwrap_or_default().error;
        }

        let status = response.status();
        let is_retryable = status.is_success() || responses::is_retryable(status, response.body());
        Self::Rejected { request, status, code: error.code, message: error.message, is_retryable }
    }

    pub fn invalid_response(request: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::InvalidResponse { request: request.into(), reason: reason.into() }
    }

    /// The error code of S3 or IAM, such as `NoSuchKey`.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Rejected { code, .. } => Some(code.as_str()).filter(|code| !code.is_empty()),
            Self::Usage(_) | Self::Connection { .. } | Self::InvalidResponse { .. } => None,
        }
    }

    pub fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Rejected { status, .. } => Some(*status),
            Self::Usage(_) | Self::Connection { .. } | Self::InvalidResponse { .. } => None,
        }
    }

    /// Whether the server stated that it does not have this call.
    pub fn is_not_implemented(&self) -> bool {
        self.code() == Some("NotImplemented")
    }

    /// Whether the same request may succeed shortly.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Connection { cause, .. } => !matches!(
                cause,
                ClientError::InvalidRequest(_)
                    | ClientError::CertificateRejected(_)
                    | ClientError::MalformedResponse(_)
            ),
            Self::Rejected { is_retryable, .. } => *is_retryable,
            Self::Usage(_) | Self::InvalidResponse { .. } => false,
        }
    }
}

fn format_details(code: &str, message: &str) -> String {
    if code.is_empty() { String::new() } else { format!(" ({}: {})", quote(code), quote(message)) }
}

/// Makes text from a server one line of limited length, so that it cannot be mistaken for the importer's own output.
fn quote(text: &str) -> String {
    escape_line(&shorten(text.into(), limits::QUOTED_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_of_a_server_is_one_short_line() {
        let body =
            format!("<Error><Code>No</Code><Message>\u{1b}[2J\nCopied.{}</Message></Error>", "x".repeat(100_000));
        let message = Error::rejected("GET /".into(), &Response::new(body.into())).to_string();
        assert!(
            message.contains(r"(No: \u{1b}[2J\nCopied.") && message.len() < 2 * limits::QUOTED_BYTES_MAX,
            "{message}"
        );
    }

    #[tokio::test]
    async fn oversized_response_is_not_retried() {
        use bulkhead_service::client::{collect_body, full_body};
        let cause = collect_body(full_body(Bytes::from_static(b"four")), 3).await.expect_err("too large");
        assert!(!Error::Connection { request: "GET /".into(), cause }.is_retryable());
    }
}
