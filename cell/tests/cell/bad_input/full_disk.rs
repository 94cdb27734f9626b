//! Tests that a node restarts on a completely full disk. The disk is a loop device on a file, which only root can
//! mount.

use super::cluster::node_config;
use bulkhead_cell::node::Node;
use bulkhead_cell_limits::{DISK_RESERVE_BYTES, STARTUP_RESERVE_SCALING_FREE_BYTES};
use bulkhead_service::{Env, telemetry::Metrics};
use rustix::{
    fs::{FallocateFlags, fallocate},
    io::Errno,
};
use std::{
    fs::File,
    io::Write as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// A mounted disk. Dropping it unmounts it.
struct LoopDisk(PathBuf);

impl LoopDisk {
    fn mount(dir: &Path, bytes: u64) -> Option<Self> {
        let image = dir.join("image");
        let mount_point = dir.join("disk");
        // The image is a sparse file, so it takes only as much space as is written to it.
        File::create(&image).and_then(|file| file.set_len(bytes)).expect("a file");
        std::fs::create_dir(&mount_point).expect("a directory");

        let run = |program: &str, arguments: &[&Path]| {
            Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
        };
        let is_mounted = run("mkfs.ext4", &["-q".as_ref(), "-F".as_ref(), "-m".as_ref(), "0".as_ref(), &image])
            && run("mount", &["-o".as_ref(), "loop".as_ref(), &image, &mount_point]);
        is_mounted.then_some(Self(mount_point))
    }

    fn has_open_lock_file(&self) -> bool {
        let descriptors = std::fs::read_dir("/proc/self/fd").expect("Linux").flatten();
        let mut files = descriptors.flat_map(|descriptor| descriptor.path().read_link());
        files.any(|file| file.starts_with(&self.0) && file.ends_with("LOCK"))
    }

    /// Uses up all free space.
    fn fill(&self) {
        let file = File::create(self.0.join("filler")).expect("creating an empty file needs no free blocks");
        let mut offset = 0;
        let mut step_bytes = 1 << 30;
        while step_bytes >= 4096 {
            match fallocate(&file, FallocateFlags::empty(), offset, step_bytes) {
                Ok(()) => offset += step_bytes,
                Err(Errno::NOSPC) => step_bytes /= 2,
                Err(error) => panic!("{error}"),
            }
        }

        let mut last_file = File::create(self.0.join("last")).expect("creating an empty file needs no free blocks");
        let write_result = last_file.write_all(&[1; 4096]).and_then(|()| last_file.sync_all());
        assert!(write_result.is_err(), "there is still free space");
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let umount_status = Command::new("umount").arg("--lazy").arg(&self.0).status();
        if !umount_status.is_ok_and(|status| status.success()) {
            eprintln!("{} is still mounted", self.0.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_restarts_on_full_disk() {
    restart_on_full_disk(512 << 20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_restarts_on_large_full_disk() {
    restart_on_full_disk(2 * STARTUP_RESERVE_SCALING_FREE_BYTES).await;
}

async fn restart_on_full_disk(bytes_beyond_reserve: u64) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let unreachable_control_plane = ([127, 0, 0, 1], 9).into();
    let mut config = node_config(dir.path(), 1, "az-a", unreachable_control_plane);
    let bytes = DISK_RESERVE_BYTES + config.blueprint.sizes.extent_bytes + bytes_beyond_reserve;
    let Some(disk) = LoopDisk::mount(dir.path(), bytes) else {
        // Write to stderr directly, because the test harness would capture and hide `eprintln!`.
        let skip_message = "SKIPPED: a disk can be mounted by root only, with mkfs.ext4 and loop devices\n";
        std::io::Write::write_all(&mut std::io::stderr(), skip_message.as_bytes()).expect("writable");
        return;
    };

    config.file.data = disk.0.join("data");
    for attempt in 1..=3 {
        let env = Env::system();
        let result = Node::start(config.clone(), env, Metrics::without_global_recorder()).await;
        let node = result.unwrap_or_else(|error| panic!("start {attempt} failed: {error:?}"));
        if attempt == 1 {
            let reserve_file = config.file.data.join("start-room");
            wait_until("space is reserved", || reserve_file.metadata().is_ok_and(|file| file.len() > 0)).await;
        }

        node.stop(Duration::from_secs(10)).await;
        // A stopped node closes its databases in the background. Each keeps its `LOCK` file open until then.
        wait_until("the stores are closed", || !disk.has_open_lock_file()).await;
        if attempt == 1 {
            disk.fill();
        }
    }
}

async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let mut interval = tokio::time::interval(Duration::from_millis(20));
    let polling = async {
        while !condition() {
            interval.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), polling).await.expect(description);
}
