//! Long-running operations, which other subjects begin and operators watch.

pub mod api;
pub mod endpoints;
