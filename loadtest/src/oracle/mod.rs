//! Decides whether an S3 service's responses are correct, given the history of all requests. It is independent of HTTP.

pub mod history;

pub use history::{Action, NotLinearizable, Operation, Precondition};
