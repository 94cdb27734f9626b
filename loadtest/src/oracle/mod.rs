//! Decides whether an S3 service's responses are correct, given the history of all requests. It is independent of HTTP.

pub mod history;

pub use history::{Action, NotLinearizable, Operation, Precondition};

/// The outcome of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    Acknowledged,
    /// The write certainly had no effect.
    Rejected,
    /// The write may take effect at any time, or never.
    Unknown,
}
