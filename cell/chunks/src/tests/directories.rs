//! A node whose disks are real directories that are unmounted, emptied and replaced. Time is simulated.

use super::{
    compaction::{Names, compact_all, free},
    config,
    disks::{assert_holds, on, put, simulated, until},
    id, read,
};
use crate::{Directories, DiskChangeError, LocalStore, Outage, ReadError, health::DiskState};
use bulkhead_service::Env;
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

struct Machine {
    root: tempfile::TempDir,
    env: Env,
}

impl Machine {
    fn new() -> Self {
        Self { root: tempfile::tempdir().expect("a temporary directory"), env: simulated() }
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.dir(from), self.dir(to)).expect("renamed");
    }

    /// The first directory gets chunks only if there is no other.
    async fn open(&self, further: &[&str]) -> LocalStore {
        let chunks_on_first = further.is_empty();
        let further = further.iter().map(|name| self.dir(name)).collect();
        let directories = Directories { first: self.dir("first"), further, chunks_on_first };
        LocalStore::open_directories(config(1), directories, &self.env).await.expect("the store opens")
    }

    async fn restart(&self, store: LocalStore, further: &[&str]) -> LocalStore {
        store.shutdown().await;
        drop(store);
        let is_free = |dir: &PathBuf| fs::File::open(dir.join("lock")).ok().is_none_or(|lock| lock.try_lock().is_ok());
        until("the directories are unlocked", || files(self.root.path()).iter().all(is_free)).await;
        self.open(further).await
    }
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("listed").path());
    paths.filter(|path| !path.ends_with("lock") && !path.to_string_lossy().contains("/owner-")).collect()
}

fn is_missing(store: &LocalStore, disk: usize) -> bool {
    matches!(store.disks()[disk].outage(), Some(Outage::Missing(_)))
}

