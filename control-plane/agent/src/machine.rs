//! Reads this machine's name, ids, cores, memory and file systems, and runs a short disk benchmark.

use crate::limits::{DISK_TEST_BYTES, DISK_TEST_DURATION};
use bulkhead_hosting::{
    error::{HostError, io_error_at},
    host_dir::sorted_dir_entries,
};
use bulkhead_service::env::{Clock, Rng};
use sha2::{Digest as _, Sha256};
use std::{
    fs, io,
    net::{IpAddr, SocketAddr, UdpSocket},
    os::unix::fs::FileExt as _,
    path::Path,
};

/// The machine's name up to the first dot, in lower case.
pub fn name() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().split('.').next().unwrap_or_default().to_ascii_lowercase()
}

/// Returns the kernel's boot id, which changes each time the machine starts.
pub fn boot_id() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// Returns a digest of the machine's id, because systemd advises against exposing the id itself.
pub fn id_digest() -> Option<String> {
    let id = fs::read_to_string("/etc/machine-id").ok().filter(|id| id.trim().len() == 32)?;
    Some(hex::encode(Sha256::digest(format!("bulkhead host {}", id.trim()))))
}

pub fn cores() -> u64 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64)
}

/// Returns the total memory, or the memory limit of this container if that is lower. Returns 0 if the kernel reports
/// neither.
pub fn memory_bytes() -> u64 {
    // Outside a container, these are the files of the root control group, which has no limit.
    let limit_files = ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];
    let limits = limit_files.into_iter().filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok());
    limits.chain(read_meminfo("MemTotal:")).min().unwrap_or(0)
}

pub fn available_memory_bytes() -> Option<u64> {
    read_meminfo("MemAvailable:")
}

fn read_meminfo(label: &str) -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let kib: u64 = text.lines().find_map(|line| line.strip_prefix(label)?.trim().strip_suffix(" kB")?.parse().ok())?;
    Some(kib << 10)
}

/// Returns the source address that this machine would use to reach `destination`. Nothing is sent.
///
/// # Errors
/// Fails if there is no route.
pub fn source_address_for(destination: IpAddr) -> io::Result<IpAddr> {
    let wildcard_address: IpAddr = if destination.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() };
    let socket = UdpSocket::bind(SocketAddr::new(wildcard_address, 0))?;
    socket.connect(SocketAddr::new(destination, 1))?;
    Ok(socket.local_addr()?.ip())
}

/// Returns the available space on the file system that contains `dir`.
///
/// # Errors
/// Fails if the directory does not exist.
pub fn free_bytes(dir: &Path) -> Result<u64, HostError> {
    free_and_total_bytes(dir).map(|(free_bytes, _)| free_bytes)
}

/// Like [`free_bytes`], but also returns the size of the file system. Neither includes the space reserved for root.
pub fn free_and_total_bytes(dir: &Path) -> Result<(u64, u64), HostError> {
    let stat = rustix::fs::statvfs(dir).map_err(io::Error::from).map_err(io_error_at(dir))?;
    let total_blocks = stat.f_blocks.saturating_sub(stat.f_bfree) + stat.f_bavail;
    Ok((stat.f_bavail.saturating_mul(stat.f_frsize), total_blocks.saturating_mul(stat.f_frsize)))
}

/// Returns the mount point and type of the file system that contains `dir`. `mounts` has the format of
/// `/proc/self/mounts`.
pub fn file_system<'m>(mounts: &'m str, dir: &Path) -> Option<(&'m str, &'m str)> {
    let entries = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        fields.next().zip(fields.next())
    });

    // Choose the longest matching mount point. Among equal ones `max_by_key` returns the last, which is the mount that
    // hides the others.
    entries
        .filter(|(mount_point, _)| dir.starts_with(mount_point.replace("\\040", " ")))
        .max_by_key(|(mount_point, _)| mount_point.len())
}

/// Returns the names of the markers in a directory of chunks. A node puts the same marker on all its disks.
pub fn owner_markers(dir: &Path) -> Vec<String> {
    let entries = sorted_dir_entries(dir).unwrap_or_default();
    let names = entries.iter().filter_map(|entry| entry.file_name()?.to_str());
    names.filter(|name| name.starts_with("owner-")).map(str::to_owned).collect()
}

/// Whether a directory on an additional disk is known to hold the chunks or the index of a node.
pub fn is_node_dir(dir: &Path) -> bool {
    let is_index = dir.extension().is_some_and(|extension| extension == "index") && dir.join("chunks").is_dir();
    is_index || !owner_markers(dir).is_empty()
}

/// Whether an additional disk is known to hold a node's data.
///
/// # Errors
/// Fails if the disk cannot be listed.
pub fn has_node_data(mount_point: &Path) -> Result<bool, HostError> {
    Ok(sorted_dir_entries(mount_point)?.iter().any(|dir| is_node_dir(dir)))
}

/// Measures a disk's synced small writes per second, and its bytes per second for large writes.
///
/// # Errors
/// Fails if a file cannot be written in `dir`.
pub fn measure_disk(dir: &Path, clock: &Clock) -> Result<(u64, u64), HostError> {
    let path = dir.join("measurement");
    let run_measurement = || -> io::Result<(u64, u64)> {
        let file = fs::File::create(&path)?;
        fs::remove_file(&path)?;
        let measure_synced_writes_per_second = |block: &[u8]| -> io::Result<u64> {
            let started_at = clock.now();
            let mut count = 0;
            while count == 0
                || (clock.now() - started_at < DISK_TEST_DURATION && count * block.len() as u64 <= DISK_TEST_BYTES)
            {
                file.write_all_at(block, count * block.len() as u64)?;
                file.sync_data()?;
                count += 1;
            }

            Ok(count * 1_000_000 / u64::try_from((clock.now() - started_at).as_micros()).unwrap_or(u64::MAX).max(1))
        };

        let mut bytes = vec![0; 4 << 20];
        Rng::from_os().fill(&mut bytes);
        let write_bytes_per_second = measure_synced_writes_per_second(&bytes)? * bytes.len() as u64;
        Ok((measure_synced_writes_per_second(&bytes[..4 << 10])?, write_bytes_per_second))
    };

    run_measurement().map_err(io_error_at(dir))
}
