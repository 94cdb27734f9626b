//! The directory stores accounts, keys, bucket names and cells in a state machine on `bulkhead-raft-store`.
//!
//! Invariants: `apply` is pure. Every persisted value starts with its format version. Every change that routers need is
//! also written to [`keys::ROUTING_CHANGES`] under the next routing version, in the same batch as the change itself.
//! This module does not use HTTP and does not contact cells.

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
