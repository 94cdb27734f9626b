//! Faults for local clusters: killed processes, power cuts, network partitions, full disks and flipped bits.
//!
//! Only processes in `bulkhead node list` are signalled, and only if their pids were not reused.

mod disks;
mod flips;
mod kill;
mod network;
mod power;
mod private;

pub use disks::works_here as disks_work_here;
pub use flips::flip;
pub use kill::{KillError, Victim};
pub use network::{End, Network};
pub use private::{CapacityLimits, ClusterOptions, PrivateCluster};
