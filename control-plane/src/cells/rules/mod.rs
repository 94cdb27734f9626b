//! The next step of a cell or of a replacement. Pure.

pub mod disks;
pub mod margin;
pub mod replacement;
#[cfg(test)]
mod replacement_shard_tests;
pub mod stamping;
pub mod troubles;
