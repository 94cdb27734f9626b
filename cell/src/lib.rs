//! One node of a cell: S3 API, Raft metadata index, chunk store and background jobs.
//!
//! A node must not depend on other cells.

pub mod clock;
pub mod command;
pub mod config;
mod delegations;
mod disks;
mod endpoint;
pub mod node;
pub mod redundancy;
pub mod startup_keys;
