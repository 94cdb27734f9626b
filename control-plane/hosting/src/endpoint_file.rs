//! The file that configures a node's cell endpoint: the S3 listeners through which clients reach the node without a
//! router.
//!
//! The table is kept apart from the node's main configuration, so that a node starts even if the table is invalid.

use crate::{
    error::{HostError, io_error_at},
    files::write_atomically,
    host_dir::not_found_as_none,
};
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};
use toml::Table;

/// Returns the path of the endpoint file that accompanies a node's main configuration file.
pub fn path(config_path: &Path) -> PathBuf {
    config_path.with_extension("endpoint.toml")
}

/// Returns the file's text, or `None` if it does not exist.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn read(config_path: &Path) -> Result<Option<String>, HostError> {
    let file = path(config_path);
    not_found_as_none(fs::read_to_string(&file)).map_err(io_error_at(&file))
}

/// Replaces the file, or removes it if `text` is `None`.
///
/// # Errors
/// Fails if the file cannot be read or changed.
pub fn write(config_path: &Path, text: Option<&str>) -> Result<(), HostError> {
    if read(config_path)?.as_deref() == text {
        return Ok(());
    }
    let file = path(config_path);
    match text {
        Some(text) => write_atomically(&file, text),
        None => fs::remove_file(&file).map_err(|reason| HostError::File { file, reason }),
    }
}

/// Returns the name and address of each S3 listener that the file configures, for display. The list is empty if the
/// file is missing or invalid.
pub fn listeners(config_path: &Path) -> Vec<(String, SocketAddr)> {
    let document = read(config_path).ok().flatten().and_then(|text| text.parse::<Table>().ok()).unwrap_or_default();
    let endpoint_table = document.get("endpoint");
    [
        ("endpoint", endpoint_table),
        ("endpoint-tls", endpoint_table.and_then(|endpoint_table| endpoint_table.get("tls"))),
    ]
    .into_iter()
    .filter_map(|(name, table)| Some((name.into(), table?.get("listen")?.as_str()?.parse().ok()?)))
    .collect()
}
