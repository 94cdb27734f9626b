//! Decides whether an S3 service's responses are correct, given the history of all requests. It is independent of HTTP.
//!
//! A [`WriteLedger`] checks each read as it ends, for keys that have one writer at a time. [`history`] checks a
//! finished history of a key with many writers and conditional writes.

pub mod history;
mod ledger;
#[cfg(test)]
mod property_tests;
mod register;

pub use history::{Action, NotLinearizable, Operation, Precondition};
pub use ledger::{KeyWrite, WriteLedger};
pub use register::{InFlightRead, ReadResult, WriteId};

/// The outcome of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    Acknowledged,
    /// The write certainly had no effect.
    Rejected,
    /// The write may take effect at any time, or never.
    Unknown,
}
