//! Replication between buckets.

pub mod controller;
mod plan;
pub mod task;
#[cfg(test)]
mod tests;
