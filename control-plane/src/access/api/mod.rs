//! The routes for tokens and the audit log.

pub mod audit;
pub mod requests;
pub mod tokens;
