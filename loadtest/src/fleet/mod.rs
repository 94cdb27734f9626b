//! Starts and controls fleets on this machine.

mod cluster;
mod temporary;

pub use cluster::{CellDetails, Listener, LocalCluster, ProcessInfo, ProcessRole};
pub use temporary::{PortRange, TemporaryFleet, binaries_dir};
