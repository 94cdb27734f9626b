//! Collects the information that a recovery needs from cells and hosts.

pub mod discovery;
pub mod recovery_notes;
