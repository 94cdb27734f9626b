//! Tests of erasure-coded chunks on nine nodes, in simulated time. The tests make their calls on a tenth node that has
//! no chunks, so that every read crosses the fake network and can be observed.

use super::{ErasureCodeError, ErasureLayout, ErasureLayoutSource, encode};
use crate::{
    ChunkId, ChunkRepairError, ChunkStore, CopyHealth, GetError, LocalStore, PutError, RepairRequest, ReplicaReadError,
    ReplicaWriteError, Topology,
    disk::FaultyDisk,
    io_pacer::IoClass,
    payload::{Chunk, Payload},
    peer_transport::{LoopbackTransport, loopback_members},
    tests::{account, chunk, chunk_data, chunk_id, config, deadline, new_disk},
};
use async_trait::async_trait;
use bulkhead_cell_limits::{PEER_BREAKER_OPEN_DURATION, PEER_FAILURES_MAX, READ_HEDGE_DELAY};
use bulkhead_model::{NodeId, Timestamp, erasure::ErasureScheme};
use bulkhead_service::{
    Env,
    env::{Clock, Rng, SimulatedDiskDelay},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, mem::take, ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, advance, timeout};

const SCHEME: ErasureScheme = ErasureScheme::FivePlusFour;
const SHARD_BODY_LEN: u32 = 14_000;
const CHUNK_LEN: u32 = 5 * SHARD_BODY_LEN - 2;
const SHARDS_AND_COPIES: ErasureLayout = ErasureLayout { scheme: SCHEME, chunk_len: CHUNK_LEN, has_full_copies: true };
const SHARDS_ONLY: ErasureLayout = ErasureLayout { has_full_copies: false, ..SHARDS_AND_COPIES };

/// A fake index that reports how the test chunk is stored.
#[derive(Default)]
struct FakeIndex {
    local_layout: Mutex<Option<ErasureLayout>>,
    /// The layout that a linearizable read returns. `None` while there is no quorum.
    linearizable_layout: Mutex<Option<ErasureLayout>>,
}

#[async_trait]
impl ErasureLayoutSource for FakeIndex {
    fn local_layout(&self, _id: ChunkId) -> Result<Option<ErasureLayout>, String> {
        Ok(*self.local_layout.lock())
    }

    async fn linearizable_layout(&self, _id: ChunkId, _deadline: Instant) -> Result<Option<ErasureLayout>, String> {
        self.linearizable_layout.lock().map(Some).ok_or_else(|| "no quorum".to_owned())
    }
}

struct TestCell {
    network: Arc<LoopbackTransport>,
    index: Arc<FakeIndex>,
    nodes: BTreeMap<NodeId, (Arc<LocalStore>, FaultyDisk)>,
    store: ChunkStore,
}

fn repair_request() -> RepairRequest {
    RepairRequest { chunk_id: chunk_id(1), account: account(), chunk_len: CHUNK_LEN }
}

fn shard(number: usize) -> ChunkId {
    chunk_id(1).shard_id(SCHEME, number)
}

impl TestCell {
    /// Creates a cell with one erasure-coded chunk.
    async fn new(layout: ErasureLayout) -> Self {
        let rng = Rng::from_seed(1);
        let env =
            Env::simulated(Clock::manual(Timestamp(1)), rng.clone(), SimulatedDiskDelay::new(rng, Duration::ZERO));
        let network = Arc::new(LoopbackTransport::default());
        let index = Arc::new(FakeIndex::default());
        let mut nodes = BTreeMap::new();

        for node in 1..=9 {
            let disk = new_disk(node);
            let local_store =
                Arc::new(LocalStore::open(config(node), Arc::new(disk.clone()), &env).await.expect("opens"));
            network.add(NodeId(node), Arc::clone(&local_store));
            nodes.insert(NodeId(node), (local_store, disk));
        }

        let store = ChunkStore::open(config(10), Arc::new(new_disk(10)), network.clone(), env).await.expect("opens");
        store.set_topology(Topology::new(loopback_members(9)));
        store.set_layout_source(index.clone());

        let cell = Self { network, index, nodes, store };
        for member in cell.store.replica_nodes(chunk_id(1)) {
            cell.nodes[&member.node].0.put(chunk(1, CHUNK_LEN), deadline()).await.expect("stored");
        }

        cell.erasure_code(CHUNK_LEN).await.expect("coded");
        *cell.index.local_layout.lock() = Some(layout);
        *cell.index.linearizable_layout.lock() = Some(layout);
        if !layout.has_full_copies {
            cell.free_on_all_nodes([chunk_id(1)]);
        }

        cell.take_read_chunk_ids();
        cell
    }

