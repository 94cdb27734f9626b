//! The configuration that all hosts of a fleet share. `bulkhead apply` sets it, and the control plane distributes it.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::{error::HostError, files::to_toml, host_dir, protocol::Secret};
use bulkhead_model::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::Path};
use toml::{Table, Value};

/// The folder in a host's data directory that receives the overrides and files.
pub const DIR_NAME: &str = "fleet.d";
/// The names of the override files, both in [`DIR_NAME`] and in `host.d`.
pub const OVERRIDE_FILES: [&str; 5] =
    ["router.toml", "cell.toml", "endpoint.toml", "worker.toml", "control-plane.toml"];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostConfig {
    /// The TOML text of each override file, by its name. A host's own file in `host.d` takes precedence.
    pub overrides: BTreeMap<String, String>,
    /// Certificates, keys and other files to which the overrides or the backup target refer, by name.
    pub files: BTreeMap<String, HostFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostFile {
    pub content: Secret,
    pub recipients: Recipients,
}

/// The hosts that receive a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Recipients {
    AllHosts,
    Routers,
    /// The hosts that run a transfer worker, which include those of the control plane.
    Workers,
    ControlPlane,
}

/// The part of the configuration that one host receives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DistributedConfig {
    /// A host ignores a configuration that is older than its own, because the directory may have gone back in time.
    pub changed_at: Timestamp,
    pub config: HostConfig,
}

impl DistributedConfig {
    /// The file in [`DIR_NAME`] that holds the configuration as the host received it.
    const FILE_NAME: &str = ".received.json";

    /// # Errors
    /// Fails if the file cannot be read or written. The same applies to `save`.
    pub fn load(dir: &Path) -> Result<Option<Self>, HostError> {
        host_dir::read_json(&dir.join(Self::FILE_NAME))
    }

    pub fn save(&self, dir: &Path) -> Result<(), HostError> {
        host_dir::write_json(&dir.join(Self::FILE_NAME), self)
    }
}

impl HostConfig {
    /// Adds the files of `older` that this configuration lacks, because one of them may be a backup key.
    pub fn keep_files_of(&mut self, older: &Self) {
        for (name, file) in &older.files {
            self.files.entry(name.clone()).or_insert_with(|| file.clone());
        }
    }

    /// Checks the names and the syntax of the overrides and files.
    ///
    /// # Errors
    /// Fails with a description of the first problem.
    pub fn validate(&self) -> Result<(), String> {
        for (name, text) in &self.overrides {
            if !OVERRIDE_FILES.contains(&name.as_str()) {
                return Err(format!("{name:?} is not an override file; expected one of {}", OVERRIDE_FILES.join(", ")));
            }
            text.parse::<toml::Table>().map_err(|error| format!("{name} is not valid: {error}"))?;
        }

        let is_valid_name = |name: &str| {
            name.len() <= 100
                && name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
                && !OVERRIDE_FILES.contains(&name)
        };
        match self.files.keys().find(|name| !is_valid_name(name)) {
            Some(name) => Err(format!("{name:?} cannot be the name of a file; use letters, digits, dots and dashes")),
            None => Ok(()),
        }
    }
}

/// Changes a path in another machine's data directory to that of this machine's copy of the file, and returns whether
/// it did. `files_dir` is this machine's [`DIR_NAME`]. A path that exists here is never changed.
///
/// The configuration contains absolute paths, and a standalone server has another data directory than the hosts that
/// join it.
pub fn use_local_path(path: &mut String, files_dir: &Path) -> bool {
    let original = Path::new(path.as_str());
    let local = match (original.parent(), original.file_name()) {
        (Some(dir), Some(name)) if dir.ends_with(DIR_NAME) => files_dir.join(name),
        (_, Some(name)) if name == "acme.key" => files_dir.with_file_name(name),
        (_, _) => return false,
    };

    let is_moved = original.is_absolute() && !original.exists() && local.exists();
    if is_moved {
        *path = local.to_string_lossy().into_owned();
    }
    is_moved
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
