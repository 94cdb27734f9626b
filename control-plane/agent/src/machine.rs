//! Facts about this machine, and a short measurement of a disk.

use crate::limits::{MEASURED_BYTES, MEASURED_FOR};
use bulkhead_hosting::error::{HostError, at};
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

/// Changes each time the machine starts.
pub fn boot() -> String {
    fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned()
}

/// A digest of the machine's id, which systemd asks programs not to show.
pub fn id() -> Option<String> {
    let id = fs::read_to_string("/etc/machine-id").ok().filter(|id| id.trim().len() == 32)?;
    Some(hex::encode(Sha256::digest(format!("bulkhead host {}", id.trim()))))
}

pub fn cores() -> u64 {
    std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64)
}

/// 0 if the kernel does not say.
pub fn memory_bytes() -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB")?.parse().ok());
    total.map_or(0, |kib: u64| kib << 10)
}

/// The address from which this machine would call `other`. Nothing is sent.
///
/// # Errors
/// When there is no route.
pub fn address_towards(other: IpAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if other.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0))?;
    socket.connect(SocketAddr::new(other, 1))?;
    Ok(socket.local_addr()?.ip())
}

/// # Errors
/// When the directory is not there.
pub fn free_bytes(dir: &Path) -> Result<u64, HostError> {
    let stat = rustix::fs::statvfs(dir).map_err(io::Error::from).map_err(at(dir))?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// The mount point and the type of the file system that has `dir`, by a text like `/proc/self/mounts`.
pub fn file_system<'m>(mounts: &'m str, dir: &Path) -> Option<(&'m str, &'m str)> {
    let all = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        fields.next().zip(fields.next())
    });
    // The last file system on a mount point hides the earlier ones.
    all.filter(|(point, _)| dir.starts_with(point.replace("\\040", " "))).max_by_key(|(point, _)| point.len())
}

/// Measures how many small writes a disk syncs in a second, and how many bytes of large ones.
///
/// # Errors
/// When a file cannot be written there.
pub fn measure(dir: &Path, clock: &Clock) -> Result<(u64, u64), HostError> {
    let path = dir.join("measurement");
    let measured = || -> io::Result<(u64, u64)> {
        let file = fs::File::create(&path)?;
        fs::remove_file(&path)?;
        let rate = |piece: &[u8]| -> io::Result<u64> {
            let began = clock.now();
            let mut count = 0;
            while count == 0 || (clock.now() - began < MEASURED_FOR && count * piece.len() as u64 <= MEASURED_BYTES) {
                file.write_all_at(piece, count * piece.len() as u64)?;
                file.sync_data()?;
                count += 1;
            }
            Ok(count * 1_000_000 / u64::try_from((clock.now() - began).as_micros()).unwrap_or(u64::MAX).max(1))
        };
        let mut bytes = vec![0; 4 << 20];
        Rng::from_os().fill(&mut bytes);
        let large = rate(&bytes)? * bytes.len() as u64;
        Ok((rate(&bytes[..4 << 10])?, large))
    };
    measured().map_err(at(dir))
}
