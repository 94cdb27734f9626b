//! Manages a fleet's processes on one machine: the data directory, the installed builds and the records of started
//! processes. Also fits blueprints to hosts.
//!
//! The host agent, the control plane's provisioners and the CLI all use this crate, so it must not depend on any of
//! them.

pub mod blueprint_proposal;
pub mod blueprints;
pub mod bootstrap;
pub mod builds;
pub mod cold_start;
pub mod earlier_paths;
pub mod endpoint_file;
pub mod error;
pub mod files;
pub mod host_config;
pub mod host_dir;
pub mod limits;
pub mod process;
pub mod process_record;
pub mod readiness;
pub mod restart_backoff;
pub mod server_state;
pub mod takeover;

pub use bulkhead_api::hosts::{allocation, hardware, protocol};
