//! Tests which data survives when the process dies or the power fails. Each chunk is stored as a record in an extent.
//! When the store is opened, an extent without a footer is scanned for its records and then *sealed* by writing the
//! footer.

use super::*;
use crate::{
    OpenError,
    disk::{Disk as _, DiskFault},
    extent::ExtentId,
    format::{PAGE_BYTES, record_bytes},
    index::ExtentState,
};
use std::io::IoSlice;

#[tokio::test]
async fn acknowledged_chunks_survive_a_crash() {
    for seed in 0..20 {
        let (disk, _store) = new_store_with_chunks(seed, 0..12, 150_000).await;

        let store = open_store(&disk.simulate_power_loss()).await;
        assert_intact(&store, 0..12, 150_000, &format!("(seed {seed})")).await;
    }
}

#[tokio::test]
async fn any_range_returns_the_stored_bytes() {
    let (_disk, store) = new_store(0).await;
    for (number, len) in [(1, 1), (2, 65_535), (3, 65_536), (4, 65_537), (5, CHUNK_BYTES)] {
        store.put(chunk(number, len), deadline()).await.expect("stored");
        for range in [0..1, 0..len, len - 1..len, len / 2..len, len / 3..(len / 3 + 1)] {
            let blocks = store.read(chunk_id(number), range.clone(), deadline()).await.expect("the chunk is readable");
            let expected = chunk_data(number, len).slice(range.start as usize..range.end as usize);
            assert_eq!(blocks.slice_range(&range), Some(expected), "{range:?} of {len}");
        }
        let past_end = store.read(chunk_id(number), 0..len + 1, deadline()).await;
        assert_eq!(past_end, Err(ReplicaReadError::InvalidRange { range: 0..len + 1, len }));
    }
}

#[tokio::test]
async fn no_extent_is_scanned_after_a_clean_shutdown() {
    let (disk, store) = new_store_with_chunks(0, 0..20, CHUNK_BYTES).await;
    store.shutdown().await;
    let store = open_store(&disk.simulate_process_kill()).await;
    assert_eq!((store.open_report().scanned_extents, store.open_report().chunk_count), (0, 20));
}

#[tokio::test]
async fn unsealed_extent_is_scanned_once_and_sealed() {
    let (disk, _store) = new_store_with_chunks(0, [1], 5_000).await;
    let disk = disk.simulate_power_loss();
    assert_eq!(open_store(&disk).await.open_report().scanned_extents, 1);
    let store = open_store(&disk.simulate_power_loss()).await;
    assert_eq!(store.open_report().scanned_extents, 0);
    assert_eq!(read_chunk(&store, 1, 5_000).await, Ok(chunk_data(1, 5_000)));
}

#[tokio::test]
async fn cached_record_lost_by_a_failed_sync_is_not_indexed() {
    for seed in 0..50 {
        let (disk, store) = new_store_with_chunks(seed, [1], 5_000).await;
        disk.schedule_fault(DiskFault::SyncError(0));
        store.put(chunk(2, 150_000), deadline()).await.expect_err("the sync failed");

        // Kill only the process. The page cache survives and still has the second record.
        let disk = disk.simulate_process_kill();
        let had_chunk_before_power_loss = open_store(&disk).await.has_chunk(chunk_id(2));
        let store = open_store(&disk.simulate_power_loss()).await;
        assert_eq!(read_chunk(&store, 1, 5_000).await, Ok(chunk_data(1, 5_000)));
        assert!(
            !had_chunk_before_power_loss || store.has_chunk(chunk_id(2)),
            "seed {seed}: the store listed a chunk that was not durable"
        );
    }
}

#[tokio::test]
async fn unsynced_record_is_made_durable_or_not_indexed() {
    for seed in 0..50 {
        let disk = new_disk(seed);
        open_store(&disk).await.put(chunk(1, 50_000), deadline()).await.expect("stored");
        // Simulate a process that was killed between its write and its sync, on a disk that will fail the next sync.
        let disk = disk.simulate_process_kill();
        let name = ExtentId(0).to_string();
        let len = usize::try_from(record_bytes(50_000)).expect("small");
        let file = disk.open(&name).expect("the extent exists");
        let mut record = Vec::new();
        file.read_at(&mut record, len, PAGE_BYTES).expect("read");
        file.set_len(PAGE_BYTES).expect("the file is truncated");
        file.sync().expect("synced");
        file.write_at(&mut [IoSlice::new(&record)], PAGE_BYTES).expect("written");
        disk.schedule_fault(DiskFault::SyncError(0));

        let had_chunk_before_power_loss = open_store(&disk).await.has_chunk(chunk_id(1));
        let store = open_store(&disk.simulate_power_loss()).await;
        assert!(
            !had_chunk_before_power_loss || store.has_chunk(chunk_id(1)),
            "seed {seed}: the store listed a chunk that was not durable"
        );
    }
}

