//! Pure rules that decide the next step of a cell or of a node replacement.

pub mod decodability;
pub mod disks;
pub mod failures;
pub mod replacement;
#[cfg(test)]
mod replacement_shard_tests;
pub mod stamping;
