//! One node of a cell: S3 API, Raft metadata index, chunk store, background jobs.
//!
//! Must not know other cells or the fleet.

pub mod admin;
pub mod admit;
pub mod chunks;
pub mod clock;
pub mod command;
pub mod config;
mod date;
pub mod day;
pub mod drill;
pub mod encryption;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod issuers;
pub mod jobs;
pub mod journal;
pub mod limit;
pub mod limits;
pub mod log_delivery;
pub mod meta;
pub mod moves;
pub mod names;
pub mod node;
pub mod old_objects;
pub mod ops;
pub mod peer;
pub mod poison;
pub mod s3;
pub mod start_room;
