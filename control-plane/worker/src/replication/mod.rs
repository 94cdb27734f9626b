//! The task that replicates versions between buckets.

pub mod task;
