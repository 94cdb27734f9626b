//! Applies the directory commands that do not belong to one feature module.

pub mod backup_expiry;
pub mod enrolled_keys;
pub mod generation;
pub mod idempotent_requests;
pub mod operations;
pub mod tombstones;
