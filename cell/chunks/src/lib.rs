//! The chunk store. It keeps chunks of object data in append-only files (extents) on local disks, and replicates them
//! across the cell's AZs. It works only with chunk ids, not with object names.
//!
//! - A [`ChunkStore`] replicates chunks. It uses this node's [`LocalStore`], and reaches the other nodes through a
//!   [`peer_transport::PeerTransport`].
//! - A [`LocalStore`] has one [`DiskStore`] for each disk of the node.
//! - A [`DiskStore`] appends chunks to the extents on a [`disk::Disk`]. It finds them through an in-memory [`index`],
//!   which [`recover`] rebuilds from the extents when the disk is opened.
//! - [`compact`] empties mostly dead extents and moves them to the [`trash`], from which they are later removed.

pub mod bulk_turns;
pub mod chunk_store;
pub mod compact;
pub mod disk;
pub mod disk_space;
mod disk_store;
pub mod erasure;
pub mod error;
pub mod extent;
mod extent_contents;
pub mod format;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod get;
pub mod health;
pub mod id;
pub mod index;
pub mod io_pacer;
pub mod latency;
pub mod local;
mod occupancy;
pub mod payload;
pub mod peer;
mod peer_circuit_breakers;
pub mod peer_transport;
mod pending_writes;
pub mod placement;
mod put;
mod reader;
pub mod recover;
pub mod repair;
pub mod repair_queue;
mod scan;
mod spares;
mod standalone;
pub mod stats;
pub mod trash;
pub mod upload_pacer;
mod writer;
mod wrong_copies;

#[cfg(test)]
mod tests;

pub use chunk_store::ChunkStore;
pub use compact::{CompactionBudget, CompactionOutcome, CompactionReport};
pub use disk_store::DiskStore;
pub use error::{DiskChangeError, GetError, OpenError, PutError, ReplicaReadError, ReplicaWriteError};
pub use health::DiskOutage;
pub use id::{ChunkId, ShardIdParts};
pub use index::FreedStats;
pub use local::{ChunkDirectories, DiskFactory, DiskSpace, LocalStore, LocalStoreConfig};
pub use occupancy::DiskOccupancy;
pub use placement::Topology;
pub use stats::{CopyHealth, DiskStats, ExtentStats};
pub use trash::{ReferenceChecker, TrashReport};

pub use repair::{ChunkRepairError, RepairRequest};
