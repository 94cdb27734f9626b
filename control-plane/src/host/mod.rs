//! Hosts: servers of one's own, each with the agent `bulkhead-host`, which runs the processes that the control plane orders.
//!
//! ```text
//!  bulkhead host join ─► check ─► enrolment ─► identity
//!                                                 ▼
//!  control plane ◄── report ── link ── orders ─► agent ─► configs, builds ─► processes
//! ```
//!
//! The agent listens nowhere. Orders are data: it makes every path and command line itself. It keeps the last orders, so a fleet starts without its control
//! plane, and it stops or deletes a node only when an order names it.

pub mod agent;
#[cfg(test)]
mod agent_tests;
pub mod builds;
pub mod check;
pub mod command;
pub mod configs;
pub mod home;
pub(crate) mod link;
pub mod machine;
pub mod supervisor;
pub mod wire;

use crate::provision::{ProvisionError, local::process::ProcessError};
use std::{io, path::PathBuf};

/// Why something on a host failed.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: io::Error },
    #[error(transparent)]
    Provision(#[from] ProvisionError),
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error("{} is not valid: {why}", file.display())]
    Invalid { file: PathBuf, why: String },
    #[error("{0:?} is not the name of a build, such as 0.1.0+078f2ff431dd")]
    BuildName(String),
    #[error("build {build} cannot be installed: {why}")]
    Build { build: String, why: String },
}

/// Adds the file's name to an error.
pub(crate) fn at(file: &std::path::Path) -> impl Fn(io::Error) -> HostError + use<> {
    let file = file.to_owned();
    move |why| HostError::File { file: file.clone(), why }
}
