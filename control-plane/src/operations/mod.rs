//! Long-running operations, which other modules start and whose progress operators can query.

pub mod api;
