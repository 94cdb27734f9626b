//! Stores and reads the overrides of the generated configurations. They have two layers: the configuration that the
//! control plane distributes to all hosts, and this host's own files in `host.d`, which take precedence.

use bulkhead_hosting::{
    error::{HostError, io_error_at},
    files::{create_private_dir, to_toml, write_if_changed},
    host_config::{
        DIR_NAME, DistributedConfig, HostConfig, OVERRIDE_FILES, load_received, save_received, with_local_paths,
    },
    host_dir::{self, HostDir},
};
use bulkhead_model::Timestamp;
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};
use toml::{Table, Value};

/// The two folders with override files.
#[derive(Debug, Clone)]
pub struct Overrides {
    pub fleet_dir: PathBuf,
    pub local_dir: PathBuf,
}

impl Overrides {
    pub fn new(host_dir: &HostDir, local_dir: PathBuf) -> Self {
        Self { fleet_dir: host_dir.file_path(DIR_NAME), local_dir }
    }

    /// Returns the merged overrides with this file name, and the file to which errors in them are attributed. Returns
    /// `None` if there are none.
    ///
    /// # Errors
    /// Fails if a file cannot be read, written or parsed. The same applies to all methods below.
    pub fn read(&self, name: &str) -> Result<Option<(Table, PathBuf)>, HostError> {
        let mut merged = None;
        for file in [self.fleet_dir.join(name), self.local_dir.join(name)] {
            if let Some(layer) = read_table(&file)? {
                let mut table = merged.map_or_else(Table::new, |(table, _)| table);
                apply_overrides(&mut table, layer);
                merged = Some((table, file));
            }
        }
        Ok(merged)
    }

    pub fn read_or_empty(&self, name: &str) -> Result<Table, HostError> {
        Ok(self.read(name)?.map(|(table, _)| table).unwrap_or_default())
    }

    /// Stores the configuration from the control plane, unless the host has a newer one.
    pub fn store(&self, distributed: &DistributedConfig) -> Result<(), HostError> {
        let stored = load_received(&self.fleet_dir)?;
        if stored.as_ref().is_some_and(|stored| stored.changed_at > distributed.changed_at) {
            return Ok(());
        }

        self.write_files(&distributed.config)?;
        if stored.as_ref() != Some(distributed) {
            save_received(&self.fleet_dir, distributed)?;
        }
        Ok(())
    }

    /// Writes the overrides and files that differ. Other files are kept, because a backup key may exist only here.
    pub fn write_files(&self, config: &HostConfig) -> Result<(), HostError> {
        config.validate().map_err(|reason| HostError::InvalidFile { file: self.fleet_dir.clone(), reason })?;
        create_private_dir(&self.fleet_dir)?;

        // The overrides come last, because their paths depend on the files that exist.
        let files = config.files.iter().map(|(name, file)| (name, file.content.0.clone()));
        let overrides = config.overrides.iter().map(|(name, text)| (name, with_local_paths(text, &self.fleet_dir)));
        for (name, content) in files.chain(overrides) {
            write_if_changed(&self.fleet_dir.join(name), &content)?;
        }

        let unused_overrides = OVERRIDE_FILES.into_iter().filter(|name| !config.overrides.contains_key(*name));
        unused_overrides.map(|name| self.fleet_dir.join(name)).try_for_each(|file| remove_file(&file))
    }

    pub fn changed_at(&self) -> Result<Option<Timestamp>, HostError> {
        Ok(load_received(&self.fleet_dir)?.map(|stored| stored.changed_at))
    }

    /// Returns a digest of each file in `host.d` that changes the configuration from the control plane. Comments and
    /// formatting do not affect it. Files that cannot be parsed are left out, because they are reported as errors.
    pub fn local_digests(&self) -> BTreeMap<String, String> {
        let digest_of = |name: &str| {
            let merged = self.read_or_empty(name).ok()?;
            let distributed = read_table(&self.fleet_dir.join(name)).ok()?.unwrap_or_default();
            (merged != distributed).then(|| (name.to_owned(), hex::encode(&Sha256::digest(to_toml(&merged))[..8])))
        };
        OVERRIDE_FILES.into_iter().filter_map(digest_of).collect()
    }
}

pub(super) fn remove_file(file: &Path) -> Result<(), HostError> {
    host_dir::not_found_as_none(fs::remove_file(file)).map(drop).map_err(io_error_at(file))
}

/// Reads a TOML file. Returns `None` if the file does not exist.
///
/// # Errors
/// Fails if the file cannot be read or parsed.
pub fn read_table(file: &Path) -> Result<Option<Table>, HostError> {
    let table = host_dir::read_text(file)?.map(|text| text.parse::<Table>()).transpose();
    table.map_err(|reason| HostError::InvalidFile { file: file.into(), reason: reason.to_string() })
}

/// Applies `overrides` to `base`. Tables are merged, and all other values are replaced.
pub fn apply_overrides(base: &mut Table, overrides: Table) {
    for (key, value) in overrides {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(base)), Value::Table(overrides)) => apply_overrides(base, overrides),
            (_, value) => drop(base.insert(key, value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn distributed(changed_at: u64, router: &str) -> DistributedConfig {
        let config = HostConfig { overrides: [("router.toml".into(), router.into())].into(), ..HostConfig::default() };
        DistributedConfig { changed_at: Timestamp(changed_at), config }
    }

    #[test]
    fn local_file_takes_precedence_and_older_configuration_is_ignored() {
        let dir = tempfile::tempdir().expect("a directory");
        let overrides = Overrides { fleet_dir: dir.path().join("fleet.d"), local_dir: dir.path().to_owned() };
        let router = || to_toml(&overrides.read_or_empty("router.toml").expect("valid"));

        overrides.store(&distributed(2, "a = 2\nb = 2")).expect("writable");
        overrides.store(&distributed(1, "a = 1")).expect("writable");
        assert_eq!(router(), "a = 2\nb = 2\n");

        fs::write(dir.path().join("router.toml"), "b = 2").expect("writable");
        assert!(overrides.local_digests().is_empty(), "the file changes nothing");

        fs::write(dir.path().join("router.toml"), "b = 3").expect("writable");
        assert_eq!((router().as_str(), overrides.local_digests().len()), ("a = 2\nb = 3\n", 1));
    }
}
