//! The directory stores accounts, access keys, bucket names and cells in a state machine on `bulkhead-raft-store`.
//!
//! Invariants: applying a command is a pure function. Every persisted value starts with its format version. Every
//! change that routers need is also written to [`keys::ROUTING_CHANGES`] under the next version of the routing table,
//! in the same batch as the change itself. This module does not use HTTP and does not contact cells.

pub mod apply;
pub mod caller;
pub mod change_set;
pub mod change_tracking;
pub mod command;
pub mod format;
pub mod handle;
pub mod keys;
pub mod legacy;
pub mod read;
pub mod reason;
pub mod record;
pub mod rules;

pub use change_tracking::AccountWatch;
pub use handle::{Directory, DirectoryError};
