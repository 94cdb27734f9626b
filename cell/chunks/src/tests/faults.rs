//! Tests how the store reacts to disk errors.

use super::*;
use crate::{ReplicaWriteError, disk::DiskFault, health::DiskState};
use bulkhead_cell_limits::{DISK_RESERVE_BYTES, IO_ERRORS_PER_DISK_MAX};

#[tokio::test]
async fn failed_write_or_sync_fails_the_put_and_switches_extent() {
    for fault in [DiskFault::WriteError(0), DiskFault::SyncError(0)] {
        let (disk, store) = new_store_with_chunks(3, [1], 5_000).await;
        disk.schedule_fault(fault);

        let result = store.put(chunk(2, 5_000), deadline()).await;
        assert!(matches!(result, Err(ReplicaWriteError::DiskFailed(_))), "{result:?}");
        assert!(!store.has_chunk(chunk_id(2)));
        assert!(matches!(store.disk_state(), DiskState::Suspect { error_count: 1, .. }));
        store.put(chunk(3, 5_000), deadline()).await.expect("stored in another extent");

        let store = open_store(&disk.simulate_power_loss()).await;
        assert_intact(&store, [1, 3], 5_000, &format!("({fault:?})")).await;
    }
}

#[tokio::test]
async fn failed_sync_is_not_retried() {
    let (disk, store) = new_store_with_chunks(3, [1], 5_000).await;
    let syncs_before = disk.sync_count();
    disk.schedule_fault(DiskFault::SyncError(0));
    store.put(chunk(2, 5_000), deadline()).await.expect_err("the sync failed");
    assert_eq!(disk.sync_count(), syncs_before + 1);
}

#[tokio::test]
async fn failed_put_can_be_retried() {
    let (disk, store) = new_store(3).await;
    disk.schedule_fault(DiskFault::SyncError(1));
    store
        .put(chunk(1, 5_000), deadline())
        .await
        .expect_err("the record's sync, which follows the sync that creates the extent, fails");

    store.put(chunk(1, 5_000), deadline()).await.expect("stored");
    let store = open_store(&disk.simulate_power_loss()).await;
    assert_eq!(read_chunk(&store, 1, 5_000).await, Ok(chunk_data(1, 5_000)));
}

#[tokio::test]
async fn repeatedly_failing_disk_rejects_writes_but_serves_reads() {
    let (disk, store) = new_store_with_chunks(3, [0], 5_000).await;
    for number in 1..=u64::from(IO_ERRORS_PER_DISK_MAX) {
        disk.schedule_fault(DiskFault::WriteError(0));
        store.put(chunk(number, 5_000), deadline()).await.expect_err("the write failed");
    }

    assert!(matches!(store.disk_state(), DiskState::Failed { .. }));
    assert!(matches!(store.put(chunk(99, 5_000), deadline()).await, Err(ReplicaWriteError::DiskFailed(_))));
    assert_eq!(read_chunk(&store, 0, 5_000).await, Ok(chunk_data(0, 5_000)));
}

#[tokio::test]
async fn writes_are_rejected_before_they_use_the_reserved_space() {
    let disk = FaultyDisk::new(0, DISK_RESERVE_BYTES + 3 * EXTENT_BYTES);
    let store = open_store(&disk).await;
    let mut stored_count = 0;
    let rejection = loop {
        match store.put(chunk(stored_count, CHUNK_BYTES), deadline()).await {
            Ok(()) => stored_count += 1,
            Err(error) => break error,
        }
    };

    assert_eq!(rejection, ReplicaWriteError::DiskFull);
    assert!(
        (8..=10).contains(&stored_count),
        "two extents hold four or five chunks each, but {stored_count} were stored"
    );

    assert_eq!(store.disk_state(), DiskState::Healthy);
    assert_eq!(read_chunk(&store, stored_count - 1, CHUNK_BYTES).await, Ok(chunk_data(stored_count - 1, CHUNK_BYTES)));
}

#[tokio::test]
async fn disk_without_space_is_full_but_healthy() {
    let (disk, store) = new_store(3).await;
    disk.schedule_fault(DiskFault::WriteNoSpace(1));
    assert_eq!(store.put(chunk(1, 5_000), deadline()).await, Err(ReplicaWriteError::DiskFull));
    assert_eq!(store.disk_state(), DiskState::Healthy);
}

#[tokio::test]
async fn repeated_put_is_idempotent_and_different_bytes_conflict() {
    let (disk, store) = new_store_with_chunks(0, [1], 5_000).await;

    let syncs_before = disk.sync_count();
    store.put(chunk(1, 5_000), deadline()).await.expect("repeating the put succeeds");
    assert_eq!(disk.sync_count(), syncs_before);

    let conflicting_chunk = Chunk { payload: Payload::with_crcs(chunk_data(2, 5_000)), ..chunk(1, 5_000) };
    assert_eq!(store.put(conflicting_chunk, deadline()).await, Err(ReplicaWriteError::ContentConflict));
    assert_eq!(read_chunk(&store, 1, 5_000).await, Ok(chunk_data(1, 5_000)));
}

#[tokio::test]
async fn sizes_out_of_bounds_are_rejected() {
    let store = open_store(&new_disk(0)).await;
    let max = store.chunk_bytes_max();
    assert!(max > 4 * CHUNK_BYTES, "other cells may use a larger chunk size");
    store.put(chunk(2, max), deadline()).await.expect("it fits into an extent");
    for len in [0, max + 1] {
        let rejection = store.put(chunk(1, len), deadline()).await;
        assert_eq!(rejection, Err(ReplicaWriteError::InvalidSize { bytes: len as usize, max }));
    }
}
