//! Rewinds of accounts to an earlier moment. The account's cell does the work.

pub mod api;
pub mod endpoints;
