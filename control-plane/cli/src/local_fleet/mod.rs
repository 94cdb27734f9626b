//! `dev up` and `dev down`: run a complete fleet on this machine, with a control plane, a router, two cells and one
//! account.
//!
//! Every step of `up` first checks what exists and adds only what is missing, so the command can be run again at any
//! time, including after a reboot.

mod account;
pub mod certificates;
mod configs;
mod console;
mod data_dir;
mod dns;
mod down;
mod env_file;
mod foreground;
mod layout;
mod moved_data_dir;
mod probe;
mod up;
mod upgrade;
mod worker;

pub use console::run_dev_console;
pub use down::down;
pub use foreground::watch_control_plane;
pub use up::{UpOptions, up};

use crate::server_code::ProvisionError;
use bulkhead_hosting::{bootstrap::BootstrapError, error::HostError, process::ProcessError};
use bulkhead_model::text::{format_count, format_duration};
use std::{path::PathBuf, time::Duration};

/// The reasons that the fleet can fail to start. Each message tells the user what to do.
#[derive(Debug, thiserror::Error)]
pub enum LocalFleetError {
    #[error(
        "{} was set up with port {existing}, but --port is {requested}. Use port {existing} or another data directory: \
         a fleet's ports cannot be changed.",
        data_dir.display()
    )]
    PortMismatch { data_dir: PathBuf, existing: u16, requested: u16 },
    #[error(
        "{} was set up with {}, but --control-planes is {requested}. The number cannot be changed; omit the option or \
         use another data directory.",
        data_dir.display(), format_count(existing, "control plane node")
    )]
    ControlPlaneCountMismatch { data_dir: PathBuf, existing: u64, requested: u64 },
    #[error(
        "port {port} is in use by another program. Choose a different port range with --port (or make up PORT=...)."
    )]
    PortInUse { port: u16 },
    #[error(
        "{} was set up without mutual TLS, which cannot be added. Use another data directory for --mutual-tls.",
        data_dir.display()
    )]
    SetUpWithoutMutualTls { data_dir: PathBuf },
    #[error(
        "the fleet in {} is already running without TLS. Stop it with `bulkhead dev down`, then start it with --tls.",
        data_dir.display()
    )]
    AlreadyRunningWithoutTls { data_dir: PathBuf },
    #[error(
        "the fleet in {} is already running without DNS. Stop it with `bulkhead dev down`, then start it with --dns.",
        data_dir.display()
    )]
    AlreadyRunningWithoutDns { data_dir: PathBuf },
    #[error("--port {port} leaves no room for the fleet's other ports above it; choose one below {max}")]
    PortTooHigh { port: u16, max: u16 },
    #[error("blueprint {} not found; specify its directory with --blueprints DIR", file.display())]
    BlueprintNotFound { file: PathBuf },
    #[error("{} not found. Install all Bulkhead programs in the same directory, or run `cargo build -p \
        bulkhead`.", file.display())]
    BinaryNotFound { file: PathBuf },
    #[error("cannot use data directory {}: {reason}", data_dir.display())]
    UnusableDataDir { data_dir: PathBuf, reason: String },
    #[error("{name} failed to start. Its log ends with:\n{log_tail}")]
    ProcessExited { name: String, log_tail: String },
    #[error("{name} is not ready after {} ({reason}); check {}", format_duration(Duration::from_secs(*seconds)), log.display())]
    NotReady { name: String, seconds: u64, reason: String, log: PathBuf },
    #[error("the router is still not serving S3 requests after {}: {reason}", format_duration(Duration::from_secs(*seconds)))]
    RouterNotServing { seconds: u64, reason: String },
    #[error("{}: {error}", file.display())]
    File { file: PathBuf, error: std::io::Error },
    #[error(
        "this fleet was moved from {} to {} while it was running. Stop it first: bulkhead --data {} dev down",
        old_data_dir.display(), data_dir.display(), data_dir.display()
    )]
    RelocatedWhileRunning { old_data_dir: PathBuf, data_dir: PathBuf },
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Provision(#[from] ProvisionError),
    #[error(transparent)]
    Host(#[from] HostError),
}
