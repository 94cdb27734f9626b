//! A replicated, ordered key-value store: openraft, raft-log and RocksDB behind one handle, [`Replica`].
//!
//! No other crate refers to openraft, raft-log or RocksDB. This crate must treat commands and values as opaque.

pub mod handle;
pub mod limits;
pub mod machine;
pub mod membership;
pub mod memory;
pub mod record;
pub mod unreplicated;

/// The tracing filter for the Raft libraries: warnings and errors only. Warnings about lost heartbeats are suppressed,
/// because each read sends a heartbeat and replication already reports an unreachable node.
pub const LIBRARY_LOG_FILTER: &str = "openraft=warn,openraft::core::heartbeat=error,raft_log=warn,chunked_wal=warn";

mod apply;
mod data_directory;
mod digests;
mod divergence;
mod expelled_state;
mod expulsion;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod identity;
mod log;
mod log_pins;
mod medium;
mod monitor;
mod network;
mod open;
mod propose;
mod quorum;
mod read_index;
mod reads;
mod rebuild;
mod recovery;
mod reports;
mod resources;
mod retain;
mod scrub;
mod slots;
mod slow_leader;
mod snapshot;
mod store;
mod types;
mod version;
mod voters;

pub use handle::{FormGroupError, OpenError, ProposeError, RaftStatus, ReadError, Replica, ReplicaConfig};
pub use machine::{
    ApplyOutput, Cursor, Mutation, StateColumnFamily, StateMachine, StateObserver, StateReader, StoreError,
};
pub use membership::MembershipError;
pub use memory::{MemoryDisk, MemoryStore};
pub use reports::PeerStatusExchange;
pub use resources::ResourceLimits;
pub use slots::Slot;
pub use store::SharedState;
pub use store::View;
