//! Stores the configuration that all hosts of a fleet share in a host's data directory.

use crate::{earlier_paths, error::HostError, files::to_toml, host_dir};
use bulkhead_service::{isolation::FLEET_FILES_DIR, secret_file::SecretFile};
use sha2::{Digest as _, Sha256};
use std::path::Path;
use toml::{Table, Value};

pub use bulkhead_api::hosts::config::{DistributedConfig, HostConfig, HostFile, OVERRIDE_FILES, Recipients};

/// The folder in a host's data directory that receives the overrides and files.
pub const DIR_NAME: &str = FLEET_FILES_DIR;
/// The file in [`DIR_NAME`] that holds the configuration as the host received it.
const RECEIVED_FILE_NAME: &str = ".received.json";

/// # Errors
/// Fails if the file cannot be read or written. The same applies to [`save_received`].
pub fn load_received(dir: &Path) -> Result<Option<DistributedConfig>, HostError> {
    host_dir::read_json(&dir.join(RECEIVED_FILE_NAME))
}

pub fn save_received(dir: &Path, config: &DistributedConfig) -> Result<(), HostError> {
    host_dir::write_json(&dir.join(RECEIVED_FILE_NAME), config)
}

/// Returns `None` unless the file is a list of keys. Each rotation has added a line at its start.
pub fn earlier_key_digests(file: &HostFile) -> Option<Vec<String>> {
    let keys = SecretFile::parse(&file.content.0).ok().filter(|keys| keys.keys().is_ok() && keys.accepted.len() > 1)?;
    let digest = |start| hex::encode(Sha256::digest(keys.accepted[start..].join("\n").to_ascii_lowercase()));
    Some((1..keys.accepted.len()).map(digest).collect())
}

/// Identifies the keys in a file, whatever their case and the white space between them.
pub fn key_list_digest(text: &str) -> String {
    let keys = SecretFile::parse(&text.trim_start_matches('\u{feff}').to_ascii_lowercase()).unwrap_or_default();
    hex::encode(Sha256::digest(keys.all().collect::<Vec<_>>().join("\n")))
}

/// Changes a path in another data directory to that of this directory's copy of the file, and returns whether it did.
/// `files_dir` is this directory's [`DIR_NAME`].
///
/// The configuration contains absolute paths. A standalone server's directory may have moved, and the hosts that join
/// it have yet another one.
pub fn use_local_path(path: &mut String, files_dir: &Path) -> bool {
    let original = Path::new(path.as_str());
    let dir = files_dir.parent().filter(|_| original.is_absolute());
    let Some(local) = dir.and_then(|dir| earlier_paths::load(dir).own_copy(original)) else { return false };
    *path = local.to_string_lossy().into_owned();
    true
}

/// Applies [`use_local_path`] to every string in the text of an override file.
pub fn with_local_paths(text: &str, files_dir: &Path) -> String {
    let Ok(mut document) = text.parse::<Table>().map(Value::Table) else { return text.to_owned() };
    let mut is_changed = false;
    let mut pending = vec![&mut document];
    while let Some(value) = pending.pop() {
        match value {
            Value::String(path) => is_changed |= use_local_path(path, files_dir),
            Value::Array(items) => pending.extend(items.iter_mut()),
            Value::Table(table) => pending.extend(table.iter_mut().map(|(_, item)| item)),
            _ => {}
        }
    }

    match document.as_table() {
        Some(table) if is_changed => to_toml(table),
        Some(_) | None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Secret;
    use std::fs;

    #[test]
    fn file_cannot_be_outside_its_folder_or_replace_an_override() {
        let is_valid = |name: &str| {
            let file = HostFile { content: Secret(String::new()), recipients: Recipients::AllHosts };
            HostConfig { files: [(name.to_owned(), file)].into(), ..HostConfig::default() }.validate().is_ok()
        };
        assert!(is_valid("s3-1.key"));
        assert!(!["../fleet.key", "a/b", "", ".version", "router.toml"].into_iter().any(is_valid));
    }

    #[test]
    fn only_missing_files_of_another_data_directory_get_local_paths() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| root.path().join(name).display().to_string();
        for dir in ["host", "neighbour"] {
            fs::create_dir_all(root.path().join(dir).join(DIR_NAME)).expect("writable");
        }
        for file in ["host/fleet.d/key", "host/acme.key", "neighbour/fleet.d/key"] {
            fs::write(path(file), "").expect("writable");
        }

        let files_dir = root.path().join("host").join(DIR_NAME);
        let config = |name: &str| format!("[[tls.certificates]]\nkey = \"{}\"\n", path(name));
        for (original, expected) in [
            ("server/fleet.d/key", "host/fleet.d/key"),
            ("server/acme.key", "host/acme.key"),
            ("server/fleet.d/unknown", "server/fleet.d/unknown"),
            ("server/other/key", "server/other/key"),
            ("neighbour/fleet.d/key", "neighbour/fleet.d/key"),
        ] {
            let result = with_local_paths(&config(original), &files_dir);
            assert!(result.contains(&path(expected)), "{original}: {result}");
        }
    }
}
