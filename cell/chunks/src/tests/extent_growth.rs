//! Tests that the file of an open extent grows in proportion to the data on its disk.

use super::{
    compaction::{CHUNK_LEN, FakeReferenceChecker, compact_all, free_chunks},
    *,
};
use crate::{
    ReplicaWriteError,
    disk::{Disk as _, DiskFault},
    health::DiskState,
};
use bulkhead_cell_limits::{EXTENT_GROWTH_BYTES_MIN, EXTENT_GROWTH_DIVISOR};
use std::ops::Range;

const LARGE_EXTENT_CONFIG: LocalStoreConfig = LocalStoreConfig::new(NodeId(1), 64 << 20, CHUNK_BYTES);
/// The number of chunks that fit into a new extent before it has to grow.
const CHUNKS_BEFORE_GROWTH: u64 = 6;

async fn open_with_chunks(config: LocalStoreConfig, disk: &FaultyDisk, chunk_count: u64) -> LocalStore {
    let store = LocalStore::open(config, Arc::new(disk.clone()), &Env::for_tests(7)).await.expect("the store opens");
    put_all(&store, 0..chunk_count, CHUNK_LEN).await;
    store
}

fn used_bytes(disk: &FaultyDisk) -> u64 {
    LARGE_DISK_BYTES - disk.free_bytes().expect("known")
}

async fn assert_intact(store: &LocalStore, numbers: Range<u64>) {
    super::assert_intact(store, numbers, CHUNK_LEN, "was stored").await;
}

#[tokio::test]
async fn preallocation_is_proportional_to_the_data() {
    let disk = new_disk(0);
    let store = open_with_chunks(LARGE_EXTENT_CONFIG, &disk, 0).await;

    for number in 0..60 {
        store.put(chunk(number, CHUNK_LEN), deadline()).await.expect("stored");
        let live_bytes = store.first_disk().live_bytes();
        assert!(used_bytes(&disk) < live_bytes + live_bytes / EXTENT_GROWTH_DIVISOR + EXTENT_GROWTH_BYTES_MIN);
    }
    assert_eq!(disk.file_names().len(), 1);
    assert!(disk.sync_count() < 70, "{} syncs", disk.sync_count());
}

#[tokio::test]
async fn disk_with_much_data_allocates_whole_extents() {
    let config = LocalStoreConfig { extent_bytes: 2 << 20, ..LARGE_EXTENT_CONFIG };
    let disk = new_disk(0);
    let _store = open_with_chunks(config, &disk, 51).await;

    let names = disk.file_names();
    assert_eq!(names.len(), 6, "ten chunks fill an extent");
    assert_eq!(disk.open(&names[5]).and_then(|file| file.len()).expect("known"), config.extent_bytes);
}

#[tokio::test]
async fn extent_that_cannot_grow_is_sealed_and_writes_resume_with_space() {
    for free_bytes in [0, LARGE_EXTENT_CONFIG.reserve_bytes()] {
        let disk = new_disk(0);
        let store = open_with_chunks(LARGE_EXTENT_CONFIG, &disk, CHUNKS_BEFORE_GROWTH).await;
        disk.set_capacity(used_bytes(&disk) + free_bytes);

        assert_eq!(
            store.put(chunk(CHUNKS_BEFORE_GROWTH, CHUNK_LEN), deadline()).await,
            Err(ReplicaWriteError::DiskFull)
        );
        assert!(store.stats().is_full);
        assert_eq!(store.first_disk().state(), DiskState::Healthy);

        disk.set_capacity(LARGE_DISK_BYTES);
        store.put(chunk(CHUNKS_BEFORE_GROWTH, CHUNK_LEN), deadline()).await.expect("stored");
        let store = open_with_chunks(LARGE_EXTENT_CONFIG, &disk.simulate_power_loss(), 0).await;
        assert_eq!(store.open_report().scanned_extents, 1, "only the second extent lacks a footer");
        assert_intact(&store, 0..CHUNKS_BEFORE_GROWTH + 1).await;
    }
}

#[tokio::test]
async fn compaction_uses_the_reserve_when_the_open_extent_cannot_grow() {
    let disk = new_disk(0);
    open_with_chunks(LARGE_EXTENT_CONFIG, &disk, 20).await.shutdown().await;
    let disk = disk.simulate_process_kill();
    let store = open_with_chunks(LARGE_EXTENT_CONFIG, &disk, 21).await;
    disk.set_capacity(used_bytes(&disk) + LARGE_EXTENT_CONFIG.reserve_bytes());

    free_chunks(&store, 0..10);
    let (_, trash_report) = compact_all(&store, &FakeReferenceChecker::new(10..21)).await;
    assert_eq!(trash_report.removed_extents, 1);
    assert_intact(&store, 10..21).await;
}

#[tokio::test]
async fn failed_growth_continues_in_another_extent() {
    for fault in [DiskFault::WriteNoSpace(0), DiskFault::WriteError(0), DiskFault::SyncError(0)] {
        let disk = new_disk(0);
        let store = open_with_chunks(LARGE_EXTENT_CONFIG, &disk, CHUNKS_BEFORE_GROWTH).await;

        disk.schedule_fault(fault);
        store.put(chunk(CHUNKS_BEFORE_GROWTH, CHUNK_LEN), deadline()).await.expect("stored");
        assert_eq!(disk.file_names().len(), 2, "{fault:?}");
        assert_eq!(store.first_disk().state() == DiskState::Healthy, fault == DiskFault::WriteNoSpace(0));
        assert_intact(
            &open_with_chunks(LARGE_EXTENT_CONFIG, &disk.simulate_power_loss(), 0).await,
            0..CHUNKS_BEFORE_GROWTH + 1,
        )
        .await;
    }
}

#[tokio::test]
async fn power_failure_during_growth_loses_no_acknowledged_chunk() {
    for failing_operation_index in 0..10 {
        let disk = new_disk(failing_operation_index);
        let store = open_with_chunks(LARGE_EXTENT_CONFIG, &disk, CHUNKS_BEFORE_GROWTH).await;

        disk.schedule_fault(DiskFault::PowerLoss(failing_operation_index));
        let is_stored = store.put(chunk(CHUNKS_BEFORE_GROWTH, CHUNK_LEN), deadline()).await.is_ok();
        disk.cancel_faults();
        disk.set_capacity(0);

        let store = open_with_chunks(LARGE_EXTENT_CONFIG, &disk.simulate_power_loss(), 0).await;
        assert!(!store.open_report().is_disk_suspect);
        assert_intact(&store, 0..CHUNKS_BEFORE_GROWTH + u64::from(is_stored)).await;
    }
}

#[tokio::test]
async fn nearly_empty_disk_compacts_its_open_extent() {
    let disk = new_disk(0);
    let store = open_with_chunks(LARGE_EXTENT_CONFIG, &disk, 20).await;

    free_chunks(&store, 1..20);
    compact_all(&store, &FakeReferenceChecker::new([0])).await;
    assert!(used_bytes(&disk) < 2 * EXTENT_GROWTH_BYTES_MIN);
    assert_intact(&store, 0..1).await;
}
