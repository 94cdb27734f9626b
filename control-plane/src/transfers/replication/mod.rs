//! S3 replication of object versions between buckets.

pub mod controller;
mod plan;
#[cfg(test)]
mod tests;
