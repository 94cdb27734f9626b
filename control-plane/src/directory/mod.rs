//! The directory: accounts, keys, bucket names and cells as a state machine on `bulkhead-replica`.
//!
//! Invariants: `apply` is pure. Every persisted value starts with its format version. Every change that routers need is written to family `changes`
//! under the next version, in the same batch as the change itself. This module knows neither HTTP nor cells.

pub mod apply;
pub mod caller;
pub mod change_set;
pub mod changes;
pub mod command;
pub mod format;
pub mod handle;
pub mod keys;
pub mod read;
pub mod record;
pub mod rules;

pub use changes::AccountWatch;
pub use handle::{Directory, DirectoryError};
