//! Faults for local clusters: killed processes, power cuts, network partitions, full disks and flipped bits.
//!
//! Only processes in `bulkhead node list` are signalled, and only if their pids were not reused.

mod disks;
mod flips;
mod kill;
mod network;
mod power;
mod private;

pub use disks::check_supported as check_disks_supported;
pub use flips::flip_bits;
pub use kill::{KillError, VictimProcess};
pub use network::{Host, Network};
pub use private::{CapacityLimits, ClusterOptions, PrivateCluster};
