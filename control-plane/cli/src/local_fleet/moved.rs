//! Updates the absolute paths in cell configurations and run files after the data directory has been moved.

use super::{DevError, layout::Layout};
use bulkhead_hosting::{files, process::Processes};
use std::{fs, io, path::PathBuf};

/// Rewrites the paths if the fleet was moved. Safe to retry: the old location is read from the router's configuration, which is
/// rewritten later.
///
/// # Errors
/// When processes still run from the old place, or a file cannot be read or written.
pub fn adopt(layout: &Layout) -> Result<(), DevError> {
    let Some(old) = old_place(layout) else { return Ok(()) };
    let (Some(was), Some(is)) = (old.to_str(), layout.data.to_str()) else { return Ok(()) };
    let processes = Processes::new(layout.file("run"));
    if processes.list()?.iter().any(|run| run.is_alive()) {
        return Err(DevError::MovedWhileRunning { old, data: layout.data.clone() });
    }
    for file in files_with_paths(layout)? {
        let text = fs::read_to_string(&file).map_err(|why| DevError::File { file: file.clone(), why })?;
        // Match whole path components only.
        let moved = text
            .replace(&format!("\"{was}/"), &format!("\"{is}/"))
            .replace(&format!("\"{was}\""), &format!("\"{is}\""));
        if moved != text {
            files::replace(&file, &moved)?;
        }
    }
    Ok(())
}

/// Where the fleet was when it was last started, if that was elsewhere.
fn old_place(layout: &Layout) -> Option<PathBuf> {
    let config: toml::Table = fs::read_to_string(layout.file("router.toml")).ok()?.parse().ok()?;
    let old = PathBuf::from(config.get("data")?.as_str()?).parent()?.to_owned();
    (old != layout.data).then_some(old)
}

/// The run files, and the configuration of every node of a cell.
fn files_with_paths(layout: &Layout) -> Result<Vec<PathBuf>, DevError> {
    let entries = |dir: PathBuf| -> Result<Vec<PathBuf>, DevError> {
        let listed = match fs::read_dir(&dir) {
            Err(why) if matches!(why.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
            listed => listed.and_then(|listed| listed.map(|entry| entry.map(|entry| entry.path())).collect()),
        };
        listed.map_err(|why| DevError::File { file: dir, why })
    };
    let mut files = entries(layout.file("run"))?;
    for cell in entries(layout.file("cells"))? {
        files.extend(entries(cell)?.into_iter().map(|node| node.join("config.toml")));
    }
    files.retain(|file| file.is_file());
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_a_moved_fleet_name_their_new_place() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let layout = Layout::resolve(dir.path(), None).expect("new");
        let node = layout.file("cells/c1/1/config.toml");
        let run = layout.file("run/c1-1.json");
        for file in [&node, &run] {
            fs::create_dir_all(file.parent().expect("it is in a directory")).expect("writable");
        }
        let text = |place: &str| {
            format!("data = \"{place}/cells/c1/1/data\"\nother = \"/old/place-2/x\"\nhome = \"{place}\"\n")
        };
        fs::write(&node, text("/old/place")).expect("writable");
        fs::write(layout.file("router.toml"), "data = \"/old/place/router-1\"\n").expect("writable");
        adopt(&layout).expect("writable");
        let place = layout.data.to_str().expect("text");
        assert_eq!(fs::read_to_string(&node).expect("written"), text(place));
        fs::write(layout.file("router.toml"), format!("data = \"{place}/router-1\"\n")).expect("writable");
        fs::write(&node, text("/old/place")).expect("writable");
        adopt(&layout).expect("nothing to do");
        assert_eq!(fs::read_to_string(&node).expect("written"), text("/old/place"), "it was not moved");
    }
}
