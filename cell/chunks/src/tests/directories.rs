//! Tests of a node whose disks are real directories that are unmounted, emptied and replaced. Renaming a directory
//! simulates unmounting it. Time is simulated.

use super::{
    chunk_id,
    compaction::{FakeReferenceChecker, compact_all, free_chunks},
    config,
    disks::{assert_has_exactly_chunks, chunks_on, put_chunks, simulated_env, wait_until},
    read_chunk,
};
use crate::{ChunkDirectories, DiskChangeError, DiskOutage, LocalStore, ReplicaReadError, health::DiskState};
use bulkhead_service::Env;
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

struct TestDirectories {
    root: tempfile::TempDir,
    env: Env,
}

impl TestDirectories {
    fn new() -> Self {
        Self { root: tempfile::tempdir().expect("a temporary directory"), env: simulated_env() }
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.dir(from), self.dir(to)).expect("renamed");
    }

    /// Opens the store. The directory "first", which holds the links to the other disks, gets chunks only if there is
    /// no other directory.
    async fn open(&self, additional_dirs: &[&str]) -> LocalStore {
        let first_accepts_writes = additional_dirs.is_empty();
        let additional_dirs = additional_dirs.iter().map(|name| self.dir(name)).collect();
        let directories = ChunkDirectories {
            first_dir: self.dir("first"),
            additional_dirs,
            first_dir_accepts_writes: first_accepts_writes,
        };
        LocalStore::open_directories(config(1), directories, &self.env).await.expect("the store opens")
    }

    async fn restart(&self, store: LocalStore, additional_dirs: &[&str]) -> LocalStore {
        store.shutdown().await;
        drop(store);
        let is_unlocked =
            |dir: &PathBuf| fs::File::open(dir.join("lock")).ok().is_none_or(|lock| lock.try_lock().is_ok());
        wait_until("the directories are unlocked", || list_data_files(self.root.path()).iter().all(is_unlocked)).await;
        self.open(additional_dirs).await
    }
}

fn list_data_files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("listed").path());
    paths.filter(|path| !path.ends_with("lock") && !path.to_string_lossy().contains("/owner-")).collect()
}

fn is_disk_missing(store: &LocalStore, disk_index: usize) -> bool {
    matches!(store.disks()[disk_index].outage(), Some(DiskOutage::Missing(_)))
}

