//! The directory: accounts, keys, bucket names and cells as a state machine on `bulkhead-replica`.
//!
//! Invariants: `apply` is pure. Every persisted value starts with its format version. Every change that routers need is written to family `changes`
//! under the next version, in the same batch as the change itself. This module knows neither HTTP nor cells.

pub mod apply;
pub mod command;
pub mod directory;
pub mod format;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[cfg(test)]
mod golden;
pub mod keys;
pub mod read;
pub mod read_backups;
pub mod read_hosts;
pub mod read_moves;
pub mod read_tombstones;
pub mod record;

pub use directory::{Directory, DirectoryError};
