//! Rebuilds the shards of coded chunks, in simulated time.

use super::{
    plan::plan,
    round::{Round, Tally},
};
use crate::{
    census::enqueue::Enqueuer,
    figures::Figures,
    redundancy::Losses,
    slow_cell::{LEN, SlowCell, account, id},
    survey::{Holders, Survey},
};
use async_trait::async_trait;
use bulkhead_cell_chunks::{
    ChunkId, RepairRequest,
    erasure::{Layout, Layouts, shard_len},
    pace::Class,
    repairs::MissingChunk,
};
use bulkhead_model::erasure::Scheme;
use std::sync::Arc;
use tokio::time::Instant;

const SCHEME: Scheme = Scheme::FivePlusFour;
/// The number of the only replicated chunk. The chunks before it have only shards.
const REPLICATED: u64 = 3;

struct FixedLayouts;

#[async_trait]
impl Layouts for FixedLayouts {
    fn local(&self, chunk: ChunkId) -> Result<Option<Layout>, String> {
        Ok((chunk < id(REPLICATED)).then_some(Layout { scheme: SCHEME, len: LEN, has_copies: false }))
    }

    async fn confirmed(&self, chunk: ChunkId, _deadline: Instant) -> Result<Option<Layout>, String> {
        self.local(chunk)
    }
}

fn request(chunk: ChunkId) -> RepairRequest {
    RepairRequest { chunk, account: account(), len: LEN }
}

/// Starts a cell, and returns it with the figures and the enqueuer of its first node.
async fn start() -> (SlowCell, Arc<Figures>, Enqueuer) {
    let cell = SlowCell::start(REPLICATED + 1).await;
    let figures = Arc::<Figures>::default();
    let coded: Vec<_> = (0..REPLICATED).map(id).collect();
    for chunk in &coded {
        cell.stores[0].code(request(*chunk), SCHEME, Class::Urgent, cell.deadline()).await.expect("coded");
    }
    for store in &cell.stores {
        store.set_layouts(Arc::new(FixedLayouts));
        store.local().free(&coded);
    }
    let enqueuer = Enqueuer::new(cell.stores[0].clone(), Arc::clone(&figures), cell.env.clock.clone());
    (cell, figures, enqueuer)
}

/// Removes `count` shards of a chunk from a node, and returns them.
fn lose(cell: &SlowCell, node: usize, chunk: u64, count: usize) -> Vec<ChunkId> {
    let local = cell.stores[node].local();
    let shards: Vec<_> = id(chunk).shards(SCHEME).filter(|shard| local.has(*shard)).take(count).collect();
    assert_eq!(local.free(&shards).chunks, count as u64);
    shards
}

fn queued(cell: &SlowCell, node: usize) -> Vec<(MissingChunk, RepairRequest)> {
    cell.stores[node].repairs().list().into_iter().map(|copy| (copy, request(copy.chunk))).collect()
}

async fn round(cell: &SlowCell, node: usize, figures: &Figures) -> Tally {
    Round::new(&cell.stores[node], figures, &cell.env.clock, &|_| u64::MAX).run(&queued(cell, node)).await
}

#[tokio::test(start_paused = true)]
async fn shards_and_copies_are_repaired_in_the_order_of_their_margin() {
    let (cell, figures, mut enqueuer) = start().await;
    let store = &cell.stores[0];
    let clock = &cell.env.clock;
    let missing = [lose(&cell, 0, 0, 1), lose(&cell, 0, 1, 2), lose(&cell, 0, 2, 1), vec![id(REPLICATED)]].concat();
    lose(&cell, 1, 2, 3);
    store.local().free(&[id(REPLICATED)]);
    assert_eq!((enqueuer.urgent(&missing).await, queued(&cell, 0)[0].0.chunk.whole()), (4, id(2)));
    enqueuer.all(&missing, 0).await;

    let topology = store.topology().expect("known");
    let survey = Survey::with_siblings(store, &topology, &missing, clock).await;
    let tasks = plan(&queued(&cell, 0), &survey, &topology).tasks;
    let order: Vec<_> = tasks.iter().map(|task| (task.wanted.chunk.blob, task.spare, task.ids.len())).collect();
    assert_eq!(order, [(2, Some(0), 1), (3, Some(1), 1), (1, Some(2), 2), (0, Some(3), 1)]);
    let holders = |survey: &Survey| survey.copies(missing[0], &store.placed_on(missing[0]));
    assert_eq!((holders(&survey), holders(&Survey::default())), (Holders::TooFew, Holders::Unknown));

    assert_eq!((round(&cell, 0, &figures).await.made, store.repairs().here()), (5, 0));
    assert_eq!(figures.snapshot().repair.bytes, u64::from(LEN + 4 * shard_len(SCHEME, LEN)));
    assert_eq!(holders(&Survey::of(store, [missing[0]].into(), clock).await), Holders::All);
    // The read needs both rebuilt shards.
    lose(&cell, 1, 1, 3);
    lose(&cell, 2, 1, 1);
    assert_eq!(store.get(id(1), 0..LEN, cell.deadline()).await.expect("read"), vec![7_u8; LEN as usize]);
}

