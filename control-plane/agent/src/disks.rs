//! The disks of a host. A node manages its disks while it runs, so mounting or losing one is no reason to restart it.

use super::machine;
use bulkhead_hosting::{error::HostError, home::Home, wire::DiskReport};
use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt as _, path::Path};
use toml::{Table, Value};

/// Lists each file system once, starting with the host's own.
pub(super) fn report(home: &Home) -> Result<Vec<DiskReport>, HostError> {
    let mut devices = BTreeSet::new();
    let mut disks = Vec::new();
    for dir in [home.dir.clone()].into_iter().chain(home.disks()?) {
        let free_bytes = match machine::free_bytes(&dir) {
            // A failed data disk has no usable space, and its node reports the failure.
            Err(_) if dir != home.dir => continue,
            free => free?,
        };
        let device = dir.metadata().ok().map(|found| found.dev());
        if devices.insert(device) {
            let path = dir.display().to_string();
            let rotational = device.and_then(is_rotational);
            disks.push(DiskReport { path, free_bytes, rotational });
        }
    }
    Ok(disks)
}

fn is_rotational(device: u64) -> Option<bool> {
    let block = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    // A partition uses the queue of its parent.
    let read = |queue| fs::read_to_string(format!("{block}/{queue}/rotational")).ok();
    ["queue", "../queue"].into_iter().find_map(read).map(|flag| flag.trim() == "1")
}

/// Whether two configurations are equal, apart from the disks that are mounted in the host's directory.
pub(super) fn is_same_config(home: &Home, running: &str, desired: &str) -> bool {
    let is_mount = |disk: &Value| disk.as_str().is_some_and(|dir| Path::new(dir).starts_with(home.file("disks")));
    let without_mounts = |text: &str| {
        let mut config = text.parse::<Table>().ok()?;
        config.entry("disks").or_insert(Value::Array(Vec::new())).as_array_mut()?.retain(|disk| !is_mount(disk));
        Some(config)
    };
    running == desired || without_mounts(running).is_some_and(|running| Some(running) == without_mounts(desired))
}
