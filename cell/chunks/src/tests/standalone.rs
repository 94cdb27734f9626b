//! Tests of a standalone node's chunk store, which keeps one copy on a disk that may be small.

use super::{
    CHUNK_BYTES, EXTENT_BYTES, account, chunk_data, chunk_id,
    compaction::{FakeReferenceChecker, compact_all, free_chunks},
    config, deadline, new_disk,
};
use crate::{
    ChunkStore, CompactionBudget, CopyHealth, LocalStoreConfig, PutError, Topology,
    disk::{Disk as _, DiskFault, FaultyDisk},
    extent::ExtentId,
    peer_transport::LoopbackTransport,
};
use bulkhead_cell_limits::standalone::RESERVE_BYTES_MIN;
use bulkhead_model::{Blueprint, NodeId, api::cell::Member};
use bulkhead_raft_store::PeerStatusExchange as _;
use bulkhead_service::Env;
use std::sync::Arc;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const SMALL_DISK_BYTES: u64 = RESERVE_BYTES_MIN + 4 * EXTENT_BYTES;

/// Opens a store whose topology has only this node.
async fn open_sole_store(config: LocalStoreConfig, disk: &FaultyDisk) -> ChunkStore {
    let transport = Arc::new(LoopbackTransport::default());
    let store = ChunkStore::open(config, Arc::new(disk.clone()), transport, Env::for_tests(1)).await.expect("opens");
    let az = "az-a".parse().expect("the AZ name is valid");
    store.set_topology(Topology::new(vec![Member { node: NodeId(1), az, peer_address: ([127, 0, 0, 1], 1).into() }]));
    store
}

async fn open_standalone_store(disk: &FaultyDisk) -> ChunkStore {
    let store = open_sole_store(config(1).scaled_to_shared_disk(SMALL_DISK_BYTES, SMALL_DISK_BYTES), disk).await;
    store.configure(&Blueprint::standalone());
    store
}

async fn put(store: &ChunkStore, number: u64) -> Result<(), PutError> {
    store.put(chunk_id(number), account(), chunk_data(number, CHUNK_BYTES), deadline()).await
}

/// Stores chunks until the disk is full, and returns their number.
async fn fill(store: &ChunkStore) -> u64 {
    for number in 0..100 {
        if let Err(error) = put(store, number).await {
            assert_eq!(error, PutError::DiskFull);
            return number;
        }
    }
    panic!("the disk does not fill up");
}

/// Runs a round of status reports, and returns whether writes are rejected after it.
fn rejects_writes(store: &ChunkStore) -> bool {
    store.on_responses(Vec::new(), deadline());
    store.is_standalone_and_full()
}

#[tokio::test]
async fn only_the_standalone_blueprint_makes_one_copy_sufficient() {
    let store = open_sole_store(config(1), &new_disk(0)).await;
    assert!(matches!(put(&store, 1).await, Err(PutError::NotEnoughReplicas { needed: 2, .. })));
    assert_eq!((store.inline_bytes_max(), store.journal_bytes_max()), (None, None));

    let disk = new_disk(1);
    let store = open_standalone_store(&disk).await;
    put(&store, 1).await.expect("one copy is sufficient");
    assert!(store.repair_queue().is_empty());

    let store = open_standalone_store(&disk.simulate_power_loss()).await;
    assert_eq!(store.get(chunk_id(1), 0..CHUNK_BYTES, deadline()).await, Ok(chunk_data(1, CHUNK_BYTES)));
}

#[tokio::test]
async fn only_copy_is_served_again_after_a_temporary_read_error() {
    let disk = new_disk(0);
    let store = open_standalone_store(&disk).await;
    put(&store, 1).await.expect("stored");

    disk.schedule_fault(DiskFault::ReadError(0));
    store.get(chunk_id(1), 0..CHUNK_BYTES, deadline()).await.expect_err("the read fails");
    assert!(store.local_store().is_damaged(chunk_id(1)));

    assert_eq!(store.get(chunk_id(1), 0..CHUNK_BYTES, deadline()).await, Ok(chunk_data(1, CHUNK_BYTES)));
    assert!(!store.local_store().is_damaged(chunk_id(1)));
}

/// Asserts that only the second of the four blocks of chunk 1 is unreadable.
async fn assert_only_second_block_is_lost(store: &ChunkStore, context: &str) {
    const BLOCK: u32 = 64 << 10;
    for range in [0..CHUNK_BYTES, BLOCK..BLOCK + 1] {
        store.get(chunk_id(1), range, deadline()).await.expect_err(context);
    }
    for range in [0..BLOCK, 2 * BLOCK..CHUNK_BYTES] {
        let expected = chunk_data(1, CHUNK_BYTES).slice(range.start as usize..range.end as usize);
        assert!(store.get(chunk_id(1), range.clone(), deadline()).await == Ok(expected), "{range:?} {context}");
    }
}

