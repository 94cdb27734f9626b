//! `earlier-paths.json`, which lists the paths at which a standalone server's data directory has run before. A
//! directory that has never moved has no such file.

use crate::{
    error::HostError,
    host_dir::{self, HostDir},
};
use bulkhead_service::isolation::MovedDir;
use std::{
    fs,
    path::{Path, PathBuf},
};
use toml::Table;

const FILE_NAME: &str = "earlier-paths.json";
/// The generated configurations. Their `data` is a folder in the directory, at the path of the last start.
const CONFIG_FILES: [&str; 2] = ["control-plane.toml", "router.toml"];

/// Returns the directory with its recorded paths. A damaged record counts as empty.
pub fn load(dir: &Path) -> MovedDir {
    let earlier_paths = host_dir::read_json(&dir.join(FILE_NAME)).ok().flatten().unwrap_or_default();
    MovedDir { path: dir.to_owned(), earlier_paths }
}

/// Records the path of the last start, if it was another one. Must run before the configurations are generated again.
///
/// # Errors
/// Fails if the record cannot be written.
pub fn update(host_dir: &HostDir) -> Result<MovedDir, HostError> {
    let mut dir = load(&host_dir.dir);
    for path in CONFIG_FILES.into_iter().filter_map(|name| path_at_last_start(&host_dir.file_path(name))) {
        if path != dir.path && !dir.earlier_paths.contains(&path) {
            dir.earlier_paths.push(path);
            host_dir::write_json(&host_dir.file_path(FILE_NAME), &dir.earlier_paths)?;
        }
    }
    Ok(dir)
}

/// Returns the data directory for which a configuration was generated.
pub fn path_at_last_start(config_file: &Path) -> Option<PathBuf> {
    let config: Table = fs::read_to_string(config_file).ok()?.parse().ok()?;
    let data = Path::new(config.get("data")?.as_str()?);
    data.parent().filter(|_| data.file_name() == config_file.file_stem()).map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_earlier_path_is_remembered_and_an_unmoved_directory_writes_nothing() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let host_dir = HostDir::new(dir.path()).expect("an absolute path");
        let start_after = |path: &Path| {
            let config = format!("data = \"{}/control-plane\"", path.display());
            fs::write(host_dir.file_path("control-plane.toml"), config).expect("writable");
            update(&host_dir).expect("writable").earlier_paths
        };

        assert!(start_after(dir.path()).is_empty() && !host_dir.file_path(FILE_NAME).exists());
        start_after(Path::new("/first"));
        start_after(Path::new("/second"));
        assert_eq!(start_after(dir.path()), [Path::new("/first"), Path::new("/second")]);
    }
}
