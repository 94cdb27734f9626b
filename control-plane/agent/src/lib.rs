//! The host agent, `bulkhead-host`. It runs the processes listed in its orders, the desired state that the control
//! plane sends.
//!
//! A machine becomes a host with `bulkhead host join`, which checks the machine, enrols it and stores its identity. The
//! agent then sends reports to the control plane, receives orders, and derives each process's configuration and build
//! from them.
//!
//! The agent opens no ports and builds every path and command line itself. It saves the last orders, so a fleet can
//! start without its control plane. It stops or deletes a node only when explicitly ordered to.

pub mod check;
mod client;
pub mod configs;
mod disks;
mod endpoint;
pub mod limits;
pub mod machine;
pub mod program;
mod report;
pub mod runner;
#[cfg(test)]
mod runner_tests;
pub mod supervisor;
