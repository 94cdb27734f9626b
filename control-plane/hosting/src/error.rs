//! Errors in managing the files, builds and processes of a host.

use crate::process::ProcessError;
use std::{io, path::PathBuf};

/// A failed operation on a host's files, builds or processes.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("{}: {reason}", file.display())]
    File { file: PathBuf, reason: io::Error },
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error("{} is not valid: {reason}", file.display())]
    InvalidFile { file: PathBuf, reason: String },
    #[error("{0}")]
    Unconfigured(String),
    #[error("invalid build id {0:?}; expected an id such as 0.1.0+078f2ff431dd")]
    InvalidBuildName(String),
    #[error("build {build} cannot be installed: {reason}")]
    InstallFailed { build: String, reason: String },
}

/// Returns a function for `map_err` that adds the file's path to an I/O error.
pub fn io_error_at(file: &std::path::Path) -> impl Fn(io::Error) -> HostError + use<> {
    let file = file.to_owned();
    move |reason| HostError::File { file: file.clone(), reason }
}
