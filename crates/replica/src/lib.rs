//! A replicated, ordered key-value store: openraft, raft-log and RocksDB behind one handle, [`Replica`].
//!
//! No other crate names openraft, raft-log or RocksDB. Must not know what commands and values mean.

pub mod handle;
pub mod limits;
pub mod machine;
pub mod membership;
pub mod memory;
pub mod record;
pub mod unreplicated;

/// Log directives for the libraries: warnings and errors only. Lost heartbeats are left
/// out, because each read sends one; replication reports an unreachable node anyway.
pub const LIBRARIES_LOG: &str = "openraft=warn,openraft::core::heartbeat=error,raft_log=warn,chunked_wal=warn";

mod apply;
mod digests;
mod directory;
mod divergence;
mod expelled_state;
mod expulsion;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod identity;
mod log;
mod medium;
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
mod transfers;
mod types;
mod version;
mod voters;
mod watch;

pub use handle::{FormError, OpenError, ProposeError, ReadError, Replica, ReplicaConfig, Status};
pub use machine::{Applied, Cursor, Family, Machine, Mutation, Observer, Reader, StoreError};
pub use membership::MembershipError;
pub use memory::{MemoryDisk, MemoryStore};
pub use reports::ReportPart;
pub use resources::Resources;
pub use slots::Slot;
pub use store::SharedState;
pub use store::View;
