//! Coded chunks on nine nodes, in simulated time. A tenth store without chunks makes the calls, so all are observed.

use super::{CodeError, Layout, Layouts, encode};
use crate::{
    ChunkId, ChunkRepairError, ChunkStore, GetError, Health, LocalStore, NodeError, PutError, ReadError, RepairRequest,
    Topology,
    disk::FaultyDisk,
    pace::Class,
    payload::{Blocks, Chunk, Payload},
    remote::{Loopback, Remote},
    tests::{account, bytes, chunk, config, deadline, disk, id},
};
use async_trait::async_trait;
use bulkhead_cell_limits::{PEER_BREAKER_OPEN, PEER_FAILURES_MAX, READ_HEDGE};
use bulkhead_model::{NodeId, Timestamp, api::cell::Member, erasure::Scheme};
use bulkhead_service::{
    Env,
    env::{Clock, Rng, SimulatedDelay},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, future::pending, mem::take, ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, advance, timeout};

const SCHEME: Scheme = Scheme::FivePlusFour;
const PIECE: u32 = 14_000;
const LEN: u32 = 5 * PIECE - 2;
const CODED: Layout = Layout { scheme: SCHEME, len: LEN, has_copies: true };
const SHARDS_ONLY: Layout = Layout { has_copies: false, ..CODED };

/// The network and the index.
#[derive(Default)]
struct World {
    nodes: Loopback,
    hanging: Mutex<Vec<NodeId>>,
    reads: Mutex<Vec<ChunkId>>,
    local: Mutex<Option<Layout>>,
    /// `None` while there is no quorum.
    confirmed: Mutex<Option<Layout>>,
}

#[async_trait]
impl Remote for World {
    async fn correct(&self, peer: &Member, chunk: &Chunk, deadline: Instant) -> Result<(), NodeError> {
        self.nodes.correct(peer, chunk, deadline).await
    }

    async fn put(&self, peer: &Member, chunk: &Chunk, class: Class, deadline: Instant) -> Result<(), NodeError> {
        self.nodes.put(peer, chunk, class, deadline).await
    }

    async fn get(
        &self,
        peer: &Member,
        id: ChunkId,
        range: Range<u32>,
        class: Class,
        deadline: Instant,
    ) -> Result<Blocks, ReadError> {
        self.reads.lock().push(id);
        let hangs = self.hanging.lock().contains(&peer.node);
        if hangs { pending().await } else { self.nodes.get(peer, id, range, class, deadline).await }
    }

    async fn verify(&self, peer: &Member, id: ChunkId, class: Class, deadline: Instant) -> Result<(), ReadError> {
        self.nodes.verify(peer, id, class, deadline).await
    }

    async fn held(&self, peer: &Member, ids: &[ChunkId], deadline: Instant) -> Result<Vec<bool>, ReadError> {
        self.nodes.held(peer, ids, deadline).await
    }
}

#[async_trait]
impl Layouts for World {
    fn local(&self, _id: ChunkId) -> Result<Option<Layout>, String> {
        Ok(*self.local.lock())
    }

    async fn confirmed(&self, _id: ChunkId, _deadline: Instant) -> Result<Option<Layout>, String> {
        self.confirmed.lock().map(Some).ok_or_else(|| "no quorum".to_owned())
    }
}

struct Cell {
    world: Arc<World>,
    nodes: BTreeMap<NodeId, (Arc<LocalStore>, FaultyDisk)>,
    store: ChunkStore,
}

fn wanted() -> RepairRequest {
    RepairRequest { chunk: id(1), account: account(), len: LEN }
}

fn shard(number: usize) -> ChunkId {
    id(1).shard(SCHEME, number)
}

impl Cell {
    /// A cell with one coded chunk.
    async fn new(layout: Layout) -> Self {
        let rng = Rng::from_seed(1);
        let env = Env::simulated(Clock::manual(Timestamp(1)), rng.clone(), SimulatedDelay::new(rng, Duration::ZERO));
        let world = Arc::new(World::default());
        let mut nodes = BTreeMap::new();
        let mut members = Vec::new();
        for (node, az) in (1..=9).zip(["az-a", "az-b", "az-c"].repeat(3)) {
            let disk = disk(node);
            let local = Arc::new(LocalStore::open(config(node), Arc::new(disk.clone()), &env).await.expect("opens"));
            world.nodes.add(NodeId(node), Arc::clone(&local));
            nodes.insert(NodeId(node), (local, disk));
            members.push(Member {
                node: NodeId(node),
                az: az.parse().expect("a label"),
                peer: ([127, 0, 0, 1], 1).into(),
            });
        }
        let store = ChunkStore::open(config(10), Arc::new(disk(10)), world.clone(), env).await.expect("opens");
        store.set_topology(Topology::new(members));
        store.set_layouts(world.clone());
        let cell = Self { world, nodes, store };
        for member in cell.store.placed_on(id(1)) {
            cell.nodes[&member.node].0.put(chunk(1, LEN), deadline()).await.expect("stored");
        }
        cell.code(LEN).await.expect("coded");
        *cell.world.local.lock() = Some(layout);
        *cell.world.confirmed.lock() = Some(layout);
        if !layout.has_copies {
            cell.free([id(1)]);
        }
        cell.take_reads();
        cell
    }