    fn node_for_shard(&self, number: usize) -> NodeId {
        self.store.replica_nodes(shard(number))[0].node
    }

    fn store_for_shard(&self, number: usize) -> &Arc<LocalStore> {
        &self.nodes[&self.node_for_shard(number)].0
    }

    fn free_on_all_nodes(&self, ids: impl IntoIterator<Item = ChunkId>) {
        let ids = Vec::from_iter(ids);
        for (local_store, _) in self.nodes.values() {
            local_store.free_chunks(&ids);
        }
    }

    /// Stores shard `number` on the node to which shard `other_shard_number` is assigned.
    async fn store_shard_on_node_of(&self, number: usize, other_shard_number: usize) {
        let payload = Payload::with_crcs(encode(chunk_id(1), SCHEME, &chunk_data(1, CHUNK_LEN)).remove(number));
        let record = Chunk { id: shard(number), account: account(), payload };
        self.store_for_shard(other_shard_number).put(record, deadline()).await.expect("stored");
    }

    fn take_read_chunk_ids(&self) -> Vec<ChunkId> {
        take(&mut *self.network.read_chunk_ids.lock())
    }

    async fn erasure_code(&self, len: u32) -> Result<(), ErasureCodeError> {
        self.store
            .erasure_code(RepairRequest { chunk_len: len, ..repair_request() }, SCHEME, IoClass::Background, deadline())
            .await
    }

    /// Rebuilds the given shards, and returns whether each was stored.
    async fn rebuild(&self, numbers: &[usize]) -> Result<Vec<bool>, ChunkRepairError> {
        let results =
            self.store.rebuild_shards(repair_request(), SCHEME, numbers, IoClass::Background, deadline()).await?;
        Ok(results.iter().map(Result::is_ok).collect())
    }

