//! Writes the files that only their owner may read: secrets, and the configurations of a machine's processes.

use crate::error::{HostError, io_error_at};
use bulkhead_model::{CellId, NodeId};
use bulkhead_service::{durable, tls::TlsConfig};
use serde::Serialize;
use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

/// A cell node's configuration file. Its fields match the configuration that `bulkhead-cell` reads.
#[derive(Serialize)]
pub struct NodeConfig<'a> {
    pub cell: &'a CellId,
    pub node: NodeId,
    pub az: &'a str,
    pub data: PathBuf,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<PathBuf>,
    pub s3: SocketAddr,
    pub admin: SocketAddr,
    pub peer: SocketAddr,
    pub blueprint: PathBuf,
    pub admin_token_file: PathBuf,
    pub peer_token_file: PathBuf,
    pub cell_key_file: PathBuf,
    pub control_plane: &'a [SocketAddr],
    pub control_plane_token_file: &'a Path,
    pub region: &'a str,
    pub domains: &'a [String],
    pub plain_http: bool,
    pub telemetry: Telemetry<'a>,
    pub tls: Option<&'a TlsConfig>,
}

#[derive(Serialize)]
pub struct Telemetry<'a> {
    pub otlp_endpoint: Option<&'a str>,
}

/// Serializes a configuration as TOML.
pub fn to_toml<T: Serialize>(value: &T) -> String {
    toml::to_string(value).expect("configurations have string keys and no values that TOML lacks")
}

/// Creates a directory and its missing parents, accessible only to their owner.
///
/// # Errors
/// Fails if the directory cannot be created.
pub fn create_private_dir(dir: &Path) -> Result<(), HostError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io_error_at(dir))
}

/// Atomically writes a file that only its owner may read, unless it exists.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_if_missing(file: &Path, content: impl FnOnce() -> String) -> Result<(), HostError> {
    if file.try_exists().map_err(io_error_at(file))? { Ok(()) } else { write_atomically(file, &content()) }
}

/// Like [`write_atomically`], but writes nothing if the file already has this content.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_if_changed(file: &Path, content: &str) -> Result<(), HostError> {
    if fs::read(file).is_ok_and(|current| current == content.as_bytes()) {
        Ok(())
    } else {
        write_atomically(file, content)
    }
}

/// Atomically and durably writes or replaces a file that only its owner may read.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_atomically(file: &Path, content: &str) -> Result<(), HostError> {
    durable::replace(file, durable::PRIVATE_MODE, content.as_bytes()).map_err(io_error_at(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_not_replaced_if_existence_check_fails() {
        let dir = tempfile::tempdir().expect("a directory");
        let key = dir.path().join("cell.key");
        std::os::unix::fs::symlink(&key, &key).expect("a link to itself");
        assert!(write_if_missing(&key, || "another key".into()).is_err());
        assert!(key.is_symlink());
    }
}
