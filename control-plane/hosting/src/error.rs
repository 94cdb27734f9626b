//! Errors of the files and processes of a host.

use crate::process::ProcessError;
use std::{io, path::PathBuf};

/// Why something on a host failed.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    #[error("{}: {why}", file.display())]
    File { file: PathBuf, why: io::Error },
    #[error(transparent)]
    Process(#[from] ProcessError),
    #[error("{} is not valid: {why}", file.display())]
    Invalid { file: PathBuf, why: String },
    #[error("invalid build id {0:?}; expected an id such as 0.1.0+078f2ff431dd")]
    BuildName(String),
    #[error("build {build} cannot be installed: {why}")]
    Build { build: String, why: String },
}

/// Adds the file's name to an error.
pub fn at(file: &std::path::Path) -> impl Fn(io::Error) -> HostError + use<> {
    let file = file.to_owned();
    move |why| HostError::File { file: file.clone(), why }
}