    fn node_of(&self, number: usize) -> NodeId {
        self.store.placed_on(shard(number))[0].node
    }

    fn holder(&self, number: usize) -> &Arc<LocalStore> {
        &self.nodes[&self.node_of(number)].0
    }

    fn free(&self, ids: impl IntoIterator<Item = ChunkId>) {
        let ids = Vec::from_iter(ids);
        for (local, _) in self.nodes.values() {
            local.free(&ids);
        }
    }

    /// Stores shard `number` on the node of shard `place`.
    async fn plant(&self, number: usize, place: usize) {
        let payload = Payload::seal(encode(id(1), SCHEME, &bytes(1, LEN)).remove(number));
        let record = Chunk { id: shard(number), account: account(), payload };
        self.holder(place).put(record, deadline()).await.expect("stored");
    }

    fn take_reads(&self) -> Vec<ChunkId> {
        take(&mut *self.world.reads.lock())
    }

    async fn code(&self, len: u32) -> Result<(), CodeError> {
        self.store.code(RepairRequest { len, ..wanted() }, SCHEME, Class::Background, deadline()).await
    }

    /// Returns whether each shard was stored.
    async fn rebuild(&self, numbers: &[usize]) -> Result<Vec<bool>, ChunkRepairError> {
        let stored = self.store.rebuild(wanted(), SCHEME, numbers, Class::Background, deadline()).await?;
        Ok(stored.iter().map(Result::is_ok).collect())
    }

