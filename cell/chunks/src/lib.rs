//! The chunk store: extents on local disks, replicated over the cell's AZs. Knows chunk ids only, no object names.
//!
//! ```text
//! ChunkStore (replicate) ─ put, get ─► LocalStore (local) ─► a DiskStore for each disk ─► writer ─► Disk
//!        │                       │           └─ reader ─ index ◄─ recover ◄─ scan
//!        │                       ├─ figures: page, free, verify
//!        │                       └─ compact ─► trash ─► removed
//!        └─► Remote (other nodes)
//! ```

mod alternatives;
pub mod compact;
mod contents;
pub mod disk;
mod disk_store;
pub mod erasure;
pub mod error;
pub mod extent;
pub mod figures;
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
pub mod repairs;
pub mod replicate;
pub mod room;
mod scan;
mod spares;
pub mod trash;
mod writer;

#[cfg(test)]
mod tests;

pub use compact::{Budget, Compacted, Outcome};
pub use disk_store::DiskStore;
pub use error::{DiskChangeError, GetError, NodeError, OpenError, PutError, ReadError};
pub use figures::{DiskFigures, ExtentFigures, Health};
pub use health::Outage;
pub use id::{ChunkId, Shard};
pub use index::Freed;
pub use local::{Directories, LocalConfig, LocalStore, Opener};
pub use placement::Topology;
pub use replicate::ChunkStore;
pub use trash::{Emptied, Inspect};

pub use repair::{ChunkRepairError, RepairRequest};
