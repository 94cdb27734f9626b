//! Tests the calls that maintenance jobs use to list chunks, verify them and measure live bytes.

use super::*;
use crate::{
    CopyHealth, FreedStats,
    extent::ExtentId,
    format::{PAGE_BYTES, record_bytes},
    health::DiskState,
    index::ExtentState,
};

const CHUNK_LEN: u32 = 50_000;
const RECORD_BYTES: u64 = test_record_bytes();

const fn test_record_bytes() -> u64 {
    (CHUNK_LEN as u64 + 64 + 4).next_multiple_of(PAGE_BYTES)
}

#[tokio::test]
async fn pages_list_all_chunks_in_order() {
    let (_disk, store) = new_store_with_chunks(0, 0..23, CHUNK_LEN).await;
    let mut listed_ids = Vec::<ChunkId>::new();
    let mut after = None;
    loop {
        let page = store.list_page(after, 5);
        after = page.last().copied();
        listed_ids.extend(&page);
        if page.len() < 5 {
            break;
        }
    }

    assert_eq!(listed_ids, (0..23).map(chunk_id).collect::<Vec<_>>());
    assert_eq!(store.list_page(Some(chunk_id(22)), 5), []);
}

#[tokio::test]
async fn ids_are_ordered_by_blob_and_then_by_position_in_the_blob() {
    let store = open_store(&new_disk(0)).await;
    let mut ids = vec![
        ChunkId { blob: u128::MAX, index: 0 },
        ChunkId { blob: 1 << 64, index: u32::MAX },
        ChunkId { blob: 1 << 64, index: 1 },
        ChunkId { blob: u128::from(u64::MAX), index: 9 },
    ];

    for id in ids.clone() {
        store.put(Chunk { id, ..chunk(1, 100) }, deadline()).await.expect("stored");
    }

    ids.sort();
    assert_eq!(store.list_page(None, 10), ids);
}

#[tokio::test]
async fn freed_chunk_is_missing_and_its_bytes_are_dead_until_restart() {
    let (disk, store) = new_store_with_chunks(0, 0..10, CHUNK_LEN).await;
    assert_eq!(
        store.free_chunks(&[chunk_id(3), chunk_id(4), chunk_id(77)]),
        FreedStats { chunk_count: 2, bytes: 2 * RECORD_BYTES }
    );
    assert_eq!(store.free_chunks(&[chunk_id(3)]), FreedStats::default(), "freeing a chunk again has no effect");
    assert_eq!(read_chunk(&store, 3, CHUNK_LEN).await, Err(ReplicaReadError::Missing));
    assert_eq!(read_chunk(&store, 5, CHUNK_LEN).await, Ok(chunk_data(5, CHUNK_LEN)));

    let stats = store.stats();
    let [extent] = stats.extents[..] else { panic!("one extent: {stats:?}") };
    assert_eq!(
        (extent.state, extent.live_bytes, extent.dead_bytes),
        (ExtentState::Open, 8 * RECORD_BYTES, 2 * RECORD_BYTES)
    );

    assert_eq!(stats.chunk_count, 8);
    let store = open_store(&disk.simulate_power_loss()).await;
    let [extent] = store.stats().extents[..] else { panic!("one extent") };
    assert_eq!((extent.state, extent.live_bytes, extent.dead_bytes), (ExtentState::Sealed, 10 * RECORD_BYTES, 0));
}

#[tokio::test]
async fn verify_distinguishes_intact_missing_and_damaged() {
    let (disk, store) = new_store_with_chunks(0, 0..2, CHUNK_LEN).await;
    assert_eq!(store.verify(chunk_id(0), deadline()).await, Ok(CopyHealth::Intact { bytes: CHUNK_LEN }));
    assert_eq!(store.verify(chunk_id(9), deadline()).await, Ok(CopyHealth::Missing));

    let last_byte = PAGE_BYTES + 64 + 4 + u64::from(CHUNK_LEN) - 1;
    disk.flip_bit(&ExtentId(0).to_string(), usize::try_from(last_byte * 8).expect("small"));
    assert!(matches!(store.verify(chunk_id(0), deadline()).await, Ok(CopyHealth::Damaged { .. })));
    assert_eq!(
        store.verify(chunk_id(0), deadline()).await,
        Ok(CopyHealth::Missing),
        "a damaged copy is dropped from the chunk index"
    );

    assert_eq!(store.verify(chunk_id(1), deadline()).await, Ok(CopyHealth::Intact { bytes: CHUNK_LEN }));
    assert!(matches!(store.stats().state, DiskState::Suspect { .. }));
}

#[tokio::test]
async fn verify_bypasses_the_page_cache() {
    let (disk, store) = new_store_with_chunks(0, 0..1, CHUNK_LEN).await;
    disk.flip_bit_on_medium_only(&ExtentId(0).to_string(), usize::try_from((PAGE_BYTES + 1_000) * 8).expect("small"));
    assert_eq!(
        read_chunk(&store, 0, CHUNK_LEN).await,
        Ok(chunk_data(0, CHUNK_LEN)),
        "the page cache still has the intact bytes"
    );
    assert!(matches!(store.verify(chunk_id(0), deadline()).await, Ok(CopyHealth::Damaged { .. })));
}

#[tokio::test]
async fn damaged_chunk_is_counted_until_replaced_or_freed() {
    for is_replaced in [true, false] {
        let (disk, store) = new_store_with_chunks(0, 0..2, CHUNK_LEN).await;
        disk.flip_bit(&ExtentId(0).to_string(), usize::try_from((PAGE_BYTES + 1_000) * 8).expect("small"));
        read_chunk(&store, 0, CHUNK_LEN).await.expect_err("damaged");
        assert_eq!((store.stats().damaged_chunk_count, store.stats().extents[0].damaged_records), (1, 1));

        if is_replaced {
            store.put(chunk(0, CHUNK_LEN), deadline()).await.expect("the replacement copy is stored");
        } else {
            store.free_chunks(&[chunk_id(0)]);
        }

        assert_eq!((store.stats().damaged_chunk_count, store.stats().extents[0].damaged_records), (0, 0));
        assert_eq!(store.stats().extents[0].dead_bytes, RECORD_BYTES);
    }
}

#[tokio::test]
async fn stats_include_sync_and_read_latencies() {
    let (_disk, store) = new_store_with_chunks(0, 0..3, CHUNK_LEN).await;
    read_chunk(&store, 0, CHUNK_LEN).await.expect("the chunk is readable");
    let stats = store.stats();
    assert_eq!((stats.sync_latency.sample_count, stats.read_latency.sample_count), (3, 1));
    assert!(!stats.sync_latency.p99.is_zero());
    assert_eq!(record_bytes(CHUNK_LEN), RECORD_BYTES);
}
