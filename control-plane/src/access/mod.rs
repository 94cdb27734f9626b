//! API tokens, sessions and the audit log.

pub mod api;
pub mod apply;
