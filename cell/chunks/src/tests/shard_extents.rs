//! Shards and whole copies go to separate extents. Records with odd numbers are shards here.

use super::{
    EXTENT_BYTES, bytes, chunk,
    compaction::{ALL, LEN, Names, compact_all},
    deadline, disk, id, open,
};
use crate::{
    ChunkId, LocalStore, NodeError,
    disk::{Disk as _, Fault, FaultyDisk},
    erasure::{encode, shard_len},
    payload::{Chunk, Payload},
};
use bulkhead_cell_limits::{COMPACTION_RESERVE_BYTES, DISK_RESERVE_BYTES};
use bulkhead_model::erasure::Scheme;
use bytes::Bytes;
use futures::future::try_join_all;
use std::collections::BTreeSet;

fn record_id(number: u64) -> ChunkId {
    if number % 2 == 1 { id(number).shard(Scheme::FivePlusFour, 0) } else { id(number) }
}

/// [`LEN`] bytes, which end with a valid trailer in a shard.
fn payload(number: u64) -> Bytes {
    let Some(shard) = record_id(number).as_shard() else { return bytes(number, LEN) };
    let chunk_len = (LEN - shard_len(shard.scheme, 0)) * shard.scheme.data() as u32;
    encode(shard.chunk, shard.scheme, &bytes(number, chunk_len)).swap_remove(shard.number)
}

async fn put(store: &LocalStore, number: u64) -> Result<(), NodeError> {
    let record = Chunk { id: record_id(number), payload: Payload::seal(payload(number)), ..chunk(number, 1) };
    store.put(record, deadline()).await
}

/// Frees all other records.
fn keep_only(store: &LocalStore, numbers: &[u64]) -> Names {
    let kept: BTreeSet<_> = numbers.iter().copied().map(record_id).collect();
    let mut others = store.page(None, usize::MAX);
    others.retain(|id| !kept.contains(id));
    store.free(&others);
    Names(Ok(kept))
}

async fn assert_intact(store: &LocalStore, numbers: &[u64]) {
    for &number in numbers {
        let blocks = store.read(record_id(number), 0..LEN, deadline()).await.expect("readable");
        assert!(blocks.cut(&(0..LEN)) == Some(payload(number)), "record {number}");
    }
}

#[tokio::test]
async fn freed_copies_are_reclaimed_without_rewriting_shards() {
    let store = open(&disk(0)).await;
    try_join_all((0..24).map(|number| put(&store, number))).await.expect("stored");
    let (moved, _) = compact_all(&store, &keep_only(&store, &[0, 1, 10, 11, 20, 21])).await;
    assert!(moved > 0, "compaction has to keep the two kinds apart as well");
    try_join_all((24..28).map(|number| put(&store, number))).await.expect("stored");

    let shards = [1, 11, 21, 25, 27];
    assert_eq!(compact_all(&store, &keep_only(&store, &shards)).await.0, 0);
    let extents = || store.figures().extents.iter().map(|extent| extent.id).collect::<BTreeSet<_>>();
    let of_shards = shards.map(|number| store.first().parts.index.get(record_id(number)).expect("stored").extent);
    assert_eq!(extents(), BTreeSet::from(of_shards));

    store.put(chunk(100, 1), deadline()).await.expect("stored");
    compact_all(&store, &keep_only(&store, &shards)).await;
    assert_eq!(extents(), BTreeSet::from(of_shards), "even one small dead copy is reclaimed");
    assert_intact(&store, &shards).await;
}

#[tokio::test]
async fn a_shutdown_seals_both_open_extents() {
    let disk = disk(0);
    let store = open(&disk).await;
    try_join_all((0..2).map(|number| put(&store, number))).await.expect("stored");
    store.shutdown().await;
    let store = open(&disk.kill()).await;
    assert_eq!((store.figures().extents.len(), store.recovered().scanned), (2, 0));
}

#[tokio::test]
async fn a_nearly_full_disk_shares_one_open_extent() {
    let disk = FaultyDisk::new(0, DISK_RESERVE_BYTES + 4 * EXTENT_BYTES);
    let store = open(&disk).await;
    for number in 0..15 {
        put(&store, number).await.expect("three extents hold fifteen records of either kind");
    }
    assert_eq!([put(&store, 15).await, put(&store, 16).await], [Err(NodeError::Full), Err(NodeError::Full)]);
    assert!(store.figures().full);
    assert!(disk.free_bytes().expect("known") >= DISK_RESERVE_BYTES + EXTENT_BYTES);

    // Compaction has room for one extent, and must move both kinds out of the shared one.
    disk.set_space(COMPACTION_RESERVE_BYTES + 4 * EXTENT_BYTES);
    let kept: Vec<_> = (0..12).collect();
    assert_eq!(compact_all(&store, &keep_only(&store, &kept)).await.0, 2 * u64::from(LEN));
    assert_eq!(put(&store, 15).await, Err(NodeError::Full), "new shards may not use the reserve");
    assert_intact(&open(&disk.crash()).await, &kept).await;
}

#[tokio::test]
async fn a_power_cut_with_two_open_extents_loses_nothing() {
    // On the smaller disk, compaction moves shards into the older extent of the copy.
    for extents in [3, 100] {
        for step in 0.. {
            let disk = FaultyDisk::new(step, DISK_RESERVE_BYTES + extents * EXTENT_BYTES);
            let store = open(&disk).await;
            disk.plan(Fault::Power(step));
            let mut kept = Vec::new();
            for number in [0, 1, 3, 5, 7, 9, 11] {
                if put(&store, number).await.is_ok() && !(5..=9).contains(&number) {
                    kept.push(number);
                }
            }
            let names = keep_only(&store, &kept);
            store.compact_once(ALL).await;
            let removed = store.empty_trash(&names).await.extents;
            let is_finished = !disk.is_dead();
            drop(store);
            let disk = disk.crash();
            disk.heal();
            let store = open(&disk).await;
            compact_all(&store, &keep_only(&store, &kept)).await;
            assert_intact(&open(&disk.crash()).await, &kept).await;
            if is_finished {
                assert_eq!((kept.len(), removed), (4, 1));
                break;
            }
        }
    }
}
