//! The host agent, `bulkhead-host`. It runs the processes listed in the desired state that the control plane sends.
//!
//! A machine becomes a host with `bulkhead host join`, which checks the machine, enrols it and stores its identity. The
//! agent then sends reports to the control plane, receives the desired state, and derives each process's configuration
//! and build from it.
//!
//! The agent accepts no commands over the network, and constructs every path and command line itself. It saves the last
//! desired state, so a fleet can start without its control plane. It stops or deletes a node only if the desired state
//! explicitly requires that.

pub mod check;
pub mod client;
pub mod config_check;
pub mod configs;
mod container;
pub mod disks;
mod endpoint;
pub mod limits;
pub mod machine;
mod metrics;
pub mod node_files;
mod node_limits;
pub mod overrides;
pub mod program;
pub mod report;
mod roles;
pub mod runner;
#[cfg(test)]
mod runner_tests;
pub mod secrets;
pub mod supervisor;

pub use endpoint::router_serves_only_plain_http;
