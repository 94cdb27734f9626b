//! Replication between buckets.

pub mod controller;
