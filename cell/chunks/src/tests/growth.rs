//! The file of an open extent grows with the data on its disk.

use super::{
    compaction::{LEN, Names, compact_all, free},
    *,
};
use crate::{
    NodeError,
    disk::{Disk as _, Fault},
    health::DiskState,
};
use bulkhead_cell_limits::{EXTENT_GROWTH_BYTES_MIN, EXTENT_GROWTH_FRACTION};
use std::ops::Range;

const LARGE: LocalConfig = LocalConfig { node: NodeId(1), extent_bytes: 64 << 20, chunk_bytes: CHUNK_BYTES };
/// The chunks that fit into a new extent before it grows.
const INITIAL_CHUNKS: u64 = 6;

async fn open_with(config: LocalConfig, disk: &FaultyDisk, chunks: u64) -> LocalStore {
    let store = LocalStore::open(config, Arc::new(disk.clone()), &Env::for_tests(7)).await.expect("the store opens");
    for number in 0..chunks {
        store.put(chunk(number, LEN), deadline()).await.expect("stored");
    }
    store
}

fn used_bytes(disk: &FaultyDisk) -> u64 {
    ROOM - disk.free_bytes().expect("known")
}

async fn assert_intact(store: &LocalStore, numbers: Range<u64>) {
    for number in numbers {
        assert!(read(store, number, LEN).await == Ok(bytes(number, LEN)), "chunk {number}");
    }
}

#[tokio::test]
async fn preallocation_is_proportional_to_the_data() {
    let disk = disk(0);
    let store = open_with(LARGE, &disk, 0).await;

    for number in 0..60 {
        store.put(chunk(number, LEN), deadline()).await.expect("stored");
        let live = store.first().live_bytes();
        assert!(used_bytes(&disk) < live + live / EXTENT_GROWTH_FRACTION + EXTENT_GROWTH_BYTES_MIN);
    }
    assert_eq!(disk.names().len(), 1);
    assert!(disk.syncs() < 70, "{} syncs", disk.syncs());
}

#[tokio::test]
async fn disk_with_much_data_allocates_whole_extents() {
    let config = LocalConfig { extent_bytes: 2 << 20, ..LARGE };
    let disk = disk(0);
    let _store = open_with(config, &disk, 51).await;

    let names = disk.names();
    assert_eq!(names.len(), 6, "ten chunks fill an extent");
    assert_eq!(disk.open(&names[5]).and_then(|file| file.len()).expect("known"), config.extent_bytes);
}

#[tokio::test]
async fn extent_that_cannot_grow_is_sealed_and_writes_resume_with_space() {
    for free_bytes in [0, LARGE.reserve_bytes()] {
        let disk = disk(0);
        let store = open_with(LARGE, &disk, INITIAL_CHUNKS).await;
        disk.set_space(used_bytes(&disk) + free_bytes);

        assert_eq!(store.put(chunk(INITIAL_CHUNKS, LEN), deadline()).await, Err(NodeError::Full));
        assert!(store.figures().full);
        assert_eq!(store.first().state(), DiskState::Healthy);

        disk.set_space(ROOM);
        store.put(chunk(INITIAL_CHUNKS, LEN), deadline()).await.expect("stored");
        let store = open_with(LARGE, &disk.crash(), 0).await;
        assert_eq!(store.recovered().scanned, 1, "only the second extent lacks a footer");
        assert_intact(&store, 0..INITIAL_CHUNKS + 1).await;
    }
}

#[tokio::test]
async fn compaction_uses_the_reserve_when_the_open_extent_cannot_grow() {
    let disk = disk(0);
    open_with(LARGE, &disk, 20).await.shutdown().await;
    let disk = disk.kill();
    let store = open_with(LARGE, &disk, 21).await;
    disk.set_space(used_bytes(&disk) + LARGE.reserve_bytes());

    free(&store, 0..10);
    let (_, emptied) = compact_all(&store, &Names::of(10..21)).await;
    assert_eq!(emptied.extents, 1);
    assert_intact(&store, 10..21).await;
}

#[tokio::test]
async fn failed_growth_continues_in_another_extent() {
    for fault in [Fault::WriteNoSpace(0), Fault::Write(0), Fault::Sync(0)] {
        let disk = disk(0);
        let store = open_with(LARGE, &disk, INITIAL_CHUNKS).await;

        disk.plan(fault);
        store.put(chunk(INITIAL_CHUNKS, LEN), deadline()).await.expect("stored");
        assert_eq!(disk.names().len(), 2, "{fault:?}");
        assert_eq!(store.first().state() == DiskState::Healthy, fault == Fault::WriteNoSpace(0));
        assert_intact(&open_with(LARGE, &disk.crash(), 0).await, 0..INITIAL_CHUNKS + 1).await;
    }
}

#[tokio::test]
async fn power_failure_during_growth_loses_no_acknowledged_chunk() {
    for operation in 0..10 {
        let disk = disk(operation);
        let store = open_with(LARGE, &disk, INITIAL_CHUNKS).await;

        disk.plan(Fault::Power(operation));
        let is_stored = store.put(chunk(INITIAL_CHUNKS, LEN), deadline()).await.is_ok();
        disk.heal();
        disk.set_space(0);

        let store = open_with(LARGE, &disk.crash(), 0).await;
        assert!(!store.recovered().suspect);
        assert_intact(&store, 0..INITIAL_CHUNKS + u64::from(is_stored)).await;
    }
}

#[tokio::test]
async fn nearly_empty_disk_compacts_its_open_extent() {
    let disk = disk(0);
    let store = open_with(LARGE, &disk, 20).await;

    free(&store, 1..20);
    compact_all(&store, &Names::of([0])).await;
    assert!(used_bytes(&disk) < 2 * EXTENT_GROWTH_BYTES_MIN);
    assert_intact(&store, 0..1).await;
}