    /// Panics on wrong bytes.
    async fn read(&self, range: Range<u32>) -> Result<(), GetError> {
        let read = self.store.get(id(1), range.clone(), deadline()).await?;
        assert!(read == bytes(1, LEN).slice(range.start as usize..range.end as usize), "wrong bytes in {range:?}");
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_healthy_read_touches_only_the_shards_of_its_range() {
    let cell = Cell::new(SHARDS_ONLY).await;
    for (range, numbers) in
        [(0..LEN, 0..5), (PIECE..PIECE * 2, 1..2), (PIECE - 1..PIECE + 1, 0..2), (LEN - 1..LEN, 4..5)]
    {
        cell.read(range).await.expect("read");
        assert_eq!(cell.take_reads(), numbers.map(shard).collect::<Vec<_>>());
    }
    assert!(matches!(cell.read(1..LEN + 1).await, Err(GetError::Range { len: LEN, .. })), "padding is not data");
}

#[tokio::test(start_paused = true)]
async fn any_four_lost_shards_are_reconstructed_and_rebuilt() {
    let cell = Cell::new(SHARDS_ONLY).await;
    for set in (0..512_u32).filter(|set| set.count_ones() == 4) {
        let lost: Vec<_> = (0..9_usize).filter(|number| set & (1_u32 << *number) != 0).collect();
        cell.free(lost.iter().copied().map(shard));
        assert_eq!(cell.read(0..LEN).await, Ok(()), "{lost:?}");
        assert_eq!(cell.rebuild(&lost).await, Ok(vec![true; 4]));
    }
    cell.free([0, 1].map(shard));
    cell.world.nodes.remove(cell.node_of(0));
    assert_eq!(cell.rebuild(&[0, 1]).await, Ok(vec![false, true]));
}

#[tokio::test(start_paused = true)]
async fn the_slices_of_a_download_share_one_reconstruction() {
    let cell = Cell::new(SHARDS_ONLY).await;
    cell.free([shard(0)]);
    assert_eq!(tokio::join!(cell.read(0..10), cell.read(10..20)), (Ok(()), Ok(())));
    cell.read(20..LEN).await.expect("read");
    assert_eq!(cell.take_reads().into_iter().filter(|read| *read != shard(0)).count(), SCHEME.data());
    assert_eq!(cell.store.repairs().list()[0].chunk, shard(0));
}

#[tokio::test(start_paused = true)]
async fn a_reconstruction_is_kept_until_all_slices_are_read_in_any_order() {
    let cell = Cell::new(SHARDS_ONLY).await;
    cell.free([shard(0)]);
    cell.read(0..10).await.expect("read");
    cell.take_reads();
    for (range, reads) in [(PIECE + 1..LEN, 0), (10..PIECE + 1, 0), (LEN - 1..LEN, 1)] {
        cell.read(range).await.expect("read");
        assert_eq!(cell.take_reads().len(), reads);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slice_waits_for_a_running_reconstruction_unless_it_fails_or_is_slow() {
    for (delay, succeeds, reads) in [(READ_HEDGE / 2, true, 0), (READ_HEDGE / 2, false, 1), (READ_HEDGE * 2, true, 1)] {
        let cell = Cell::new(SHARDS_ONLY).await;
        let result = cell.store.shared.reconstructions.share(CODED.stripe(id(1)), deadline());
        let running = result.get_or_try_init(|| async move {
            tokio::time::sleep(delay).await;
            succeeds.then(|| vec![bytes(1, LEN)]).ok_or(())
        });
        assert_eq!(tokio::join!(running, cell.read(0..10)).1, Ok(()));
        assert_eq!(cell.take_reads().len(), reads);
    }
}

#[tokio::test(start_paused = true)]
async fn coding_reads_the_local_copy_even_while_other_reads_use_it() {
    let cell = Cell::new(CODED).await;
    let mut members = cell.store.placed_on(id(1));
    members[0].node = cell.store.node();
    cell.store.set_topology(Topology::new(members));
    cell.store.local().put(chunk(1, LEN), deadline()).await.expect("stored");
    let _other = cell.store.shared.sources.begin(cell.store.node());
    let (source, _) = cell.store.find_copy(wanted(), None, Class::Background, deadline()).await.expect("found");
    assert_eq!(source.node, cell.store.node());
}

#[tokio::test(start_paused = true)]
async fn reads_of_shards_stop_waiting_for_an_az_that_hangs() {
    let cell = Cell::new(SHARDS_ONLY).await;
    *cell.world.hanging.lock() = [0, 3, 6].map(|number| cell.node_of(number)).to_vec();
    advance(PEER_BREAKER_OPEN).await;
    for _ in 0..PEER_FAILURES_MAX {
        assert_eq!(timeout(READ_HEDGE * 3, cell.read(0..LEN)).await, Ok(Ok(())));
    }
    assert_eq!(timeout(READ_HEDGE / 2, cell.read(0..LEN)).await, Ok(Ok(())));
}

#[tokio::test(start_paused = true)]
async fn a_wrong_shard_is_refused_and_a_stored_one_counts_as_damaged() {
    let cell = Cell::new(SHARDS_ONLY).await;
    let holder = cell.holder(0);
    let good = encode(id(1), SCHEME, &bytes(1, LEN));
    let mut flipped = good[0].to_vec();
    flipped[3] ^= 1;
    for (wrong, is_scrubbed) in [(good[1].clone(), false), (flipped.into(), true), (good[0].slice(..5), true)] {
        let wrong = Chunk { id: shard(0), account: account(), payload: Payload::seal(wrong) };
        cell.free([shard(0)]);
        assert!(matches!(holder.put(wrong.clone(), deadline()).await, Err(NodeError::Protocol(_))));
        holder.first().store(wrong, None, deadline()).await.expect("stored");
        if is_scrubbed {
            assert!(matches!(holder.verify(shard(0), deadline()).await, Ok(Health::Damaged { .. })));
        } else {
            assert_eq!(cell.read(0..LEN).await, Ok(()));
            assert_eq!(cell.store.repairs().list()[0].chunk, shard(0));
        }
        assert!(!holder.has(shard(0)));
        assert_eq!(cell.rebuild(&[0]).await, Ok(vec![true]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_whole_read_leaves_out_a_data_shard_that_was_coded_from_other_bytes() {
    let cell = Cell::new(SHARDS_ONLY).await;
    cell.free([shard(2)]);
    let payload = Payload::seal(encode(id(1), SCHEME, &bytes(2, LEN)).remove(2));
    cell.holder(2).put(Chunk { id: shard(2), account: account(), payload }, deadline()).await.expect("stored");
    assert_eq!(cell.read(0..LEN).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_read_that_reaches_too_few_shards_reports_the_chunk_to_repair() {
    let cell = Cell::new(SHARDS_ONLY).await;
    (0..5).for_each(|number| cell.world.nodes.remove(cell.node_of(number)));
    assert!(matches!(cell.read(0..LEN).await, Err(GetError::Unavailable { .. })));
    assert!(!cell.store.repairs().is_empty() && !cell.store.repairs().is_lost(id(1)));
}

#[tokio::test(start_paused = true)]
async fn reconstruction_leaves_out_wrong_parity_with_a_valid_trailer() {
    let cell = Cell::new(SHARDS_ONLY).await;
    cell.free([0, 5].map(shard));
    let piece = bytes(2, PIECE).to_vec();
    let trailer = CODED.stripe(id(1)).trailer(5, crc_fast::crc32_iscsi(&bytes(1, LEN)), crc_fast::crc32_iscsi(&piece));
    let wrong = Chunk { id: shard(5), account: account(), payload: Payload::seal([piece, trailer].concat().into()) };
    cell.holder(5).put(wrong, deadline()).await.expect("stored");
    assert_eq!(cell.read(0..LEN).await, Ok(()));
    cell.free([6, 7, 8].map(shard));
    assert!(matches!(cell.read(0..LEN).await, Err(GetError::Unavailable { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_index_is_behind_still_reads_a_coded_chunk() {
    let cell = Cell::new(SHARDS_ONLY).await;
    *cell.world.local.lock() = None;
    assert_eq!(cell.read(0..LEN).await, Ok(()));
    let target = cell.store.placed_on(id(1)).remove(0);
    assert_eq!(cell.store.repair(wanted(), &target, Class::Background, deadline()).await, Ok(()));
    assert!(!cell.store.repairs().is_lost(id(1)) && !cell.nodes[&target.node].0.has(id(1)));
    *cell.world.confirmed.lock() = None;
    assert!(matches!(cell.read(0..LEN).await, Err(GetError::Unavailable { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_coded_chunk_is_lost_only_if_too_few_shards_exist_for_certain() {
    let cell = Cell::new(SHARDS_ONLY).await;
    cell.free((0..5).map(shard));
    cell.plant(0, 3).await;
    assert_eq!(cell.read(0..LEN).await, Ok(()), "another node of the AZ has a shard");
    cell.free([shard(0)]);
    cell.world.nodes.remove(cell.node_of(0));
    assert!(matches!(cell.read(0..LEN).await, Err(GetError::Unavailable { .. })));
    assert!(matches!(cell.rebuild(&[1]).await, Err(ChunkRepairError::Unavailable(_))));
    assert!(!cell.store.repairs().is_lost(id(1)));

    cell.world.nodes.add(cell.node_of(0), Arc::clone(cell.holder(0)));
    assert!(matches!(cell.read(0..LEN).await, Err(GetError::Missing { .. })));
    assert!(matches!(cell.rebuild(&[1]).await, Err(ChunkRepairError::NoSource(_))));
    assert!(cell.store.repairs().is_lost(id(1)));

    let restore = |content| cell.store.restore(id(1), account(), bytes(content, LEN), deadline());
    assert_eq!((restore(2).await, restore(1).await), (Err(PutError::Conflict), Ok(())));
    assert_eq!(cell.read(0..LEN).await, Ok(()));
    (0..4).for_each(|number| cell.world.nodes.remove(cell.node_of(number)));
    assert!(matches!(restore(1).await, Err(PutError::NotEnoughReplicas { durable: 5, needed: 6, .. })));
}

#[tokio::test(start_paused = true)]
async fn copies_and_shards_replace_each_other_while_both_are_kept() {
    let cell = Cell::new(CODED).await;
    cell.free((0..9).map(shard));
    assert_eq!(cell.read(0..LEN).await, Ok(()));
    assert_eq!(cell.rebuild(&[4, 5, 6, 7, 8]).await, Ok(vec![true; 5]));
    cell.free([id(1)]);
    let target = cell.store.placed_on(id(1)).remove(0);
    assert_eq!(cell.store.repair(wanted(), &target, Class::Background, deadline()).await, Ok(()));
    cell.free((0..9).map(shard));
    assert_eq!(cell.read(0..LEN).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn coding_succeeds_only_if_every_shard_is_intact_on_the_medium() {
    let cell = Cell::new(CODED).await;
    assert_eq!(cell.code(64 << 10).await, Err(CodeError::Length { len: 64 << 10 }));
    let (local, disk) = &cell.nodes[&cell.node_of(8)];
    let at = local.first().parts.index.get(shard(8)).expect("stored");
    disk.flip_medium(&at.extent.to_string(), (at.offset() as usize + 1_000) * 8);
    assert!(matches!(cell.code(LEN).await, Err(CodeError::ReadBack { error: ReadError::Damaged(_), .. })));
    assert_eq!(cell.code(LEN).await, Ok(()));
    cell.world.nodes.remove(cell.node_of(8));
    assert!(matches!(cell.code(LEN).await, Err(CodeError::Store { .. })));
}