#[tokio::test]
async fn read_error_at_open_loses_no_chunk_permanently() {
    for failing_read_index in 0..12 {
        let (disk, _store) = new_store_with_chunks(0, 0..3, 150_000).await;

        let disk = disk.simulate_process_kill();
        disk.schedule_fault(DiskFault::ReadError(failing_read_index));
        disk.schedule_fault(DiskFault::ReadError(failing_read_index + 1));
        drop(open_store(&disk).await);
        disk.cancel_faults();

        let store = open_store(&disk.simulate_process_kill()).await;
        assert_intact(&store, 0..3, 150_000, &format!("after read {failing_read_index} failed")).await;
    }
}

/// A record was written but not synced when the process was killed. The store is then opened again, and afterwards the
/// power fails. Every record that was found when the store was opened must survive.
#[tokio::test]
async fn opening_the_store_syncs_records_before_indexing_them() {
    for seed in 0..20 {
        let (disk, _store) = new_store_with_chunks(seed, [1], 50_000).await;

        let disk = disk.simulate_process_kill();
        let file = disk.open(&ExtentId(0).to_string()).expect("the extent exists");
        let len = usize::try_from(record_bytes(50_000)).expect("small");
        let mut record = Vec::new();
        file.read_at(&mut record, len, PAGE_BYTES).expect("read");
        file.write_at(&mut [IoSlice::new(&vec![0; len])], PAGE_BYTES).expect("written");
        file.sync().expect("the record is erased from the disk");
        file.write_at(&mut [IoSlice::new(&record)], PAGE_BYTES).expect("the record is written to the page cache");

        let syncs_before = disk.sync_count();
        // Make the first write of the footer fail, so that only the sync before the scan can make the record durable.
        disk.schedule_fault(DiskFault::WriteError(0));
        assert!(open_store(&disk).await.has_chunk(chunk_id(1)));
        assert_eq!(disk.sync_count(), syncs_before + 1, "only the sync before the scan has run");

        let store = open_store(&disk.simulate_power_loss()).await;
        assert_eq!(read_chunk(&store, 1, 50_000).await, Ok(chunk_data(1, 50_000)), "seed {seed}");
    }
}

#[tokio::test]
async fn partly_unreadable_extent_is_not_sealed() {
    let (disk, _store) = new_store_with_chunks(0, 0..3, 150_000).await;

    let disk = disk.simulate_process_kill();
    let len = disk.open(&ExtentId(0).to_string()).and_then(|file| file.len()).expect("known");
    // Reads 0 and 1 fetch the header and look for a footer. Fail reads 2 and 3, which are the scan's first read and its
    // retry with a smaller range.
    disk.schedule_fault(DiskFault::ReadError(2));
    disk.schedule_fault(DiskFault::ReadError(3));

    let store = open_store(&disk).await;
    assert_eq!(
        (store.has_chunk(chunk_id(0)), store.has_chunk(chunk_id(1)), store.has_chunk(chunk_id(2))),
        (false, true, true)
    );
    assert_eq!(store.stats().extents[0].state, ExtentState::Frozen);
    assert_eq!(disk.open(&ExtentId(0).to_string()).and_then(|file| file.len()).expect("known"), len, "it was not cut");
    drop(store);

    let store = open_store(&disk.simulate_process_kill()).await;
    assert_eq!(store.stats().extents[0].state, ExtentState::Sealed);
    assert_eq!(read_chunk(&store, 0, 150_000).await, Ok(chunk_data(0, 150_000)));
}

#[tokio::test]
async fn extents_of_another_node_are_rejected() {
    let disk = new_disk(0);
    open_store(&disk).await.put(chunk(1, 5_000), deadline()).await.expect("stored");
    let result = LocalStore::open(config(2), Arc::new(disk.simulate_power_loss()), &Env::for_tests(0)).await;
    assert!(matches!(result.err(), Some(OpenError::BelongsToOtherNode { expected: 2, found: 1 })));
}

#[tokio::test]
async fn extent_size_too_small_for_a_chunk_is_rejected() {
    let config = LocalStoreConfig { extent_bytes: u64::from(CHUNK_BYTES), ..config(1) };
    let result = LocalStore::open(config, Arc::new(new_disk(0)), &Env::for_tests(0)).await;
    assert!(matches!(result.err(), Some(OpenError::ExtentTooSmall { .. })));
}
