//! Examines the block devices of this machine. A device that cannot be examined is never reported as blank.

use crate::limits::PREPARED_DISK_BYTES_MIN;
use bulkhead_hosting::host_dir::sorted_dir_entries;
use bulkhead_model::text::format_bytes;
use rustix::{fs::OFlags, io::Errno};
use std::{
    fs::{self, File},
    io::{Seek as _, SeekFrom},
    os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The size of the areas at both ends of a device that must be readable. Signatures are stored there.
const SIGNATURE_AREA_BYTES: u64 = 1 << 20;

#[derive(Debug, Clone)]
pub struct BlockDevice {
    pub path: PathBuf,
    /// The major and minor number.
    pub number: u64,
}

/// The mark of a file system, a partition table, a RAID member or the like.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signature {
    pub kind: String,
    pub uuid: String,
    pub label: String,
}

impl BlockDevice {
    pub fn at(path: &Path) -> Result<Self, String> {
        let path = path.canonicalize().map_err(|error| error.to_string())?;
        let metadata = path.metadata().map_err(|error| error.to_string())?;
        if !metadata.file_type().is_block_device() {
            return Err("it is not a block device; `lsblk` lists the disks".into());
        }

        Ok(Self { path, number: metadata.rdev() })
    }

    /// Checks that nothing uses the device, and that it is large enough and readable. Returns its size.
    pub fn require_unused(&self) -> Result<u64, String> {
        let major = rustix::fs::major(self.number);
        let minor = rustix::fs::minor(self.number);
        require_standalone(Path::new(&format!("/sys/dev/block/{major}:{minor}")))?;

        // An exclusive open fails if the device is mounted in any namespace, or is used for swap.
        let flags = OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = match rustix::fs::open(self.path.as_path(), flags, rustix::fs::Mode::empty()) {
            Ok(descriptor) => File::from(descriptor),
            Err(Errno::BUSY) => return Err("it is mounted or otherwise in use".into()),
            Err(error) => return Err(format!("it cannot be opened: {error}")),
        };

        let bytes = file.seek(SeekFrom::End(0)).map_err(|error| format!("its size is unknown: {error}"))?;
        if bytes < PREPARED_DISK_BYTES_MIN {
            return Err(format!("it is smaller than {}", format_bytes(PREPARED_DISK_BYTES_MIN)));
        }

        let mut buffer = vec![0; SIGNATURE_AREA_BYTES as usize];
        for offset in [0, bytes - SIGNATURE_AREA_BYTES] {
            file.read_exact_at(&mut buffer, offset).map_err(|error| format!("it cannot be read: {error}"))?;
        }
        Ok(bytes)
    }

    pub fn signatures(&self) -> Result<Vec<Signature>, String> {
        // `blkid` is not used, because it has the same exit status for a blank device as for some errors.
        let options = ["--no-act", "--noheadings", "--output", "TYPE,UUID,LABEL"];
        run_tool(Command::new("wipefs").args(options).arg(&self.path)).map(|listing| parse_signatures(&listing))
    }
}

/// Checks in a device's sysfs directory that it has no partitions, and is not part of another device.
fn require_standalone(sysfs_dir: &Path) -> Result<(), String> {
    let read_only_flag = fs::read_to_string(sysfs_dir.join("ro"))
        .map_err(|error| format!("{} cannot be read: {error}", sysfs_dir.display()))?;
    if read_only_flag.trim() != "0" {
        return Err("it is read-only".into());
    }

    let list = |dir: &Path| sorted_dir_entries(dir).map_err(|error| error.to_string());
    if !list(&sysfs_dir.join("holders"))?.is_empty() {
        return Err("it is part of a RAID array, a logical volume or an encrypted volume".into());
    }
    if list(sysfs_dir)?.iter().any(|entry| entry.join("partition").exists()) {
        return Err("it has partitions".into());
    }
    Ok(())
}

fn parse_signatures(listing: &str) -> Vec<Signature> {
    let parse_line = |line: &str| {
        let mut words = line.split_whitespace();
        let kind = words.next()?.to_owned();
        let uuid = words.next().unwrap_or_default().to_owned();
        Some(Signature { kind, uuid, label: words.collect::<Vec<_>>().join(" ") })
    };
    listing.lines().filter_map(parse_line).collect()
}

/// Lists the disks that are certainly blank, with their sizes. Only root can examine disks.
pub fn blank_disks() -> Vec<(PathBuf, u64)> {
    let if_blank = |sysfs_dir: PathBuf| {
        let device = BlockDevice::at(&Path::new("/dev").join(sysfs_dir.file_name()?)).ok()?;
        let bytes = device.require_unused().ok()?;
        device.signatures().ok()?.is_empty().then_some((device.path, bytes))
    };
    sorted_dir_entries(Path::new("/sys/block")).unwrap_or_default().into_iter().filter_map(if_blank).collect()
}

/// Runs a system tool and returns its standard output.
pub fn run_tool(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.stdin(Stdio::null()).output().map_err(|error| format!("{program} cannot be run: {error}"))?;
    if !output.status.success() {
        return Err(format!("{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }

    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_signature_counts_even_without_a_uuid() {
        assert!(parse_signatures("\n").is_empty());

        let signatures = parse_signatures("gpt   \next4 15f5 my data\n");
        assert_eq!(signatures[0].kind, "gpt");
        assert_eq!(signatures[1], Signature { kind: "ext4".into(), uuid: "15f5".into(), label: "my data".into() });
    }

    #[test]
    fn unknown_held_or_partitioned_device_is_refused() {
        for (file, expected) in [("holders/md0", "RAID"), ("sdb1/partition", "partitions")] {
            let sysfs_dir = tempfile::tempdir().expect("a directory");
            let dir = sysfs_dir.path();
            assert!(require_standalone(dir).is_err());

            fs::write(dir.join("ro"), "0\n").expect("writable");
            assert_eq!(require_standalone(dir), Ok(()));

            fs::create_dir_all(dir.join(file)).expect("writable");
            assert!(require_standalone(dir).is_err_and(|reason| reason.contains(expected)));
        }
    }

    #[test]
    fn regular_file_is_not_a_device() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        assert!(BlockDevice::at(file.path()).is_err());
    }
}