#[tokio::test(start_paused = true)]
async fn idle_disk_unmount_is_detected_and_chunks_return_on_remount() {
    for should_restart in [false, true] {
        let dirs = TestDirectories::new();
        let mut store = dirs.open(&["a", "b"]).await;
        put_chunks(&store, 0..20).await;

        let unmounted_chunk = chunks_on(&store, 1)[0];
        dirs.rename("a", "away");
        wait_until("it is missing", || is_disk_missing(&store, 1)).await;
        if should_restart {
            store = dirs.restart(store, &["a", "b"]).await;
        }

        put_chunks(&store, 20..40).await;
        assert!(is_disk_missing(&store, 1) && !store.has_chunk(chunk_id(unmounted_chunk)) && !dirs.dir("a").exists());
        assert!(
            matches!(read_chunk(&store, unmounted_chunk, 1).await, Err(ReplicaReadError::Unavailable(_))),
            "a chunk on an unmounted disk must be reported as unreachable, not as missing"
        );

        dirs.rename("away", "a");
        wait_until("it is back", || store.disk_state() == DiskState::Healthy).await;
        assert_has_exactly_chunks(&store, 0..40).await;
        assert!(chunks_on(&store, 0).is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn write_to_a_deleted_or_unmounted_file_is_not_acknowledged() {
    let ways_to_lose_disk: [fn(&TestDirectories); 3] = [
        |dirs| fs::remove_dir_all(dirs.dir("a")).expect("emptied"),
        |dirs| list_data_files(&dirs.dir("a")).iter().try_for_each(fs::remove_file).expect("only the lock is left"),
        |dirs| dirs.rename("a", "away"),
    ];

    for lose_disk in ways_to_lose_disk {
        let dirs = TestDirectories::new();
        let store = dirs.open(&["a", "b"]).await;
        put_chunks(&store, 0..10).await;
        lose_disk(&dirs);
        put_chunks(&store, 0..20).await;
        wait_until("the loss is reported", || store.census_request_count() > 0).await;
        assert_has_exactly_chunks(&dirs.restart(store, &["a", "b"]).await, 0..20).await;
    }
}

#[tokio::test(start_paused = true)]
async fn single_disk_is_used_again_after_it_is_emptied_and_replaced() {
    let dirs = TestDirectories::new();
    let store = dirs.open(&[]).await;
    let first = dirs.dir("first");
    put_chunks(&store, 0..5).await;
    fs::remove_dir_all(&first).expect("emptied");
    wait_until("it is missing", || is_disk_missing(&store, 0)).await;
    store.replace_disk(&first, &first).await.expect("replaced");
    put_chunks(&store, 5..10).await;
    assert_has_exactly_chunks(&dirs.restart(store, &[]).await, 5..10).await;
}

#[tokio::test(start_paused = true)]
async fn replaced_disk_keeps_its_files_and_can_be_added_again() {
    for new_dir in ["a", "b"] {
        let dirs = TestDirectories::new();
        let store = dirs.open(&["a"]).await;
        put_chunks(&store, 0..10).await;
        assert!(matches!(store.add_disk(&dirs.dir("a")).await, Err(DiskChangeError::AlreadyExists)));
        assert!(matches!(store.add_disk(&dirs.dir("a/lock")).await, Err(DiskChangeError::Open(_))));
        dirs.rename("a", "old");
        wait_until("it is missing", || is_disk_missing(&store, 1)).await;
        store.replace_disk(&dirs.dir("a"), &dirs.dir(new_dir)).await.expect("replaced");
        put_chunks(&store, 10..20).await;

        let store = dirs.restart(store, &[new_dir]).await;
        assert_eq!((store.disks().len(), store.disk_state()), (2, DiskState::Healthy));
        assert_has_exactly_chunks(&store, 10..20).await;
        store.add_disk(&dirs.dir("old")).await.expect("added");
        assert_has_exactly_chunks(&store, 0..20).await;

        store.add_disk(&dirs.dir("unused")).await.expect("added");
        dirs.rename("unused", "away");
        assert!(
            is_disk_missing(&dirs.restart(store, &["unused"]).await, 1),
            "a missing directory is not recreated on the parent file system"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn disk_of_same_node_id_in_another_cell_is_rejected_unchanged() {
    let dirs = TestDirectories::new();
    let store = dirs.open(&["a"]).await;
    put_chunks(&store, 0..10).await;
    dirs.rename("first", "owner");

    let other_cell_store = dirs.restart(store, &["a"]).await;
    assert!(
        matches!(other_cell_store.disks()[1].outage(), Some(DiskOutage::Failed(reason)) if reason.contains("another node"))
    );
    assert!(other_cell_store.list_page(None, 1).is_empty());
    dirs.rename("first", "stranger");
    dirs.rename("owner", "first");
    assert_has_exactly_chunks(&dirs.restart(other_cell_store, &["a"]).await, 0..10).await;
}

/// Every extent has a file or a symbolic link in the directory of the first disk. Older builds, which have one writer
/// thread for all disks, depend on this layout.
#[tokio::test(start_paused = true)]
async fn every_extent_has_a_file_or_link_in_the_first_directory() {
    let dirs = TestDirectories::new();
    let store = dirs.open(&[]).await;
    put_chunks(&store, 0..100).await;
    for (extent, suffix, dir) in [(1, "", "a"), (2, ".trash", "unlisted")] {
        let name = format!("first/{extent:08x}.extent");
        let file = format!("{dir}/{extent:032x}");
        fs::create_dir(dirs.dir(dir)).expect("created");
        dirs.rename(&name, &file);
        symlink(dirs.dir(&file), dirs.dir(&(name + suffix))).expect("linked");
    }

    symlink(dirs.dir("a/never-created"), dirs.dir("first/00000009.extent.new"))
        .expect("a dangling link, as a crash leaves it, is created");
    let store = dirs.restart(store, &["a", "b"]).await;
    assert_has_exactly_chunks(&store, 0..100).await;
    put_chunks(&store, 100..140).await;
    assert_eq!(
        chunks_on(&store, 3),
        (62..93).collect::<Vec<_>>(),
        "a disk that is no longer configured gets no new chunks"
    );
    free_chunks(&store, 0..50);
    assert_eq!(compact_all(&store, &FakeReferenceChecker::new(50..140)).await.1.removed_extents, 2);

    let mut link_targets: Vec<_> =
        list_data_files(&dirs.dir("first")).iter().filter_map(|name| fs::read_link(name).ok()).collect();
    let mut stored_files = ["a", "b", "unlisted"].map(|dir| list_data_files(&dirs.dir(dir))).concat();
    link_targets.retain(|target| !target.ends_with("lock"));
    link_targets.sort();
    stored_files.sort();
    assert_eq!(link_targets, stored_files);
    assert_has_exactly_chunks(&dirs.restart(store, &["a", "b"]).await, 50..140).await;
}

#[tokio::test(start_paused = true)]
async fn each_extent_uses_one_descriptor_until_its_disk_goes_missing() {
    let dirs = TestDirectories::new();
    let open_files_in = |dir| {
        let targets = list_data_files(Path::new("/proc/self/fd")).into_iter().filter_map(|fd| fs::read_link(fd).ok());
        targets.filter(|target| target.starts_with(dirs.dir(dir))).count()
    };

    let store = dirs.open(&["a"]).await;
    put_chunks(&store, 0..1).await;
    let open_count_before = open_files_in("a");
    put_chunks(&store, 1..70).await;
    assert_eq!(open_files_in("a"), open_count_before + 2);
    dirs.rename("a", "away");
    wait_until("its files are closed", || open_files_in("away") == 0).await;
}
