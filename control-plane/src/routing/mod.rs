//! The routing table that routers fetch, and the DNS names of accounts.

pub mod api;
pub mod publisher;
pub mod read;
