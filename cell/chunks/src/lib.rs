//! The chunk store. It keeps chunks of object data in append-only files (extents) on local disks, and replicates them
//! across the cell's AZs. It works only with chunk ids, not with object names.
//!
//! ```text
//! ChunkStore (replicate) ─ put, get ─► LocalStore (local) ─► a DiskStore for each disk ─► writer ─► Disk
//!        │                       │           └─ reader ─ index ◄─ recover ◄─ scan
//!        │                       ├─ stats: list, verify
//!        │                       └─ compact ─► trash ─► removed
//!        └─► Remote (other nodes)
//! ```

mod alternatives;
pub mod compact;
mod contents;
pub mod disk;
pub mod disk_space;
mod disk_store;
pub mod erasure;
pub mod error;
pub mod extent;
pub mod format;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod get;
pub mod health;
pub mod id;
pub mod index;
pub mod latency;
pub mod local;
pub mod pace;
pub mod payload;
pub mod peer;
mod peer_breakers;
mod pending;
pub mod placement;
mod put;
mod reader;
pub mod recover;
pub mod remote;
pub mod repair;
pub mod repair_queue;
pub mod replicate;
mod scan;
mod spares;
pub mod stats;
pub mod trash;
mod writer;

#[cfg(test)]
mod tests;

pub use compact::{CompactionBudget, CompactionOutcome, CompactionReport};
pub use disk_store::DiskStore;
pub use error::{DiskChangeError, GetError, OpenError, PutError, ReplicaReadError, ReplicaWriteError};
pub use health::DiskOutage;
pub use id::{ChunkId, ShardIdParts};
pub use index::FreedStats;
pub use local::{ChunkDirectories, DiskFactory, LocalStore, LocalStoreConfig};
pub use placement::Topology;
pub use replicate::ChunkStore;
pub use stats::{CopyHealth, DiskStats, ExtentStats};
pub use trash::{ReferenceChecker, TrashReport};

pub use repair::{ChunkRepairError, RepairRequest};
