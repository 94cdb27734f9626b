//! Long-running operations, which other modules start and operators follow.

pub mod api;
pub mod endpoints;
