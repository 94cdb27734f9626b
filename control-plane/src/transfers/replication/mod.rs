//! Replication between buckets.

pub mod controller;
mod plan;
#[cfg(test)]
mod tests;
