//! The store on several disks. New extents go to the further disk while it is usable.

use super::*;
use crate::{disk::SpreadDisk, health::DiskState};
use std::{fs, ops::Range, path::PathBuf};
use tempfile::TempDir;

const LEN: u32 = 150_000;

struct Disks {
    first: TempDir,
    mount: TempDir,
}

impl Disks {
    fn new() -> Self {
        let dir = || tempfile::tempdir().expect("a temporary directory");
        Self { first: dir(), mount: dir() }
    }

    fn further(&self) -> PathBuf {
        self.mount.path().join("node")
    }

    async fn open(&self) -> LocalStore {
        let disk = SpreadDisk::open(self.first.path(), &[self.further()], config(1).reserve_bytes(), Rng::from_os());
        LocalStore::open(config(1), Arc::new(disk.expect("free").preferring_further()), &Env::system())
            .await
            .expect("the store opens")
    }

    /// Opens the store, puts these chunks, and closes it.
    async fn put(&self, numbers: Range<u64>) {
        let store = self.open().await;
        for number in numbers {
            store.put(chunk(number, LEN), deadline()).await.expect("stored");
        }
        store.shutdown().await;
    }

    /// The chunks below `end` that can be read, and the disk's state.
    async fn held(&self, end: u64) -> (Vec<u64>, DiskState) {
        let (store, mut held) = (self.open().await, Vec::new());
        for number in 0..end {
            held.extend((read(&store, number, LEN).await == Ok(bytes(number, LEN))).then_some(number));
        }
        let state = store.parts.health.state();
        store.shutdown().await;
        (held, state)
    }
}

#[tokio::test]
async fn a_lost_disk_costs_its_chunks_only_and_brings_them_back_when_it_returns() {
    let disks = Disks::new();
    disks.put(0..20).await;
    let away = disks.mount.path().join("away");
    fs::rename(disks.further(), &away).expect("unmounted");
    disks.put(20..40).await;
    let (held, state) = disks.held(40).await;
    assert_eq!(held, (20..40).collect::<Vec<_>>());
    assert!(matches!(state, DiskState::Suspect { .. }), "{state:?}");

    fs::rename(&away, disks.further()).expect("nothing was made in its place");
    assert_eq!(disks.held(40).await, ((0..40).collect(), DiskState::Healthy));
}

#[tokio::test]
async fn a_new_disk_in_the_place_of_a_lost_one_is_used() {
    let disks = Disks::new();
    disks.put(0..20).await;
    fs::remove_dir_all(disks.further()).expect("lost");
    fs::create_dir(disks.further()).expect("a new one");
    disks.put(20..40).await;
    assert_eq!(disks.held(40).await, ((20..40).collect(), DiskState::Healthy));
    assert!(fs::read_dir(disks.further()).expect("there").count() > 3, "the new extents are on it");
}

#[tokio::test]
async fn writes_go_on_when_a_disk_fails_while_the_node_runs() {
    let disks = Disks::new();
    let store = disks.open().await;
    fs::remove_dir_all(disks.further()).expect("lost");
    for number in 0..40 {
        store.put(chunk(number, LEN), deadline()).await.expect("stored on the first disk");
    }
    store.shutdown().await;
    drop(store);
    assert_eq!(disks.held(40).await.0.len(), 40);
}

#[tokio::test]
async fn a_disk_that_is_emptied_while_the_node_runs_is_reported_and_acknowledges_nothing() {
    let disks = Disks::new();
    let store = disks.open().await;
    store.put(chunk(0, LEN), deadline()).await.expect("stored");
    for file in fs::read_dir(disks.further()).expect("there") {
        fs::remove_file(file.expect("listed").path()).expect("removed");
    }
    let state = store.figures().state;
    assert!(matches!(&state, DiskState::Suspect { last, .. } if last.contains("its files are missing")), "{state:?}");
    assert!(store.put(chunk(1, LEN), deadline()).await.is_err(), "the open extent is deleted");
    store.put(chunk(2, LEN), deadline()).await.expect("stored on the first disk");
    store.shutdown().await;
    drop(store);
    assert_eq!(disks.held(3).await.0, [2]);
}
