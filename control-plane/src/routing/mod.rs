//! The routing table that routers fetch, and the DNS names of accounts.

pub mod api;
pub mod controller;
pub mod read;