#[tokio::test]
async fn intact_blocks_of_the_only_copy_survive_scrubs_compaction_and_restarts() {
    for is_sealed in [true, false] {
        let mut disk = new_disk(0);
        let mut store = open_standalone_store(&disk).await;
        for number in 1..4 {
            put(&store, number).await.expect("stored");
        }
        if is_sealed {
            store.shutdown().await;
        }
        disk.flip_bit(&ExtentId(0).to_string(), 8 * 100_000);

        for _ in 0..2 {
            disk = disk.simulate_process_kill();
            store = open_standalone_store(&disk).await;
            let local_store = store.local_store();
            local_store.verify(chunk_id(1), deadline()).await.expect("scrubbed");
            assert_only_second_block_is_lost(&store, "after a restart and a scrub").await;

            free_chunks(local_store, 2..4);
            local_store.compact_once(CompactionBudget { bytes_max: GIB, bytes_per_second_max: GIB }).await;
            local_store.empty_trash(&FakeReferenceChecker::new([1])).await;
            assert_only_second_block_is_lost(&store, "after compaction").await;
        }

        put(&store, 1).await.expect("repaired");
        assert!(store.get(chunk_id(1), 0..CHUNK_BYTES, deadline()).await == Ok(chunk_data(1, CHUNK_BYTES)));
    }
}

#[tokio::test]
async fn lost_block_of_imported_remains_is_never_served_and_does_not_blame_the_disk() {
    let mut disk = new_disk(0);
    let mut store = open_standalone_store(&disk).await;
    let mut remains = chunk_data(1, CHUNK_BYTES).to_vec();
    remains[64 << 10..128 << 10].fill(0);

    store.put_remains(chunk_id(1), account(), remains.into(), deadline()).await.expect("stored");
    assert!(!store.local_store().has_chunk(chunk_id(1)), "the chunk needs repair");
    assert_only_second_block_is_lost(&store, "after the import").await;

    disk = disk.simulate_process_kill();
    store = open_standalone_store(&disk).await;
    assert_eq!(store.local_store().verify(chunk_id(1), deadline()).await, Ok(CopyHealth::Missing));
    assert!(store.local_store().is_damaged(chunk_id(1)));
    assert_only_second_block_is_lost(&store, "after a restart and a scrub").await;

    put(&store, 1).await.expect("repaired");
    assert!(store.get(chunk_id(1), 0..CHUNK_BYTES, deadline()).await == Ok(chunk_data(1, CHUNK_BYTES)));
}

#[tokio::test]
async fn full_disk_rejects_all_writes_until_compaction_frees_space() {
    let disk = FaultyDisk::new(0, SMALL_DISK_BYTES);
    let store = open_standalone_store(&disk).await;
    assert!(!rejects_writes(&store));

    let stored_count = fill(&store).await;
    assert!(
        stored_count > 0
            && rejects_writes(&store)
            && store.local_store().space_for_chunks().is_some_and(|space| space.free_bytes < 0)
    );

    let local_store = store.local_store();
    free_chunks(local_store, 1..stored_count);
    compact_all(local_store, &FakeReferenceChecker::new([0])).await;

    assert!(!rejects_writes(&store));
    assert_eq!(local_store.stats().free_bytes, disk.free_bytes().ok(), "no files are kept for reuse");
    put(&store, 99).await.expect("there is space again");
    assert_eq!(store.get(chunk_id(0), 0..CHUNK_BYTES, deadline()).await, Ok(chunk_data(0, CHUNK_BYTES)));
}

#[tokio::test]
async fn enlarged_disk_is_used_without_a_restart() {
    let disk = FaultyDisk::new(0, SMALL_DISK_BYTES);
    let store = open_standalone_store(&disk).await;
    fill(&store).await;
    assert!(rejects_writes(&store) && store.inline_bytes_max() < Some(32 * MIB));

    disk.set_capacity(GIB);
    assert!(!rejects_writes(&store) && store.inline_bytes_max() > Some(3_200 * MIB));
    assert_eq!(store.local_store().stats().total_bytes, Some(GIB));
    put(&store, 99).await.expect("there is space again");
}

#[test]
fn reserve_and_extents_scale_with_the_disk() {
    let config = LocalStoreConfig { extent_bytes: Blueprint::standalone().sizes.extent_bytes, ..config(1) };
    for (total_bytes, free_bytes, extent_mib, reserve_mib) in [
        (512 * MIB, 450 * MIB, 32, 160),
        (8 * GIB, 8 * GIB, 128, 640),
        (1024 * GIB, 512 * GIB, 256, 1024),
        (1024 * GIB, 0, 32, 800),
    ] {
        let scaled = config.scaled_to_shared_disk(total_bytes, free_bytes);
        assert_eq!((scaled.extent_bytes / MIB, scaled.reserve_bytes() / MIB), (extent_mib, reserve_mib));
        assert_eq!(scaled.chunk_bytes_max(), config.chunk_bytes_max(), "the chunks of any other cell fit");
    }
}