    /// Reads a range of the chunk, and panics if the bytes are wrong.
    async fn read(&self, range: Range<u32>) -> Result<(), GetError> {
        let actual = self.store.get(chunk_id(1), range.clone(), deadline()).await?;
        assert!(
            actual == chunk_data(1, CHUNK_LEN).slice(range.start as usize..range.end as usize),
            "wrong bytes in {range:?}"
        );
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn healthy_read_fetches_only_shards_in_its_range() {
    let cell = TestCell::new(SHARDS_ONLY).await;
    for (range, numbers) in [
        (0..CHUNK_LEN, 0..5),
        (SHARD_BODY_LEN..SHARD_BODY_LEN * 2, 1..2),
        (SHARD_BODY_LEN - 1..SHARD_BODY_LEN + 1, 0..2),
        (CHUNK_LEN - 1..CHUNK_LEN, 4..5),
    ] {
        cell.read(range).await.expect("read");
        assert_eq!(cell.take_read_chunk_ids(), numbers.map(shard).collect::<Vec<_>>());
    }
    assert!(
        matches!(cell.read(1..CHUNK_LEN + 1).await, Err(GetError::InvalidRange { len: CHUNK_LEN, .. })),
        "the padding cannot be read"
    );
}

#[tokio::test(start_paused = true)]
async fn any_four_lost_shards_are_reconstructed_and_rebuilt() {
    let cell = TestCell::new(SHARDS_ONLY).await;
    for shard_mask in (0..512_u32).filter(|shard_mask| shard_mask.count_ones() == 4) {
        let lost_shards: Vec<_> = (0..9_usize).filter(|number| shard_mask & (1_u32 << *number) != 0).collect();
        cell.free_on_all_nodes(lost_shards.iter().copied().map(shard));
        assert_eq!(cell.read(0..CHUNK_LEN).await, Ok(()), "{lost_shards:?}");
        assert_eq!(cell.rebuild(&lost_shards).await, Ok(vec![true; 4]));
    }

    cell.free_on_all_nodes([0, 1].map(shard));
    cell.network.remove(cell.node_for_shard(0));
    assert_eq!(cell.rebuild(&[0, 1]).await, Ok(vec![false, true]));
}

#[tokio::test(start_paused = true)]
async fn range_reads_of_one_chunk_share_one_reconstruction() {
    let cell = TestCell::new(SHARDS_ONLY).await;
    cell.free_on_all_nodes([shard(0)]);
    assert_eq!(tokio::join!(cell.read(0..10), cell.read(10..20)), (Ok(()), Ok(())));
    cell.read(20..CHUNK_LEN).await.expect("read");
    assert_eq!(cell.take_read_chunk_ids().into_iter().filter(|read| *read != shard(0)).count(), SCHEME.data_shards());
    assert_eq!(cell.store.repair_queue().list()[0].chunk_id, shard(0));
}

#[tokio::test(start_paused = true)]
async fn reconstruction_is_cached_until_all_ranges_are_read_in_any_order() {
    let cell = TestCell::new(SHARDS_ONLY).await;
    cell.free_on_all_nodes([shard(0)]);
    cell.read(0..10).await.expect("read");
    cell.take_read_chunk_ids();
    for (range, expected_reads) in
        [(SHARD_BODY_LEN + 1..CHUNK_LEN, 0), (10..SHARD_BODY_LEN + 1, 0), (CHUNK_LEN - 1..CHUNK_LEN, 1)]
    {
        cell.read(range).await.expect("read");
        assert_eq!(cell.take_read_chunk_ids().len(), expected_reads);
    }
}

#[tokio::test(start_paused = true)]
async fn range_read_waits_for_running_reconstruction_unless_it_fails_or_is_slow() {
    for (delay, succeeds, expected_reads) in
        [(READ_HEDGE_DELAY / 2, true, 0), (READ_HEDGE_DELAY / 2, false, 1), (READ_HEDGE_DELAY * 2, true, 1)]
    {
        let cell = TestCell::new(SHARDS_ONLY).await;
        let shared_reconstruction =
            cell.store.inner.reconstruction_cache.get_or_insert(SHARDS_AND_COPIES.stripe(chunk_id(1)), deadline());
        let reconstruction = shared_reconstruction.get_or_try_init(|| async move {
            tokio::time::sleep(delay).await;
            succeeds.then(|| vec![chunk_data(1, CHUNK_LEN)]).ok_or(())
        });
        assert_eq!(tokio::join!(reconstruction, cell.read(0..10)).1, Ok(()));
        assert_eq!(cell.take_read_chunk_ids().len(), expected_reads);
    }
}

#[tokio::test(start_paused = true)]
async fn encoding_reads_local_copy_even_while_other_reads_use_it() {
    let cell = TestCell::new(SHARDS_AND_COPIES).await;
    let mut members = cell.store.replica_nodes(chunk_id(1));
    members[0].node = cell.store.node();
    cell.store.set_topology(Topology::new(members));
    cell.store.local_store().put(chunk(1, CHUNK_LEN), deadline()).await.expect("stored");
    let _other_read = cell.store.inner.repair_read_counts.start_read(cell.store.node());
    let (source, _) =
        cell.store.find_copy(repair_request(), None, IoClass::Background, deadline()).await.expect("found");
    assert_eq!(source.node, cell.store.node());
}

#[tokio::test(start_paused = true)]
async fn reads_of_shards_stop_waiting_for_an_az_that_hangs() {
    let cell = TestCell::new(SHARDS_ONLY).await;
    *cell.network.hung_nodes.lock() = [0, 3, 6].map(|number| cell.node_for_shard(number)).to_vec();
    advance(PEER_BREAKER_OPEN_DURATION).await;
    for _ in 0..PEER_FAILURES_MAX {
        assert_eq!(timeout(READ_HEDGE_DELAY * 3, cell.read(0..CHUNK_LEN)).await, Ok(Ok(())));
    }
    assert_eq!(timeout(READ_HEDGE_DELAY / 2, cell.read(0..CHUNK_LEN)).await, Ok(Ok(())));
}

#[tokio::test(start_paused = true)]
async fn wrong_shard_is_rejected_and_counts_as_damaged_if_stored() {
    let cell = TestCell::new(SHARDS_ONLY).await;
    let local_store = cell.store_for_shard(0);
    let valid_shards = encode(chunk_id(1), SCHEME, &chunk_data(1, CHUNK_LEN));
    let mut flipped_shard = valid_shards[0].to_vec();
    flipped_shard[3] ^= 1;

    for (bad_shard, is_found_by_scrub) in
        [(valid_shards[1].clone(), false), (flipped_shard.into(), true), (valid_shards[0].slice(..5), true)]
    {
        let bad_shard = Chunk { id: shard(0), account: account(), payload: Payload::with_crcs(bad_shard) };
        cell.free_on_all_nodes([shard(0)]);
        assert!(matches!(local_store.put(bad_shard.clone(), deadline()).await, Err(ReplicaWriteError::Protocol(_))));
        local_store.first_disk().append_record(bad_shard, None, deadline()).await.expect("stored");
        if is_found_by_scrub {
            assert!(matches!(local_store.verify(shard(0), deadline()).await, Ok(CopyHealth::Damaged { .. })));
        } else {
            assert_eq!(cell.read(0..CHUNK_LEN).await, Ok(()));
            assert_eq!(cell.store.repair_queue().list()[0].chunk_id, shard(0));
        }

        assert!(!local_store.has_chunk(shard(0)));
        assert_eq!(cell.rebuild(&[0]).await, Ok(vec![true]));
    }
}

#[tokio::test(start_paused = true)]
async fn whole_chunk_read_skips_data_shard_encoded_from_other_bytes() {
    let cell = TestCell::new(SHARDS_ONLY).await;
    cell.free_on_all_nodes([shard(2)]);
    let payload = Payload::with_crcs(encode(chunk_id(1), SCHEME, &chunk_data(2, CHUNK_LEN)).remove(2));
    cell.store_for_shard(2).put(Chunk { id: shard(2), account: account(), payload }, deadline()).await.expect("stored");
    assert_eq!(cell.read(0..CHUNK_LEN).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn read_with_too_few_reachable_shards_queues_a_repair() {
    let cell = TestCell::new(SHARDS_ONLY).await;
    (0..5).for_each(|number| cell.network.remove(cell.node_for_shard(number)));
    assert!(matches!(cell.read(0..CHUNK_LEN).await, Err(GetError::Unavailable { .. })));
    assert!(!cell.store.repair_queue().is_empty() && !cell.store.repair_queue().is_lost(chunk_id(1)));
}

#[tokio::test(start_paused = true)]
async fn reconstruction_leaves_out_wrong_parity_with_a_valid_trailer() {
    let cell = TestCell::new(SHARDS_ONLY).await;
    cell.free_on_all_nodes([0, 5].map(shard));
    let body = chunk_data(2, SHARD_BODY_LEN).to_vec();
    let trailer = SHARDS_AND_COPIES.stripe(chunk_id(1)).trailer(
        5,
        crc_fast::crc32_iscsi(&chunk_data(1, CHUNK_LEN)),
        crc_fast::crc32_iscsi(&body),
    );

    let bad_shard =
        Chunk { id: shard(5), account: account(), payload: Payload::with_crcs([body, trailer].concat().into()) };
    cell.store_for_shard(5).put(bad_shard, deadline()).await.expect("stored");
    assert_eq!(cell.read(0..CHUNK_LEN).await, Ok(()));
    cell.free_on_all_nodes([6, 7, 8].map(shard));
    assert!(matches!(cell.read(0..CHUNK_LEN).await, Err(GetError::Unavailable { .. })));
}

#[tokio::test(start_paused = true)]
async fn node_with_stale_index_still_reads_an_erasure_coded_chunk() {
    let cell = TestCell::new(SHARDS_ONLY).await;
    *cell.index.local_layout.lock() = None;
    assert_eq!(cell.read(0..CHUNK_LEN).await, Ok(()));
    let target = cell.store.replica_nodes(chunk_id(1)).remove(0);
    assert_eq!(cell.store.repair(repair_request(), &target, IoClass::Background, deadline()).await, Ok(()));
    assert!(!cell.store.repair_queue().is_lost(chunk_id(1)) && !cell.nodes[&target.node].0.has_chunk(chunk_id(1)));
    *cell.index.linearizable_layout.lock() = None;
    assert!(matches!(cell.read(0..CHUNK_LEN).await, Err(GetError::Unavailable { .. })));
}

#[tokio::test(start_paused = true)]
async fn erasure_coded_chunk_is_lost_only_if_shards_are_confirmed_missing() {
    let cell = TestCell::new(SHARDS_ONLY).await;
    cell.free_on_all_nodes((0..5).map(shard));
    cell.store_shard_on_node_of(0, 3).await;
    assert_eq!(cell.read(0..CHUNK_LEN).await, Ok(()), "a shard is found on another node of its AZ");
    cell.free_on_all_nodes([shard(0)]);
    cell.network.remove(cell.node_for_shard(0));
    assert!(matches!(cell.read(0..CHUNK_LEN).await, Err(GetError::Unavailable { .. })));
    assert!(matches!(cell.rebuild(&[1]).await, Err(ChunkRepairError::SourceUnavailable(_))));
    assert!(!cell.store.repair_queue().is_lost(chunk_id(1)));

    cell.network.add(cell.node_for_shard(0), Arc::clone(cell.store_for_shard(0)));
    assert!(matches!(cell.read(0..CHUNK_LEN).await, Err(GetError::Missing { .. })));
    assert!(matches!(cell.rebuild(&[1]).await, Err(ChunkRepairError::NoIntactCopy(_))));
    assert!(cell.store.repair_queue().is_lost(chunk_id(1)));

    let restore = |seed| cell.store.restore_lost_chunk(chunk_id(1), account(), chunk_data(seed, CHUNK_LEN), deadline());
    assert_eq!((restore(2).await, restore(1).await), (Err(PutError::ContentConflict), Ok(())));
    assert_eq!(cell.read(0..CHUNK_LEN).await, Ok(()));
    (0..4).for_each(|number| cell.network.remove(cell.node_for_shard(number)));
    assert!(matches!(restore(1).await, Err(PutError::NotEnoughReplicas { durable: 5, needed: 6, .. })));
}

#[tokio::test(start_paused = true)]
async fn copies_and_shards_can_be_rebuilt_from_each_other() {
    let cell = TestCell::new(SHARDS_AND_COPIES).await;
    cell.free_on_all_nodes((0..9).map(shard));
    assert_eq!(cell.read(0..CHUNK_LEN).await, Ok(()));
    assert_eq!(cell.rebuild(&[4, 5, 6, 7, 8]).await, Ok(vec![true; 5]));
    cell.free_on_all_nodes([chunk_id(1)]);

    let target = cell.store.replica_nodes(chunk_id(1)).remove(0);
    assert_eq!(cell.store.repair(repair_request(), &target, IoClass::Background, deadline()).await, Ok(()));
    cell.free_on_all_nodes((0..9).map(shard));
    assert_eq!(cell.read(0..CHUNK_LEN).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn encoding_succeeds_only_if_every_shard_is_intact_on_disk() {
    let cell = TestCell::new(SHARDS_AND_COPIES).await;
    assert_eq!(cell.erasure_code(64 << 10).await, Err(ErasureCodeError::ChunkLongerThanDeclared { len: 64 << 10 }));
    let (local_store, disk) = &cell.nodes[&cell.node_for_shard(8)];
    let location = local_store.first_disk().components.chunk_index.get(shard(8)).expect("stored");
    disk.flip_bit_on_medium_only(&location.extent_id.to_string(), (location.offset() as usize + 1_000) * 8);
    assert!(matches!(
        cell.erasure_code(CHUNK_LEN).await,
        Err(ErasureCodeError::ReadBackFailed { error: ReplicaReadError::Damaged(_), .. })
    ));

    assert_eq!(cell.erasure_code(CHUNK_LEN).await, Ok(()));
    cell.network.remove(cell.node_for_shard(8));
    assert!(matches!(cell.erasure_code(CHUNK_LEN).await, Err(ErasureCodeError::WriteFailed { .. })));
}
