//! `dev up` and `dev down`: a whole fleet on this machine, with a control plane, a router, two cells and one account.
//!
//! Every step of `up` first checks what exists and adds only what is missing, so it can be repeated at any time, also after a reboot.

mod account;
pub mod certificates;
mod configs;
mod console;
mod dns;
mod down;
mod env_file;
mod layout;
mod moved;
mod place;
mod probe;
mod up;
mod upgrade;
mod worker;

pub use console::console;
pub use down::down;
pub use up::{UpOptions, up};

use bulkhead_control_plane::provision::ProvisionError;
use bulkhead_hosting::{bootstrap::BootstrapError, error::HostError, process::ProcessError};
use bulkhead_model::text::{count, duration};
use std::{path::PathBuf, time::Duration};

/// Why the fleet could not be started, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    #[error(
        "{} was set up with port {was}, but --port is {asked}. Use port {was} or another data directory: a fleet's ports cannot be changed.",
        data.display()
    )]
    OtherPort { data: PathBuf, was: u16, asked: u16 },
    #[error(
        "{} was set up with {}, but --control-planes is {asked}. The number cannot be changed; omit the option or use another data directory.",
        data.display(), count(was, "control plane node")
    )]
    OtherControlPlanes { data: PathBuf, was: u64, asked: u64 },
    #[error(
        "port {port} is in use by another program. Choose a different port range with --port (or make up PORT=...)."
    )]
    PortInUse { port: u16 },
    #[error(
        "{} was set up without mutual TLS, which cannot be added. Use another data directory for --mutual-tls.",
        data.display()
    )]
    Plain { data: PathBuf },
    #[error(
        "the fleet in {} is already running without TLS. Stop it with `bulkhead dev down`, then start it with --tls.",
        data.display()
    )]
    RunsWithoutTls { data: PathBuf },
    #[error(
        "the fleet in {} is already running without DNS. Stop it with `bulkhead dev down`, then start it with --dns.",
        data.display()
    )]
    RunsWithoutDns { data: PathBuf },
    #[error("--port {port} leaves no room for the fleet's other ports above it; choose one below {max}")]
    PortTooHigh { port: u16, max: u16 },
    #[error("blueprint {} not found; specify its directory with --blueprints DIR", file.display())]
    NoBlueprint { file: PathBuf },
    #[error("{} not found. Install all Bulkhead programs in the same directory, or run `cargo build -p bulkhead`.", file.display())]
    NoBinary { file: PathBuf },
    #[error("cannot use data directory {}: {why}", data.display())]
    Unusable { data: PathBuf, why: String },
    #[error("{name} failed to start. Its log ends with:\n{why}")]
    Ended { name: String, why: String },
    #[error("{name} is not ready after {} ({why}); check {}", duration(Duration::from_secs(*seconds)), log.display())]
    NotReady { name: String, seconds: u64, why: String, log: PathBuf },
    #[error("the router is still not serving S3 requests after {}: {why}", duration(Duration::from_secs(*seconds)))]
    NotServing { seconds: u64, why: String },
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: std::io::Error },
    #[error(
        "this fleet was moved from {} to {} while it was running. Stop it first: bulkhead --data {} dev down",
        old.display(), data.display(), data.display()
    )]
    MovedWhileRunning { old: PathBuf, data: PathBuf },
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Provision(#[from] ProvisionError),
    #[error(transparent)]
    Host(#[from] HostError),
}
