//! Small disks for tests: each node of a private (temporary) cluster has its own file system in a loop-mounted file.
//! Requires root.

use super::run_program;
use anyhow::Context;
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

/// The mounted disks. They are unmounted when this value is dropped.
#[derive(Debug)]
pub struct LoopDisks {
    mount_points: Vec<PathBuf>,
}

impl LoopDisks {
    /// Mounts an empty disk of `disk_bytes` for each node, at the path below `fleet_dir` that will become the node's
    /// data directory.
    ///
    /// # Errors
    /// Fails if a disk cannot be created or mounted. This requires root, `mkfs.ext4` and loop devices.
    pub fn mount_all(fleet_dir: &Path, cells: &[&str], disk_bytes: u64) -> anyhow::Result<Self> {
        let mut disks = Self { mount_points: Vec::new() };
        for (cell, node) in cells.iter().flat_map(|cell| (1..=3).map(move |node| (cell, node))) {
            let image = fleet_dir.join("disks").join(format!("{cell}-{node}"));
            disks.mount(&image, &fleet_dir.join(format!("cells/{cell}/{node}/data")), disk_bytes)?;
        }
        Ok(disks)
    }

    /// Mounts one empty disk at `mount_point`, and keeps its content in the file `image`.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::mount_all`].
    pub fn mount_one(image: &Path, mount_point: &Path, disk_bytes: u64) -> anyhow::Result<Self> {
        let mut disks = Self { mount_points: Vec::new() };
        disks.mount(image, mount_point, disk_bytes)?;
        Ok(disks)
    }

    fn mount(&mut self, image: &Path, mount_point: &Path, disk_bytes: u64) -> anyhow::Result<()> {
        for directory in [image.parent().unwrap_or(image), mount_point] {
            fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
        }

        // A sparse file takes only the space that is written.
        File::create(image).and_then(|file| file.set_len(disk_bytes)).context("making a disk's file")?;
        // `-m 0` reserves no blocks for root, so that all free space can be used.
        run_program("mkfs.ext4", &["-q".as_ref(), "-F".as_ref(), "-m".as_ref(), "0".as_ref(), image])?;
        run_program("mount", &["-o".as_ref(), "loop,discard".as_ref(), image, mount_point])
            .context("a small disk needs root")?;
        self.mount_points.push(mount_point.to_owned());
        fs::remove_dir(mount_point.join("lost+found")).context("emptying a new disk")
    }
}

impl Drop for LoopDisks {
    fn drop(&mut self) {
        for mount_point in &self.mount_points {
            if let Err(error) = run_program("umount", &[mount_point]) {
                eprintln!("{error:#}");
            }
        }
    }
}

/// Checks that disks can be mounted on this machine.
///
/// # Errors
/// Returns the reason if they cannot.
pub fn check_supported() -> anyhow::Result<()> {
    const DISK_BYTES: u64 = 16 << 20;
    let directory = tempfile::tempdir()?;
    LoopDisks::mount_one(&directory.path().join("image"), &directory.path().join("point"), DISK_BYTES).map(drop)
}
