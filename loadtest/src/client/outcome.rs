//! The outcome of a request, as far as the client can know it.

use crate::oracle::WriteOutcome;

/// The result of a request. [`Outcome::Ok`] means that it took effect. [`Outcome::Unsent`] and a rejection for which
/// [`Rejection::had_no_effect`] holds mean that it did not and never will. In all other cases it may have taken effect.
#[derive(Debug)]
pub enum Outcome<T> {
    Ok(T),
    /// The server responded with an error.
    Rejected(Rejection),
    /// No connection could be made, so nothing was sent.
    Unsent(String),
    /// No valid response arrived. The request may have been executed, or may be executed later.
    Unknown(ResponseError),
}

/// The `?` operator for an [`Outcome`]: evaluates to the value of a success, and returns any other outcome.
macro_rules! try_outcome {
    ($outcome:expr) => {
        match $outcome {
            Outcome::Ok(value) => value,
            Outcome::Rejected(rejection) => return Outcome::Rejected(rejection),
            Outcome::Unsent(reason) => return Outcome::Unsent(reason),
            Outcome::Unknown(error) => return Outcome::Unknown(error),
        }
    };
}
pub(crate) use try_outcome;

/// An error response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    pub status: u16,
    /// S3's error code. It is empty if the response had no body (HEAD).
    pub code: String,
    pub message: String,
    /// Seconds after which the client should retry (`Retry-After`).
    pub retry_after_seconds: Option<u64>,
    /// Whether the response has the Bulkhead-specific header that guarantees that the request was not executed and
    /// never will be.
    pub not_executed: bool,
}

/// Why an outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    #[error("no answer within the time limit")]
    TimedOut,
    #[error("the connection was lost: {0}")]
    Disconnected(String),
    #[error("the answer is not what S3 answers: {0}")]
    Malformed(String),
}

impl Rejection {
    /// Whether the request certainly had no effect: the error is the client's fault, or the server reports that it did
    /// not execute the request.
    pub fn had_no_effect(&self) -> bool {
        self.status < 500 || self.not_executed
    }

    /// Whether the service rejected the request because of overload. This does not indicate whether the request was
    /// executed. A response to HEAD has no body with an error code, so a `503` with `Retry-After` counts too.
    pub fn is_slow_down(&self) -> bool {
        let is_bodyless_slow_down = self.code.is_empty() && self.retry_after_seconds.is_some();
        self.status == 503 && (self.code == "SlowDown" || is_bodyless_slow_down)
    }
}

impl std::fmt::Display for Rejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", self.status, self.code, self.message)
    }
}

impl<T> Outcome<T> {
    /// The kind of failure, such as `503 SlowDown`; `None` for a success.
    pub fn failure_label(&self) -> Option<String> {
        match self {
            Self::Ok(_) => None,
            Self::Rejected(rejection) => Some(format!("{} {}", rejection.status, rejection.code)),
            Self::Unsent(_) => Some("no connection".to_owned()),
            Self::Unknown(error) => Some(error.to_string()),
        }
    }

    /// Whether a write with this outcome took effect.
    pub fn write_outcome(&self) -> WriteOutcome {
        match self {
            Self::Ok(_) => WriteOutcome::Acknowledged,
            Self::Rejected(rejection) if rejection.had_no_effect() => WriteOutcome::Rejected,
            Self::Unsent(_) => WriteOutcome::Rejected,
            Self::Rejected(_) | Self::Unknown(_) => WriteOutcome::Unknown,
        }
    }

    /// Returns the value of a success.
    ///
    /// # Errors
    /// Returns a short description of the failure, suitable for counting equal failures.
    pub fn into_result(self) -> Result<T, String> {
        match self {
            Self::Ok(value) => Ok(value),
            Self::Rejected(rejection) => Err(format!("{} {}", rejection.status, rejection.code)),
            Self::Unsent(reason) => Err(reason),
            Self::Unknown(error) => Err(error.to_string()),
        }
    }

    /// Changes the value of a success.
    pub fn map<U>(self, transform: impl FnOnce(T) -> U) -> Outcome<U> {
        Outcome::Ok(transform(try_outcome!(self)))
    }

    /// Calls `next` with the value of a success, and passes any other outcome through.
    pub async fn and_then<U>(self, next: impl AsyncFnOnce(T) -> Outcome<U>) -> Outcome<U> {
        let value = try_outcome!(self);
        next(value).await
    }

    /// Returns the value of a success, and treats any other outcome as an error.
    ///
    /// # Errors
    /// The error includes `operation` and its outcome.
    pub fn require_ok(self, operation: &str) -> anyhow::Result<T> {
        match self {
            Self::Ok(value) => Ok(value),
            Self::Rejected(rejection) => anyhow::bail!("{operation}: refused with {rejection}"),
            Self::Unsent(reason) => anyhow::bail!("{operation}: {reason}"),
            Self::Unknown(error) => anyhow::bail!("{operation}: {error}"),
        }
    }
}
