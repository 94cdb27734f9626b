//! The worker task that replicates object versions between buckets.

pub mod task;
