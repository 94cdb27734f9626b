//! The disks of a host. A running node manages its own disks, so mounting or losing a disk does not require a restart.

use crate::{limits::DISK_DIRECTORIES_REPORTED_MAX, machine};
use bulkhead_hosting::{
    error::HostError,
    host_dir::{HostDir, sorted_dir_entries},
    protocol::DiskReport,
};
use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt as _, path::Path};
use toml::{Table, Value};

/// Reports each of the host's file systems once, starting with the one that contains the host's data directory.
pub fn report(host_dir: &HostDir) -> Result<Vec<DiskReport>, HostError> {
    let mut devices = BTreeSet::new();
    let mut disks = Vec::new();
    for dir in [host_dir.dir.clone()].into_iter().chain(host_dir.mounted_disks()?) {
        let disk = match describe(host_dir, &dir) {
            // Leave a failed data disk out of the report. It has no usable space, and the node that uses it reports the
            // failure.
            Err(_) if dir != host_dir.dir => continue,
            result => result?,
        };

        let device = dir.metadata().ok().map(|metadata| metadata.dev());
        if devices.insert(device) {
            disks.push(DiskReport { rotational: device.and_then(is_rotational), ..disk });
        }
    }

    Ok(disks)
}

fn describe(host_dir: &HostDir, dir: &Path) -> Result<DiskReport, HostError> {
    let (free_bytes, total_bytes) = machine::free_and_total_bytes(dir)?;
    let entries = if dir == host_dir.dir { Vec::new() } else { sorted_dir_entries(dir)? };
    let is_node_name = |name: &&str| name.rsplit_once('-').is_some_and(|(_, number)| number.parse::<u64>().is_ok());
    let names = entries.iter().filter_map(|entry| entry.file_name()?.to_str()).filter(is_node_name);
    let nodes = names.take(DISK_DIRECTORIES_REPORTED_MAX).map(str::to_owned).collect();

    Ok(DiskReport { path: dir.display().to_string(), free_bytes, total_bytes, nodes, rotational: None })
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
