//! Commands that belong to no single subject.

pub mod generation;
pub mod idempotent;
pub mod operations;
pub mod tombstones;
