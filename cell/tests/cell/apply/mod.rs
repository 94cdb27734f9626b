//! `apply` against a store in memory: each subject's behaviour, and properties of random histories.

mod accounts;
mod buckets;
mod damage;
mod encryption;
mod epochs;
mod feeds;
pub mod histories;
mod imports;
mod metering;
pub mod moves;
pub mod named_keys;
mod objects;
mod replays;
mod replica_locks;
pub mod replicas;
mod rewinds;
mod standbys;
mod tombstones;
pub mod undo;
mod undo_transfer;
mod unsent;
mod uploads;
mod versions;
mod versions_model;
