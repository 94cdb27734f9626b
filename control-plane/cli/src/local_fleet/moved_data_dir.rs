//! Updates the absolute paths in cell configurations and process records (the files that hold each process's PID and
//! command line) after the data directory has been moved.

use super::{LocalFleetError, layout::FleetLayout};
use bulkhead_hosting::{files, process::ProcessManager};
use std::{fs, io, path::PathBuf};

/// Rewrites the paths if the data directory was moved. This is safe to retry after a failure: the old location is read
/// from the router's configuration, which `dev up` rewrites only after this function has succeeded.
///
/// # Errors
/// Fails if processes are still running from the old location, or a file cannot be read or written.
pub fn update_paths(layout: &FleetLayout) -> Result<(), LocalFleetError> {
    let Some(old_data_dir) = previous_location(layout) else { return Ok(()) };
    let (Some(old_path), Some(new_path)) = (old_data_dir.to_str(), layout.data_dir.to_str()) else { return Ok(()) };
    let processes = ProcessManager::new(layout.file_path("run"));
    if processes.list()?.iter().any(|process| process.is_alive()) {
        return Err(LocalFleetError::RelocatedWhileRunning { old_data_dir, data_dir: layout.data_dir.clone() });
    }

    for file in files_with_paths(layout)? {
        let text = fs::read_to_string(&file).map_err(|error| LocalFleetError::File { file: file.clone(), error })?;
        // Match whole path components only.
        let updated = text
            .replace(&format!("\"{old_path}/"), &format!("\"{new_path}/"))
            .replace(&format!("\"{old_path}\""), &format!("\"{new_path}\""));
        if updated != text {
            files::write_atomically(&file, &updated)?;
        }
    }

    Ok(())
}

/// Returns the data directory in which the fleet was last started, if it differs from the current one.
fn previous_location(layout: &FleetLayout) -> Option<PathBuf> {
    let config: toml::Table = fs::read_to_string(layout.file_path("router.toml")).ok()?.parse().ok()?;
    let old_data_dir = PathBuf::from(config.get("data")?.as_str()?).parent()?.to_owned();
    (old_data_dir != layout.data_dir).then_some(old_data_dir)
}

/// Lists the files that contain absolute paths: the process records and the configuration of every cell node.
fn files_with_paths(layout: &FleetLayout) -> Result<Vec<PathBuf>, LocalFleetError> {
    let list_dir = |dir: PathBuf| -> Result<Vec<PathBuf>, LocalFleetError> {
        let result = match fs::read_dir(&dir) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(Vec::new())
            }
            result => result.and_then(|result| result.map(|entry| entry.map(|entry| entry.path())).collect()),
        };
        result.map_err(|error| LocalFleetError::File { file: dir, error })
    };

    let mut files = list_dir(layout.file_path("run"))?;
    for cell in list_dir(layout.file_path("cells"))? {
        files.extend(list_dir(cell)?.into_iter().map(|node| node.join("config.toml")));
    }

    files.retain(|file| file.is_file());
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moved_fleet_files_are_updated_to_new_location() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = FleetLayout::resolve(dir.path(), None).expect("a valid layout");
        let node_config = layout.file_path("cells/c1/1/config.toml");
        let process_record_file = layout.file_path("run/c1-1.json");
        for file in [&node_config, &process_record_file] {
            fs::create_dir_all(file.parent().expect("it is in a directory")).expect("writable");
        }

        let config_text = |location: &str| {
            format!("data = \"{location}/cells/c1/1/data\"\nother = \"/old/place-2/x\"\nhome = \"{location}\"\n")
        };
        fs::write(&node_config, config_text("/old/place")).expect("writable");
        fs::write(layout.file_path("router.toml"), "data = \"/old/place/router-1\"\n").expect("writable");
        update_paths(&layout).expect("writable");

        let location = layout.data_dir.to_str().expect("the path is UTF-8");
        assert_eq!(fs::read_to_string(&node_config).expect("written"), config_text(location));
        fs::write(layout.file_path("router.toml"), format!("data = \"{location}/router-1\"\n")).expect("writable");
        fs::write(&node_config, config_text("/old/place")).expect("writable");
        update_paths(&layout).expect("nothing to do");
        assert_eq!(fs::read_to_string(&node_config).expect("written"), config_text("/old/place"), "it was not moved");
    }
}
