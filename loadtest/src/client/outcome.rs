//! The outcome of a request, as far as the client can know it.

/// How a request ended. [`Outcome::Ok`] means that it took effect. [`Outcome::Unsent`] and a refusal that is [`Refusal::certain`] mean that
/// it did not and never will. In all other cases it may have.
#[derive(Debug)]
pub enum Outcome<T> {
    Ok(T),
    /// The server answered with an error.
    Refused(Refusal),
    /// No connection could be made, so nothing was sent.
    Unsent(String),
    /// The answer never came: the request may have been executed, or may be executed later.
    Unknown(Lost),
}

/// An error answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub status: u16,
    /// S3's error code; empty when the answer had no body (HEAD).
    pub code: String,
    pub message: String,
    /// Seconds after which the client should retry (`Retry-After`).
    pub retry_after: Option<u64>,
    /// Bulkhead's header that says that the request was not executed and never will be.
    pub not_executed: bool,
}

/// Why an outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Lost {
    #[error("no answer within the time limit")]
    TimedOut,
    #[error("the connection was lost: {0}")]
    Disconnected(String),
    #[error("the answer is not what S3 answers: {0}")]
    Malformed(String),
}

impl Refusal {
    /// Whether the request certainly had no effect: the error is the client's fault, or the server says that it did not execute it.
    pub fn certain(&self) -> bool {
        self.status < 500 || self.not_executed
    }

    /// Whether the service refused because of overload. This does not say whether the request was executed. An answer to HEAD has no body
    /// with an error code, so there a `503` with `Retry-After` counts.
    pub fn is_slow_down(&self) -> bool {
        let unnamed = self.code.is_empty() && self.retry_after.is_some();
        self.status == 503 && (self.code == "SlowDown" || unnamed)
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", self.status, self.code, self.message)
    }
}

impl<T> Outcome<T> {
    /// The kind of failure, such as `503 SlowDown`; `None` for a success.
    pub fn failure(&self) -> Option<String> {
        match self {
            Self::Ok(_) => None,
            Self::Refused(refusal) => Some(format!("{} {}", refusal.status, refusal.code)),
            Self::Unsent(_) => Some("no connection".to_owned()),
            Self::Unknown(lost) => Some(lost.to_string()),
        }
    }

    /// The value of a success.
    ///
    /// # Errors
    /// A short description of the failure, suitable for counting equal failures.
    pub fn into_result(self) -> Result<T, String> {
        match self {
            Self::Ok(value) => Ok(value),
            Self::Refused(refusal) => Err(format!("{} {}", refusal.status, refusal.code)),
            Self::Unsent(why) => Err(why),
            Self::Unknown(lost) => Err(lost.to_string()),
        }
    }

    /// Changes the value of a success.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Outcome<U> {
        match self {
            Self::Ok(value) => Outcome::Ok(change(value)),
            Self::Refused(refusal) => Outcome::Refused(refusal),
            Self::Unsent(why) => Outcome::Unsent(why),
            Self::Unknown(lost) => Outcome::Unknown(lost),
        }
    }

    /// Continues after a success.
    pub async fn and_then<U>(self, next: impl AsyncFnOnce(T) -> Outcome<U>) -> Outcome<U> {
        match self {
            Self::Ok(value) => next(value).await,
            Self::Refused(refusal) => Outcome::Refused(refusal),
            Self::Unsent(why) => Outcome::Unsent(why),
            Self::Unknown(lost) => Outcome::Unknown(lost),
        }
    }

    /// The value of a success; any other outcome is an error.
    ///
    /// # Errors
    /// Names the request (`what`) and its outcome.
    pub fn required(self, what: &str) -> anyhow::Result<T> {
        match self {
            Self::Ok(value) => Ok(value),
            Self::Refused(refusal) => anyhow::bail!("{what}: refused with {refusal}"),
            Self::Unsent(why) => anyhow::bail!("{what}: {why}"),
            Self::Unknown(lost) => anyhow::bail!("{what}: {lost}"),
        }
    }
}
