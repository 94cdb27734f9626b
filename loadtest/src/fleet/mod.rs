//! Starts and controls fleets on this machine.

mod cluster;
mod temporary;

pub use cluster::{Cluster, ListedProcess, Listener, Role, ShownCell};
pub use temporary::{TemporaryFleet, binaries};
