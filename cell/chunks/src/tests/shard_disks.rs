//! A node keeps the shards of a chunk on different disks. Time is simulated.

use super::{
    ROOM, bytes, chunk,
    compaction::{Names, compact_all},
    deadline,
    disks::{LEN, Machine, until},
    id,
};
use crate::{
    ChunkId, Health, LocalStore, NodeError,
    erasure::encode,
    payload::{Chunk, Payload},
};
use bulkhead_model::{api::cell::ShardDisks, erasure::Scheme};
use futures::future::try_join_all;
use std::path::Path;

fn shard(blob: u64, number: usize) -> ChunkId {
    id(blob).shard(Scheme::FivePlusFour, number)
}

/// A valid copy or shard of at least [`LEN`] bytes.
fn record(id: ChunkId) -> Chunk {
    let copy = Chunk { id, ..chunk(0, LEN) };
    let Some(shard) = id.as_shard() else { return copy };
    let mut shards = encode(shard.chunk, shard.scheme, &bytes(0, LEN * shard.scheme.data() as u32));
    Chunk { payload: Payload::seal(shards.swap_remove(shard.number)), ..copy }
}

async fn put(store: &LocalStore, id: ChunkId) -> Result<(), NodeError> {
    store.put(record(id), deadline()).await
}

/// The number of the chunk's shards on each disk, whether or not they count.
fn spread(store: &LocalStore, blob: u64) -> Vec<usize> {
    store.disks().iter().map(|disk| (0..9).filter(|number| disk.has(shard(blob, *number))).count()).collect()
}

#[tokio::test(start_paused = true)]
async fn concurrent_shards_get_separate_disks_and_those_of_a_lost_disk_wait_for_its_replacement() {
    let machine = Machine::new(&[ROOM; 3]);
    let store = machine.open().await;
    let all = || (0..10).flat_map(|blob| [0, 3, 0, 6].map(|number| shard(blob, number)));
    try_join_all(all().map(|id| put(&store, id))).await.expect("stored");
    assert!((0..10).all(|blob| spread(&store, blob) == [1, 1, 1]));

    let lost = store.disks()[1].page(None, usize::MAX);
    machine.disks[1].empty();
    until("the disk is out", || !store.disks()[1].is_in_service()).await;
    assert_eq!(store.shard_disks(3), ShardDisks { needed: 3, writable: 2, with_room: 2, settled: false });
    for id in lost {
        assert!(matches!(put(&store, id).await, Err(NodeError::Disk(_))));
        assert!(!store.has(id) && !store.has_disk_for(id));
    }
    put(&store, id(0)).await.expect("a whole copy may share a disk with a shard");

    store.replace_disk(Path::new("1"), Path::new("1")).await.expect("replaced");
    assert!(all().all(|id| store.has_disk_for(id)));
    try_join_all(all().map(|id| put(&store, id))).await.expect("stored");
    assert!(all().all(|id| store.has(id)) && (0..10).all(|blob| spread(&store, blob) == [1, 1, 1]));
}

#[tokio::test(start_paused = true)]
async fn a_shard_does_not_overflow_from_a_full_disk_to_the_disk_of_another_shard() {
    let store = Machine::new(&[ROOM, 0]).open().await;
    put(&store, shard(0, 0)).await.expect("stored");
    assert_eq!(put(&store, shard(0, 3)).await, Err(NodeError::Full));
    assert_eq!(store.shard_disks(2), ShardDisks { needed: 2, writable: 2, with_room: 1, settled: false });
}

/// A node whose first disk has both shards, because a restart has brought back the freed one. Its second disk is empty.
async fn with_shared_disk(freed: ChunkId, other: ChunkId) -> LocalStore {
    let machine = Machine::new(&[ROOM; 2]);
    let store = machine.open().await;
    store.take_out(Path::new("1"), crate::Outage::Failed("a test".into())).expect("a disk");
    put(&store, freed).await.expect("stored");
    store.free(&[freed]);
    put(&store, other).await.expect("stored");
    store.shutdown().await;
    machine.open().await
}

#[tokio::test(start_paused = true)]
async fn two_shards_on_one_disk_count_as_one_until_repair_separates_them() {
    let first = shard(0, 0);
    let second = shard(0, 3);
    let store = with_shared_disk(first, second).await;
    assert_eq!((store.has(first), store.has(second)), (true, false));
    assert!(matches!(store.verify(second, deadline()).await, Ok(Health::Missing)));
    assert!(store.read(second, 0..LEN, deadline()).await.is_ok(), "it can still be used for decoding");

    put(&store, second).await.expect("stored");
    for (disk, expected) in store.disks().iter().zip([[2, 1], [1, 1]]) {
        disk.verify(second, deadline()).await.expect("scrubbed");
        assert_eq!(spread(&store, 0), expected);
    }
    compact_all(&store, &Names::of(0..0)).await;
    assert!(store.has(first) && store.has(second));
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_displaces_another_shard_only_if_it_is_needed_and_then_starts_a_census() {
    let first = shard(0, 0);
    let second = shard(0, 3);
    let store = with_shared_disk(first, second).await;
    let disks = store.disks();
    disks[1].store(record(first), None, deadline()).await.expect("stored");
    assert!(store.has(first) && store.has(second));

    let index = &disks[1].parts.index;
    let losses = store.losses();
    index.forget(first, index.get(first).expect("stored"));
    assert_eq!((store.has(first), store.has(second)), (true, false));
    until("the loss is reported", || store.losses() > losses).await;
}
