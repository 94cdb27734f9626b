//! Collects what a recovery needs from cells and hosts.

pub mod found;
pub mod notes;
