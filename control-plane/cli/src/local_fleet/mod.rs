//! `dev up` and `dev down`: a whole fleet on this machine, with a control plane, a router, two cells and one account.
//!
//! Every step of `up` first checks what exists and adds only what is missing, so it can be repeated at any time, also after a reboot.

mod account;
pub mod certificates;
mod configs;
mod down;
mod env_file;
mod layout;
mod moved;
mod place;
mod probe;
mod up;
mod upgrade;

pub use down::down;
pub use up::{UpOptions, up};

use bulkhead_control_plane::{
    bootstrap::BootstrapError,
    provision::{ProvisionError, local::process::ProcessError},
};
use std::path::PathBuf;

/// Why the fleet could not be started, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    #[error(
        "{} was set up with port {was}, but --port says {asked}. Use port {was} or another data directory: a fleet's ports cannot be changed.",
        data.display()
    )]
    OtherPort { data: PathBuf, was: u16, asked: u16 },
    #[error(
        "{} was set up with {was} control plane nodes, but --control-planes says {asked}. Leave out the option or use another data directory: the number cannot be changed.",
        data.display()
    )]
    OtherControlPlanes { data: PathBuf, was: u64, asked: u64 },
    #[error(
        "port {port}, which the fleet needs, is in use by another program. Choose others with --port (make up PORT=...)."
    )]
    PortInUse { port: u16 },
    #[error(
        "{} was set up without mutual TLS, which cannot be added. Use another data directory for --mutual-tls.",
        data.display()
    )]
    Plain { data: PathBuf },
    #[error(
        "the fleet in {} runs without TLS for S3 clients. Stop it first (make down), then start it with TLS (make up TLS=1).",
        data.display()
    )]
    RunsWithoutTls { data: PathBuf },
    #[error("--port {port} leaves no room for the fleet's other ports above it; choose one below {max}")]
    PortTooHigh { port: u16, max: u16 },
    #[error("there is no {}; name the directory of the blueprints with --blueprints DIR", file.display())]
    NoBlueprint { file: PathBuf },
    #[error("there is no {}: this program was installed without the others that a fleet needs. Copy them beside it, or run `cargo build -p bulkhead`", file.display())]
    NoBinary { file: PathBuf },
    #[error("{} cannot hold a fleet: {why}", data.display())]
    Unusable { data: PathBuf, why: String },
    #[error("{name} does not start. It says:\n{why}")]
    Ended { name: String, why: String },
    #[error("{name} is not ready after {seconds} s ({why}); its log is {}", log.display())]
    NotReady { name: String, seconds: u64, why: String, log: PathBuf },
    #[error("a signed request through the router still fails after {seconds} s: {why}")]
    NotServing { seconds: u64, why: String },
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: std::io::Error },
    #[error(
        "this fleet was moved from {} to {} while it ran. Stop it first: bulkhead --data {} dev down",
        old.display(), data.display(), data.display()
    )]
    MovedWhileRunning { old: PathBuf, data: PathBuf },
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error(transparent)]
    Provision(#[from] ProvisionError),
}
