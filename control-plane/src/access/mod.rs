//! API tokens, sessions and the audit log.

pub mod api;
pub mod apply;

pub use bulkhead_api::endpoints::access as endpoints;
