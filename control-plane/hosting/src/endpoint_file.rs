//! The file that configures a node's cell endpoint.
//!
//! Older builds reject `[endpoint]` in a node's main configuration, so a separate file keeps rollbacks working.

use crate::{error::HostError, files::replace};
use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
};
use toml::Table;

/// The endpoint file that belongs to a configuration file.
pub fn path(config: &Path) -> PathBuf {
    config.with_extension("endpoint.toml")
}

/// The file's text; `None` if it does not exist.
///
/// # Errors
/// When the file cannot be read.
pub fn read(config: &Path) -> Result<Option<String>, HostError> {
    let file = path(config);
    match fs::read_to_string(&file) {
        Ok(text) => Ok(Some(text)),
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(why) => Err(HostError::File { file, why }),
    }
}

/// Replaces the file, or removes it if `text` is `None`.
///
/// # Errors
/// When the file cannot be read or changed.
pub fn write(config: &Path, text: Option<&str>) -> Result<(), HostError> {
    if read(config)?.as_deref() == text {
        return Ok(());
    }
    let file = path(config);
    match text {
        Some(text) => replace(&file, text),
        None => fs::remove_file(&file).map_err(|why| HostError::File { file, why }),
    }
}

/// The configured addresses by listener name, for display. Empty if the file is missing or invalid.
pub fn listeners(config: &Path) -> Vec<(String, SocketAddr)> {
    let file = read(config).ok().flatten().and_then(|text| text.parse::<Table>().ok()).unwrap_or_default();
    let plain = file.get("endpoint");
    [("endpoint", plain), ("endpoint-tls", plain.and_then(|plain| plain.get("tls")))]
        .into_iter()
        .filter_map(|(name, table)| Some((name.into(), table?.get("listen")?.as_str()?.parse().ok()?)))
        .collect()
}
