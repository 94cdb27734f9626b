//! Tests spares, the files that are kept for reuse as new extents. A spare is either the file of a removed extent or a
//! new file that is prefilled with zeros.

use super::{
    compaction::{CHUNK_LEN, FakeReferenceChecker, compact_all, free_chunks, store_with_chunks},
    *,
};
use crate::{
    disk::Disk as _,
    extent::ExtentId,
    format::{PAGE_BYTES, footer_bytes, record_bytes},
};
use bulkhead_cell_limits::{DISK_RESERVE_BYTES, PREFILL_STEP_BYTES, SPARE_EXTENT_SPACE_DIVISOR};

fn spare_count(disk: &FaultyDisk) -> usize {
    disk.file_names().iter().filter(|name| name.ends_with(".new")).count()
}

/// The old extent is filled to its last byte, so that its stale footer is exactly where the reopened store looks for
/// the footer of the new extent that reuses the file.
#[tokio::test]
async fn reused_file_has_only_its_new_records_after_a_crash() {
    let remaining_bytes = EXTENT_BYTES - PAGE_BYTES - 5 * record_bytes(CHUNK_LEN) - footer_bytes(6);
    let remaining_bytes = u32::try_from(remaining_bytes).expect("small") - 100;
    for seed in 0..10 {
        let (disk, store) = new_store_with_chunks(seed, 0..5, CHUNK_LEN).await;
        store.put(chunk(5, remaining_bytes), deadline()).await.expect("stored");
        store.put(chunk(6, CHUNK_LEN), deadline()).await.expect("stored in the next extent");

        let sealed_len = disk.open(&ExtentId(0).to_string()).and_then(|file| file.len()).expect("known");
        assert_eq!(sealed_len, EXTENT_BYTES);
        free_chunks(&store, 0..6);
        compact_all(&store, &FakeReferenceChecker::new([6])).await;
        assert_eq!(spare_count(&disk), 1);
        put_all(&store, 7..13, CHUNK_LEN).await;

        assert_eq!(spare_count(&disk), 0, "the third extent reused the spare");
        let store = open_store(&disk.simulate_power_loss()).await;
        let present_numbers: Vec<_> = (0..13).filter(|number| store.has_chunk(chunk_id(*number))).collect();
        assert_eq!(present_numbers, Vec::from_iter(6..13), "seed {seed}");
        assert_intact(&store, 6..13, CHUNK_LEN, &format!("(seed {seed})")).await;
    }
}

#[tokio::test]
async fn restart_keeps_spares_and_next_extent_uses_one() {
    let (disk, store) = new_store_with_chunks(0, 0..6, CHUNK_LEN).await;
    free_chunks(&store, 0..5);
    compact_all(&store, &FakeReferenceChecker::new([5])).await;
    store.shutdown().await;

    let disk = disk.simulate_process_kill();
    let store = open_store(&disk).await;
    assert_eq!(spare_count(&disk), 1);
    store.put(chunk(6, CHUNK_LEN), deadline()).await.expect("stored");
    assert_eq!(spare_count(&disk), 0);
    assert!(read_chunk(&store, 6, CHUNK_LEN).await == Ok(chunk_data(6, CHUNK_LEN)));
}

#[tokio::test]
async fn short_file_is_removed_instead_of_kept_as_spare() {
    let (disk, store) = new_store_with_chunks(0, 0..2, CHUNK_LEN).await;
    free_chunks(&store, 0..2);
    compact_all(&store, &FakeReferenceChecker::new([])).await;
    assert_eq!(disk.file_names(), Vec::<String>::new());
}

#[tokio::test]
async fn spares_use_little_free_space_and_are_removed_when_it_is_low() {
    let disk = FaultyDisk::new(0, DISK_RESERVE_BYTES + (2 * SPARE_EXTENT_SPACE_DIVISOR + 8) * EXTENT_BYTES);
    let store = store_with_chunks(&disk, 0..31).await;
    free_chunks(&store, 0..30);
    compact_all(&store, &FakeReferenceChecker::new([30])).await;
    assert_eq!(spare_count(&disk), 2);

    let free_bytes = disk.free_bytes().expect("known");
    assert!(store.stats().free_bytes > Some(free_bytes), "a spare counts as free");
    disk.set_capacity(DISK_RESERVE_BYTES + 4 * EXTENT_BYTES);
    compact_all(&store, &FakeReferenceChecker::new([30])).await;
    assert_eq!(spare_count(&disk), 0);
}

/// A reader is still using the old copy of a chunk that compaction has moved. If the file were reused, the reader would
/// see new bytes and report the chunk as damaged.
#[tokio::test]
async fn file_that_is_still_being_read_is_not_reused() {
    let (disk, store) = new_store_with_chunks(0, 0..6, CHUNK_LEN).await;
    let running_read =
        store.first_disk().components.chunk_index.get_with_extent(chunk_id(0)).expect("the chunk is indexed");
    free_chunks(&store, 1..5);
    compact_all(&store, &FakeReferenceChecker::new([0, 5])).await;
    assert_ne!(store.first_disk().components.chunk_index.get(chunk_id(0)), Some(running_read.0), "the chunk was moved");
    assert_eq!(spare_count(&disk), 0);
}

#[tokio::test]
async fn one_spare_is_prefilled_after_a_write_burst_if_space_allows() {
    let steps_per_spare = EXTENT_BYTES / PREFILL_STEP_BYTES;
    let small_capacity_bytes = DISK_RESERVE_BYTES + SPARE_EXTENT_SPACE_DIVISOR * EXTENT_BYTES;
    for (chunk_count, capacity_bytes, prefill_steps) in [
        (5, LARGE_DISK_BYTES, 0),
        (6, LARGE_DISK_BYTES, steps_per_spare),
        (16, LARGE_DISK_BYTES, steps_per_spare),
        (6, small_capacity_bytes, 0),
    ] {
        let disk = FaultyDisk::new(0, capacity_bytes);
        let store = store_with_chunks(&disk, 0..chunk_count).await;
        for _ in 0..prefill_steps {
            assert!(store.prefill_spare_extents().await, "after {chunk_count} chunks");
        }
        assert!(!store.prefill_spare_extents().await, "after {chunk_count} chunks");
        assert_eq!(spare_count(&disk), usize::from(prefill_steps > 0));
    }
}

#[tokio::test]
async fn prefill_stops_when_the_spare_becomes_an_extent() {
    let (disk, store) = new_store_with_chunks(0, 0..6, CHUNK_LEN).await;
    assert!(store.prefill_spare_extents().await);
    put_all(&store, 6..15, CHUNK_LEN).await;

    assert_eq!(spare_count(&disk), 0, "the third extent reused the spare");
    assert!(store.prefill_spare_extents().await && store.prefill_spare_extents().await, "another spare is made");
    let store = open_store(&disk.simulate_power_loss()).await;
    assert_intact(&store, 0..15, CHUNK_LEN, "was stored").await;
}
