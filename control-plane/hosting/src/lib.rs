//! Runs a fleet's processes on one machine: its directory, installed builds and run files, and the orders and reports
//! that describe them.
//!
//! The host agent, the control plane's provisioners and the command line share this crate. It must know none of them.

pub mod bootstrap;
pub mod builds;
pub mod endpoint_file;
pub mod error;
pub mod files;
pub mod hardware;
pub mod home;
pub mod limits;
pub mod process;
pub mod readiness;
pub mod restarts;
pub mod run_file;
pub mod wire;
