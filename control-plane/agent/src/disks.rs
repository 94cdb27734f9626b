//! The disks of a host. A running node manages its own disks, so mounting or losing a disk does not require a restart.

use super::machine;
use bulkhead_hosting::{error::HostError, host_dir::HostDir, protocol::DiskReport};
use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt as _, path::Path};
use toml::{Table, Value};

/// Reports each of the host's file systems once, starting with the one that contains the host's data directory.
pub(super) fn report(host_dir: &HostDir) -> Result<Vec<DiskReport>, HostError> {
    let mut devices = BTreeSet::new();
    let mut disks = Vec::new();
    for dir in [host_dir.dir.clone()].into_iter().chain(host_dir.mounted_disks()?) {
        let free_bytes = match machine::free_bytes(&dir) {
            // Leave a failed data disk out of the report. It has no usable space, and the node that uses it reports the
            // failure.
            Err(_) if dir != host_dir.dir => continue,
            result => result?,
        };

        let device = dir.metadata().ok().map(|metadata| metadata.dev());
        if devices.insert(device) {
            let path = dir.display().to_string();
            let rotational = device.and_then(is_rotational);
            disks.push(DiskReport { path, free_bytes, rotational });
        }
    }

    Ok(disks)
}

fn is_rotational(device: u64) -> Option<bool> {
    let sysfs_dir = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    // A partition has no `queue` directory in sysfs, so fall back to that of its parent device.
    let read = |queue| fs::read_to_string(format!("{sysfs_dir}/{queue}/rotational")).ok();
    ["queue", "../queue"].into_iter().find_map(read).map(|flag| flag.trim() == "1")
}

/// Returns whether two configurations are equal, ignoring the entries for the disks that are mounted in the host's data
/// directory.
pub(super) fn is_same_config_ignoring_disks(host_dir: &HostDir, running: &str, desired: &str) -> bool {
    let is_mount =
        |disk: &Value| disk.as_str().is_some_and(|dir| Path::new(dir).starts_with(host_dir.file_path("disks")));
    let without_mounts = |text: &str| {
        let mut config = text.parse::<Table>().ok()?;
        config.entry("disks").or_insert(Value::Array(Vec::new())).as_array_mut()?.retain(|disk| !is_mount(disk));
        Some(config)
    };
    running == desired || without_mounts(running).is_some_and(|running| Some(running) == without_mounts(desired))
}
