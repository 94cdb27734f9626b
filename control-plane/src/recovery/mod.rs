//! Keeps the directory consistent with the cells, takes snapshots of it, and rebuilds it after data loss.
//!
//! Cells are authoritative for the data that they store. A lost directory is rebuilt from the cells, optionally
//! starting from a snapshot. If cells disagree about an account, the highest epoch wins.
//!
//! Invariant: the directory stays [on hold](crate::directory::read::is_on_hold) until every known cell has responded or
//! been written off. During the hold, the control plane does not delete data, assign names or resume operations.

pub mod api;
pub mod apply;
pub mod command;
pub mod controller;
mod plan;
pub mod read;
pub mod rules;
pub mod snapshot;

pub use controller::DirectoryReconciler;