#[tokio::test(start_paused = true)]
async fn a_chunk_with_too_few_shards_is_reported_as_lost_until_it_is_restored() {
    let (cell, figures, mut enqueuer) = start().await;
    let store = &cell.stores[0];
    lose(&cell, 1, 0, 3);
    enqueuer.all(&lose(&cell, 0, 0, 2), 0).await;
    for _ in 0..2 {
        assert_eq!(round(&cell, 0, &figures).await.made, 0);
        assert_eq!((store.repairs().lost(), store.repairs().here()), (vec![(id(0), false)], 0));
    }
    cell.stores[2].restore(id(0), account(), vec![7; LEN as usize].into(), cell.deadline()).await.expect("restored");
    round(&cell, 0, &figures).await;
    assert_eq!((store.repairs().lost(), store.repairs().len()), (vec![], 0));
}

#[tokio::test(start_paused = true)]
async fn a_shard_without_a_disk_counts_as_missing_but_takes_no_room_in_the_queue() {
    let (cell, figures, mut enqueuer) = start().await;
    let store = &cell.stores[0];
    let local = cell.stores[0].local();
    let shard = lose(&cell, 0, 0, 1)[0];
    for disk in local.disks().iter().filter(|disk| !shard.shards(SCHEME).any(|sibling| disk.has(sibling))) {
        local.take_out(disk.path(), bulkhead_cell_chunks::Outage::Failed("removed".into())).expect("a known disk");
    }
    enqueuer.all(&[shard], 10).await;
    assert_eq!(figures.redundancy.lock().blocked_so_far.map(|blocked| (blocked.shards, blocked.bytes)), Some((1, 10)));
    assert!(store.repairs().is_empty());

    // Readers report the shard after a census that found nothing.
    let later = Figures::default();
    later.census_ended(cell.env.clock.wall(), store.topology());
    later.redundancy.lock().queued = Some(Losses::of(store));
    for node in [0, 1] {
        cell.stores[node].repairs().add(MissingChunk { chunk: shard, node: store.node() });
        let Tally { made, failed, .. } = round(&cell, node, &later).await;
        assert_eq!((made, failed, cell.stores[node].repairs().len()), (0, 0, 0));
    }
    assert_eq!(later.missing_copies(store), Some(1));
    assert_eq!(later.repair_outlook(store, cell.env.clock.now()).seconds_left, None);

    lose(&cell, 1, 0, 3);
    lose(&cell, 2, 0, 1);
    enqueuer.all(&[shard], 10).await;
    round(&cell, 0, &figures).await;
    assert_eq!(store.repairs().lost(), [(id(0), false)]);
}

#[tokio::test(start_paused = true)]
async fn a_chunk_that_needs_a_disk_that_is_out_is_unavailable_but_not_lost() {
    let (cell, figures, mut enqueuer) = start().await;
    let store = &cell.stores[0];
    let local = cell.stores[0].local();
    let disks = local.disks();
    let shard_on = |bay: usize| Some((id(0).shards(SCHEME).find(|shard| disks[bay].has(*shard))?, bay));
    let (shard, bay) = (1..disks.len()).find_map(shard_on).expect("a disk with a shard");
    cell.drives[0][bay].set_hung(true);
    assert!(local.read(shard, 0..1, cell.deadline()).await.is_err());
    cell.until(|| !disks[bay].is_in_service()).await;
    lose(&cell, 1, 0, 3);
    lose(&cell, 2, 0, 1);
    enqueuer.all(&[shard], 0).await;
    for _ in 0..2 {
        round(&cell, 0, &figures).await;
        assert_eq!((Vec::from_iter(store.repairs().unavailable()), store.repairs().lost()), (vec![id(0)], vec![]));
    }
    cell.stores[2].restore(id(0), account(), vec![7; LEN as usize].into(), cell.deadline()).await.expect("restored");
    round(&cell, 0, &figures).await;
    assert!(store.repairs().unavailable().is_empty());
}