#[tokio::test(start_paused = true)]
async fn an_unmounted_disk_is_noticed_while_idle_and_its_chunks_return_with_it() {
    for restarts in [false, true] {
        let machine = Machine::new();
        let mut store = machine.open(&["a", "b"]).await;
        put(&store, 0..20).await;
        let lost = on(&store, 1)[0];
        machine.rename("a", "away");
        until("it is missing", || is_missing(&store, 1)).await;
        if restarts {
            store = machine.restart(store, &["a", "b"]).await;
        }
        put(&store, 20..40).await;
        assert!(is_missing(&store, 1) && !store.has(id(lost)) && !machine.dir("a").exists());
        assert!(matches!(read(&store, lost, 1).await, Err(ReadError::Unreachable(_))), "it is not reported as absent");
        machine.rename("away", "a");
        until("it is back", || store.disk_state() == DiskState::Healthy).await;
        assert_holds(&store, 0..40).await;
        assert!(on(&store, 0).is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn no_put_is_acknowledged_from_a_deleted_or_unmounted_file() {
    let losses: [fn(&Machine); 3] = [
        |machine| fs::remove_dir_all(machine.dir("a")).expect("emptied"),
        |machine| files(&machine.dir("a")).iter().try_for_each(fs::remove_file).expect("only the lock is left"),
        |machine| machine.rename("a", "away"),
    ];
    for lose in losses {
        let machine = Machine::new();
        let store = machine.open(&["a", "b"]).await;
        put(&store, 0..10).await;
        lose(&machine);
        put(&store, 0..20).await;
        until("the loss is reported", || store.losses() > 0).await;
        assert_holds(&machine.restart(store, &["a", "b"]).await, 0..20).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_disk_is_used_again_after_it_was_emptied_and_replaced() {
    let machine = Machine::new();
    let store = machine.open(&[]).await;
    let first = machine.dir("first");
    put(&store, 0..5).await;
    fs::remove_dir_all(&first).expect("emptied");
    until("it is missing", || is_missing(&store, 0)).await;
    store.replace_disk(&first, &first).await.expect("replaced");
    put(&store, 5..10).await;
    assert_holds(&machine.restart(store, &[]).await, 5..10).await;
}

#[tokio::test(start_paused = true)]
async fn a_replaced_disk_keeps_its_files_and_can_be_added_again() {
    for new in ["a", "b"] {
        let machine = Machine::new();
        let store = machine.open(&["a"]).await;
        put(&store, 0..10).await;
        assert!(matches!(store.add_disk(&machine.dir("a")).await, Err(DiskChangeError::Exists)));
        assert!(matches!(store.add_disk(&machine.dir("a/lock")).await, Err(DiskChangeError::Open(_))));
        machine.rename("a", "old");
        until("it is missing", || is_missing(&store, 1)).await;
        store.replace_disk(&machine.dir("a"), &machine.dir(new)).await.expect("replaced");
        put(&store, 10..20).await;
        let store = machine.restart(store, &[new]).await;
        assert_eq!((store.disks().len(), store.disk_state()), (2, DiskState::Healthy));
        assert_holds(&store, 10..20).await;
        store.add_disk(&machine.dir("old")).await.expect("added");
        assert_holds(&store, 0..20).await;

        store.add_disk(&machine.dir("unused")).await.expect("added");
        machine.rename("unused", "away");
        assert!(is_missing(&machine.restart(store, &["unused"]).await, 1), "it is not created below its mount point");
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_of_another_cells_node_with_the_same_id_is_refused_and_left_alone() {
    let machine = Machine::new();
    let store = machine.open(&["a"]).await;
    put(&store, 0..10).await;
    machine.rename("first", "owner");
    let stranger = machine.restart(store, &["a"]).await;
    assert!(matches!(stranger.disks()[1].outage(), Some(Outage::Failed(why)) if why.contains("another node")));
    assert!(stranger.page(None, 1).is_empty());
    machine.rename("first", "stranger");
    machine.rename("owner", "first");
    assert_holds(&machine.restart(stranger, &["a"]).await, 0..10).await;
}

/// Builds with one writer for all disks read and write this layout too.
#[tokio::test(start_paused = true)]
async fn every_extent_has_its_name_in_the_first_directory() {
    let machine = Machine::new();
    let store = machine.open(&[]).await;
    put(&store, 0..100).await;
    for (extent, suffix, dir) in [(1, "", "a"), (2, ".trash", "unlisted")] {
        let name = format!("first/{extent:08x}.extent");
        let file = format!("{dir}/{extent:032x}");
        fs::create_dir(machine.dir(dir)).expect("created");
        machine.rename(&name, &file);
        symlink(machine.dir(&file), machine.dir(&(name + suffix))).expect("linked");
    }
    symlink(machine.dir("a/never-created"), machine.dir("first/00000009.extent.new")).expect("left by a crash");
    let store = machine.restart(store, &["a", "b"]).await;
    assert_holds(&store, 0..100).await;
    put(&store, 100..140).await;
    assert_eq!(on(&store, 3), (62..93).collect::<Vec<_>>(), "an unlisted disk gets no new chunks");
    free(&store, 0..50);
    assert_eq!(compact_all(&store, &Names::of(50..140)).await.1.extents, 2);

    let mut linked: Vec<_> = files(&machine.dir("first")).iter().filter_map(|name| fs::read_link(name).ok()).collect();
    let mut stored = ["a", "b", "unlisted"].map(|dir| files(&machine.dir(dir))).concat();
    linked.retain(|target| !target.ends_with("lock"));
    linked.sort();
    stored.sort();
    assert_eq!(linked, stored);
    assert_holds(&machine.restart(store, &["a", "b"]).await, 50..140).await;
}

#[tokio::test(start_paused = true)]
async fn a_sealed_extent_takes_one_descriptor_and_a_missing_disk_none() {
    let machine = Machine::new();
    let open_in = |dir| {
        let targets = files(Path::new("/proc/self/fd")).into_iter().filter_map(|fd| fs::read_link(fd).ok());
        targets.filter(|target| target.starts_with(machine.dir(dir))).count()
    };
    let store = machine.open(&["a"]).await;
    put(&store, 0..1).await;
    let before = open_in("a");
    put(&store, 1..70).await;
    assert_eq!(open_in("a"), before + 2);
    machine.rename("a", "away");
    until("its files are closed", || open_in("away") == 0).await;
}
