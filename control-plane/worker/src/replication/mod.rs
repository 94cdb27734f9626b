//! The worker task that replicates object versions between buckets.

mod stalls;
pub mod task;
