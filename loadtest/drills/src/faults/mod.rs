//! Faults for local clusters: killed processes, power cuts, network partitions, full disks and flipped bits.
//!
//! Only child processes and those in `bulkhead node list` are signalled, and only if their pids were not reused.

mod bit_flips;
mod disks;
mod kill;
mod network;
pub mod outage;
mod power;
mod private_cluster;
mod standalone_server;

pub use bit_flips::flip_bits;
pub use disks::check_supported as check_disks_supported;
pub use kill::{PausedProcess, SignalError, VictimProcess};
pub use network::{Network, NetworkHost};
pub use outage::Victims;
pub use private_cluster::{CapacityLimits, ClusterOptions, PrivateCluster};
pub use standalone_server::StandaloneServer;
