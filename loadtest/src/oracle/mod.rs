//! Decides whether a store's responses are correct, given the history of all requests. Knows nothing of HTTP.

pub mod history;

pub use history::{Action, Inconsistent, Operation, When};
