//! Files of removed extents, and prefilled ones, become new extents.

use super::{
    compaction::{LEN, Names, compact_all, filled, free},
    *,
};
use crate::{
    disk::Disk as _,
    extent::ExtentId,
    format::{PAGE_BYTES, footer_bytes, record_bytes},
};
use bulkhead_cell_limits::{DISK_RESERVE_BYTES, PREFILL_STEP_BYTES, SPARES_FRACTION};

fn spares(disk: &FaultyDisk) -> usize {
    disk.names().iter().filter(|name| name.ends_with(".new")).count()
}

/// The old extent is full to its last byte, so that its footer lies where that of the new one would be found.
#[tokio::test]
async fn after_a_crash_a_reused_file_has_its_new_records_and_no_old_one() {
    let rest = EXTENT_BYTES - PAGE_BYTES - 5 * record_bytes(LEN) - footer_bytes(6);
    let rest = u32::try_from(rest).expect("small") - 100;
    for seed in 0..10 {
        let disk = disk(seed);
        let store = filled(&disk, 0..5).await;
        store.put(chunk(5, rest), deadline()).await.expect("stored");
        store.put(chunk(6, LEN), deadline()).await.expect("stored in the next extent");
        let sealed = disk.open(&ExtentId(0).to_string()).and_then(|file| file.len()).expect("known");
        assert_eq!(sealed, EXTENT_BYTES);
        free(&store, 0..6);
        compact_all(&store, &Names::of([6])).await;
        assert_eq!(spares(&disk), 1);
        for number in 7..13 {
            store.put(chunk(number, LEN), deadline()).await.expect("stored");
        }
        assert_eq!(spares(&disk), 0, "the third extent took it");
        let store = open(&disk.crash()).await;
        let here: Vec<_> = (0..13).filter(|number| store.has(id(*number))).collect();
        assert_eq!(here, Vec::from_iter(6..13), "seed {seed}");
        for number in 6..13 {
            assert!(read(&store, number, LEN).await == Ok(bytes(number, LEN)), "seed {seed}, chunk {number}");
        }
    }
}

#[tokio::test]
async fn a_restart_keeps_spares_and_the_next_extent_takes_one() {
    let disk = disk(0);
    let store = filled(&disk, 0..6).await;
    free(&store, 0..5);
    compact_all(&store, &Names::of([5])).await;
    store.shutdown().await;
    let disk = disk.kill();
    let store = open(&disk).await;
    assert_eq!(spares(&disk), 1);
    store.put(chunk(6, LEN), deadline()).await.expect("stored");
    assert_eq!(spares(&disk), 0);
    assert!(read(&store, 6, LEN).await == Ok(bytes(6, LEN)));
}

#[tokio::test]
async fn a_short_file_is_removed() {
    let disk = disk(0);
    let store = filled(&disk, 0..2).await;
    free(&store, 0..2);
    compact_all(&store, &Names::of([])).await;
    assert_eq!(disk.names(), Vec::<String>::new());
}

#[tokio::test]
async fn spares_take_a_small_part_of_the_free_space_and_go_when_there_is_little() {
    let disk = FaultyDisk::new(0, DISK_RESERVE_BYTES + (2 * SPARES_FRACTION + 8) * EXTENT_BYTES);
    let store = filled(&disk, 0..31).await;
    free(&store, 0..30);
    compact_all(&store, &Names::of([30])).await;
    assert_eq!(spares(&disk), 2);
    let free = disk.free_bytes().expect("known");
    assert!(store.figures().free_bytes > Some(free), "a spare counts as free");
    disk.set_space(DISK_RESERVE_BYTES + 4 * EXTENT_BYTES);
    compact_all(&store, &Names::of([30])).await;
    assert_eq!(spares(&disk), 0);
}

/// The old record of a moved chunk is still read from it: new bytes would look like damage.
#[tokio::test]
async fn a_file_that_is_still_read_is_not_reused() {
    let disk = disk(0);
    let store = filled(&disk, 0..6).await;
    let reading = store.first().parts.index.find(id(0)).expect("there");
    free(&store, 1..5);
    compact_all(&store, &Names::of([0, 5])).await;
    assert_ne!(store.first().parts.index.get(id(0)), Some(reading.0), "it was moved");
    assert_eq!(spares(&disk), 0);
}

#[tokio::test]
async fn one_spare_is_prefilled_after_a_burst_if_there_is_room_to_spare() {
    let all = EXTENT_BYTES / PREFILL_STEP_BYTES;
    let little = DISK_RESERVE_BYTES + SPARES_FRACTION * EXTENT_BYTES;
    for (chunks, space, steps) in [(5, ROOM, 0), (6, ROOM, all), (16, ROOM, all), (6, little, 0)] {
        let disk = FaultyDisk::new(0, space);
        let store = filled(&disk, 0..chunks).await;
        for _ in 0..steps {
            assert!(store.prefill().await, "after {chunks} chunks");
        }
        assert!(!store.prefill().await, "after {chunks} chunks");
        assert_eq!(spares(&disk), usize::from(steps > 0));
    }
}

#[tokio::test]
async fn a_spare_that_becomes_an_extent_while_it_is_prefilled_gets_no_more_zeros() {
    let disk = disk(0);
    let store = filled(&disk, 0..6).await;
    assert!(store.prefill().await);
    for number in 6..15 {
        store.put(chunk(number, LEN), deadline()).await.expect("stored");
    }
    assert_eq!(spares(&disk), 0, "the third extent took it");
    assert!(store.prefill().await && store.prefill().await, "another spare is made");
    let store = open(&disk.crash()).await;
    for number in 0..15 {
        assert!(read(&store, number, LEN).await == Ok(bytes(number, LEN)), "chunk {number}");
    }
}
