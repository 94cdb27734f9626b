//! The errors of calls to other processes.

use super::PoolError;
use bulkhead_model::api::error::ApiError;
use http::StatusCode;
use std::{error::Error, time::Duration};

/// The reason why a call returned no usable response. Each variant indicates whether the call may have been executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The request could not be built.
    #[error("the request cannot be sent: {0}")]
    InvalidRequest(String),
    /// No connection could be opened, so nothing was sent.
    #[error("no connection: {0}")]
    Unreachable(String),
    /// No connection, because a certificate was rejected: the peer's, or that of this process. Nothing was executed.
    #[error("no connection: {0}")]
    CertificateRejected(String),
    /// The connection was lost: the call may have been executed.
    #[error("the connection was lost: {0}")]
    ConnectionLost(String),
    /// No response arrived in time: the call may have been executed, or may still be.
    #[error("no answer within {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// The peer rejected the call, with the given error.
    #[error("{error} [{status}]")]
    Rejected { status: StatusCode, error: ApiError },
    /// The call was executed, but its response cannot be read.
    #[error("the response cannot be read: {0}")]
    MalformedResponse(String),
}

impl ClientError {
    /// Returns whether it is certain that the peer has read none of the request, so that even a call that is not
    /// idempotent may be retried elsewhere.
    pub fn is_certainly_unsent(&self) -> bool {
        match self {
            Self::InvalidRequest(_) | Self::Unreachable(_) | Self::CertificateRejected(_) => true,
            Self::ConnectionLost(_) | Self::TimedOut(_) | Self::Rejected { .. } | Self::MalformedResponse(_) => false,
        }
    }

    /// Returns the status, if the peer rejected the call.
    pub fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Rejected { status, .. } => Some(*status),
            Self::InvalidRequest(_)
            | Self::Unreachable(_)
            | Self::CertificateRejected(_)
            | Self::ConnectionLost(_)
            | Self::TimedOut(_)
            | Self::MalformedResponse(_) => None,
        }
    }

    /// Converts an error of the connection pool, and includes its causes in the message.
    pub fn from_pool(error: &PoolError) -> Self {
        match error {
            PoolError::Unreachable(cause) => Self::Unreachable(format_with_causes(&**cause)),
            PoolError::CertificateRejected(reason) => Self::CertificateRejected(reason.clone()),
            PoolError::ConnectionLost(cause) => Self::ConnectionLost(format_with_causes(cause)),
        }
    }
}

/// Formats an error and its causes on one line.
pub(super) fn format_with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
