//! A node whose disk was filled to the last byte. Its disk is a loop device on a file, which only root can mount.

use super::cluster::config;
use bulkhead_cell::node::Node;
use bulkhead_cell_limits::{DISK_RESERVE_BYTES, START_ROOM_AMPLE_BYTES};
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
struct Disk(PathBuf);

impl Disk {
    fn mount(dir: &Path, bytes: u64) -> Option<Self> {
        let image = dir.join("image");
        let point = dir.join("disk");
        // Sparse: the file takes only as much space as is written to it.
        File::create(&image).and_then(|file| file.set_len(bytes)).expect("a file");
        std::fs::create_dir(&point).expect("a directory");
        let run = |program: &str, arguments: &[&Path]| {
            Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
        };
        let is_there = run("mkfs.ext4", &["-q".as_ref(), "-F".as_ref(), "-m".as_ref(), "0".as_ref(), &image])
            && run("mount", &["-o".as_ref(), "loop".as_ref(), &image, &point]);
        is_there.then_some(Self(point))
    }

    fn has_open_store(&self) -> bool {
        let descriptors = std::fs::read_dir("/proc/self/fd").expect("Linux").flatten();
        let mut files = descriptors.flat_map(|descriptor| descriptor.path().read_link());
        files.any(|file| file.starts_with(&self.0) && file.ends_with("LOCK"))
    }

    /// Uses up all free space.
    fn fill(&self) {
        let file = File::create(self.0.join("filler")).expect("a name takes no space");
        let mut at = 0;
        let mut step = 1 << 30;
        while step >= 4096 {
            match fallocate(&file, FallocateFlags::empty(), at, step) {
                Ok(()) => at += step,
                Err(Errno::NOSPC) => step /= 2,
                Err(error) => panic!("{error}"),
            }
        }
        let mut last = File::create(self.0.join("last")).expect("a name takes no space");
        let written = last.write_all(&[1; 4096]).and_then(|()| last.sync_all());
        assert!(written.is_err(), "there is still free space");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("--lazy").arg(&self.0).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{} is still mounted", self.0.display());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_is_full_starts_again() {
    restart_on_full_disk(512 << 20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_scaled_start_room_restarts_on_a_full_disk() {
    restart_on_full_disk(2 * START_ROOM_AMPLE_BYTES).await;
}

async fn restart_on_full_disk(bytes_beyond_reserve: u64) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let nobody = ([127, 0, 0, 1], 9).into();
    let mut config = config(dir.path(), 1, "az-a", nobody);
    let bytes = DISK_RESERVE_BYTES + config.blueprint.sizes.extent_bytes + bytes_beyond_reserve;
    let Some(disk) = Disk::mount(dir.path(), bytes) else {
        // `eprintln!` would be captured by the test harness.
        let skipped = "SKIPPED: a disk can be mounted by root only, with mkfs.ext4 and loop devices\n";
        std::io::Write::write_all(&mut std::io::stderr(), skipped.as_bytes()).expect("writable");
        return;
    };
    config.file.data = disk.0.join("data");
    for life in 1..=3 {
        let env = Env::system();
        let started = Node::start(config.clone(), env, Metrics::detached()).await;
        let node = started.unwrap_or_else(|error| panic!("in life {life}: {error:?}"));
        if life == 1 {
            let reserved = config.file.data.join("start-room");
            until("space is reserved", || reserved.metadata().is_ok_and(|file| file.len() > 0)).await;
        }

        node.stop(Duration::from_secs(10)).await;
        // Unlike the exit of a process, stopping a node closes its stores in the background.
        until("the stores are closed", || !disk.has_open_store()).await;
        if life == 1 {
            disk.fill();
        }
    }
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let mut interval = tokio::time::interval(Duration::from_millis(20));
    let polling = async {
        while !condition() {
            interval.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), polling).await.expect(what);
}
