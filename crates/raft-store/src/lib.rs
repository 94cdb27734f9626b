//! A replicated, ordered key-value store: openraft, raft-log and RocksDB behind one handle, [`Replica`].
//!
//! No other crate refers to openraft, raft-log or RocksDB. This crate must treat commands and values as opaque.

pub mod handle;
pub mod limits;
pub mod log_repair;
pub mod machine;
pub mod membership;
pub mod memory;
pub mod unreplicated;

/// The tracing filter for the Raft libraries: warnings and errors only. Warnings about lost heartbeats are suppressed,
/// because each read sends a heartbeat and replication already reports an unreachable node.
pub const LIBRARY_LOG_FILTER: &str = "openraft=warn,openraft::core::heartbeat=error,raft_log=warn,chunked_wal=warn";

mod apply;
mod data_directory;
mod divergence;
mod expelled_state;
mod expulsion;
mod floor;
mod format_version;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod identity;
mod log;
mod log_pins;
mod log_retention;
mod medium;
mod merge;
mod monitor;
mod mutation_digests;
mod network;
mod open;
mod propose;
mod quorum;
mod read_batching;
mod read_index;
mod read_leases;
mod rebuild;
mod recovery;
mod resources;
mod scrub;
mod slots;
mod slow_leader;
mod snapshot;
mod sole_node;
mod status_reports;
mod store;
mod trusted_time;
mod types;
mod voters;

pub use bulkhead_model::{fields_added_later, record, records};
pub use handle::{FormGroupError, OpenError, ProposeError, RaftStatus, ReadError, Replica, ReplicaConfig};
pub use machine::{
    ApplyOutput, Cursor, Mutation, StateColumnFamily, StateMachine, StateObserver, StateReader, StoreError,
};
pub use membership::MembershipError;
pub use memory::{MemoryDisk, MemoryStore};
pub use read_leases::ReadScope;
pub use resources::ResourceLimits;
pub use slots::Slot;
pub use status_reports::{PeerClockReading, PeerStatusExchange};
pub use store::SharedState;
pub use store::View;
pub use store::deleted_runs::count_skipped_deletions;
