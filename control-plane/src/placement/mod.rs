//! Chooses the cell for a new account, and keeps enough headroom in each region.

pub(crate) mod api;
pub mod apply;
pub mod controller;
pub mod plan;
pub mod rules;
