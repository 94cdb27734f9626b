//! Tests that a node keeps the shards of a chunk on different disks. If a disk has two of them, only one counts as
//! present. Time is simulated.

use super::{
    LARGE_DISK_BYTES, chunk, chunk_data, chunk_id,
    compaction::{FakeReferenceChecker, compact_all},
    deadline,
    disks::{FakeDisks, SMALL_CHUNK_LEN, wait_until},
};
use crate::{
    ChunkId, CopyHealth, LocalStore, ReplicaWriteError,
    erasure::encode,
    payload::{Chunk, Payload},
};
use bulkhead_model::{api::cell::ShardDiskCounts, erasure::ErasureScheme};
use futures::future::try_join_all;
use std::path::Path;

fn shard(blob: u64, number: usize) -> ChunkId {
    chunk_id(blob).shard_id(ErasureScheme::FivePlusFour, number)
}

/// Returns a valid full copy or shard of at least [`SMALL_CHUNK_LEN`] bytes.
fn valid_chunk(id: ChunkId) -> Chunk {
    let copy = Chunk { id, ..chunk(0, SMALL_CHUNK_LEN) };
    let Some(shard) = id.as_shard() else { return copy };
    let mut shards =
        encode(shard.chunk_id, shard.scheme, &chunk_data(0, SMALL_CHUNK_LEN * shard.scheme.data_shards() as u32));
    Chunk { payload: Payload::with_crcs(shards.swap_remove(shard.number)), ..copy }
}

async fn put(store: &LocalStore, id: ChunkId) -> Result<(), ReplicaWriteError> {
    store.put(valid_chunk(id), deadline()).await
}

/// Returns the number of the chunk's shards on each disk, whether or not the node counts them as present.
fn shards_per_disk(store: &LocalStore, blob: u64) -> Vec<usize> {
    store.disks().iter().map(|disk| (0..9).filter(|number| disk.has_chunk(shard(blob, *number))).count()).collect()
}

#[tokio::test(start_paused = true)]
async fn shards_get_separate_disks_and_lost_ones_wait_for_a_replacement_disk() {
    let fake_disks = FakeDisks::new(&[LARGE_DISK_BYTES; 3]);
    let store = fake_disks.open().await;
    let all_shards = || (0..10).flat_map(|blob| [0, 3, 0, 6].map(|number| shard(blob, number)));
    try_join_all(all_shards().map(|id| put(&store, id))).await.expect("stored");
    assert!((0..10).all(|blob| shards_per_disk(&store, blob) == [1, 1, 1]));

    let lost_shards = store.disks()[1].list_page(None, usize::MAX);
    fake_disks.disks[1].delete_directory();
    wait_until("the disk is out", || !store.disks()[1].is_in_service()).await;
    assert_eq!(
        store.count_shard_disks(3),
        ShardDiskCounts { needed: 3, writable: 2, with_free_space: 2, is_all_possible_repair_done: false }
    );
    for id in lost_shards {
        assert!(matches!(put(&store, id).await, Err(ReplicaWriteError::DiskFailed(_))));
        assert!(!store.has_chunk(id) && !store.has_disk_for(id));
    }
    put(&store, chunk_id(0)).await.expect("a full copy may share a disk with a shard");

    store.replace_disk(Path::new("1"), Path::new("1")).await.expect("replaced");
    assert!(all_shards().all(|id| store.has_disk_for(id)));
    try_join_all(all_shards().map(|id| put(&store, id))).await.expect("stored");
    assert!(
        all_shards().all(|id| store.has_chunk(id)) && (0..10).all(|blob| shards_per_disk(&store, blob) == [1, 1, 1])
    );
}

#[tokio::test(start_paused = true)]
async fn shard_does_not_overflow_onto_the_disk_of_another_shard() {
    let store = FakeDisks::new(&[LARGE_DISK_BYTES, 0]).open().await;
    put(&store, shard(0, 0)).await.expect("stored");
    assert_eq!(put(&store, shard(0, 3)).await, Err(ReplicaWriteError::DiskFull));
    assert_eq!(
        store.count_shard_disks(2),
        ShardDiskCounts { needed: 2, writable: 2, with_free_space: 1, is_all_possible_repair_done: false }
    );
}

/// Returns a store whose first disk has both shards, because a restart has put the freed shard back into the chunk
/// index. Its second disk is empty.
async fn store_with_two_shards_on_one_disk(freed_shard: ChunkId, other_shard: ChunkId) -> LocalStore {
    let fake_disks = FakeDisks::new(&[LARGE_DISK_BYTES; 2]);
    let store = fake_disks.open().await;
    store.take_out_of_service(Path::new("1"), crate::DiskOutage::Failed("a test".into())).expect("a disk");
    put(&store, freed_shard).await.expect("stored");
    store.free_chunks(&[freed_shard]);
    put(&store, other_shard).await.expect("stored");
    store.shutdown().await;
    fake_disks.open().await
}

#[tokio::test(start_paused = true)]
async fn two_shards_on_one_disk_count_as_one_until_repair_separates_them() {
    let first = shard(0, 0);
    let second = shard(0, 3);
    let store = store_with_two_shards_on_one_disk(first, second).await;
    assert_eq!((store.has_chunk(first), store.has_chunk(second)), (true, false));
    assert!(matches!(store.verify(second, deadline()).await, Ok(CopyHealth::Missing)));
    assert!(
        store.read(second, 0..SMALL_CHUNK_LEN, deadline()).await.is_ok(),
        "the second shard can still be read for decoding"
    );

    put(&store, second).await.expect("stored");
    for (disk, expected) in store.disks().iter().zip([[2, 1], [1, 1]]) {
        disk.verify(second, deadline()).await.expect("scrubbed");
        assert_eq!(shards_per_disk(&store, 0), expected);
    }
    compact_all(&store, &FakeReferenceChecker::new(0..0)).await;
    assert!(store.has_chunk(first) && store.has_chunk(second));
}

#[tokio::test(start_paused = true)]
async fn losing_the_duplicate_that_separated_two_shards_requests_a_census() {
    let first = shard(0, 0);
    let second = shard(0, 3);
    let store = store_with_two_shards_on_one_disk(first, second).await;
    let disks = store.disks();
    disks[1].append_record(valid_chunk(first), None, deadline()).await.expect("stored");
    assert!(store.has_chunk(first) && store.has_chunk(second));

    let chunk_index = &disks[1].components.chunk_index;
    let census_requests_before = store.census_request_count();
    chunk_index.mark_damaged(first, chunk_index.get(first).expect("stored"));
    assert_eq!((store.has_chunk(first), store.has_chunk(second)), (true, false));
    wait_until("the loss is reported", || store.census_request_count() > census_requests_before).await;
}
