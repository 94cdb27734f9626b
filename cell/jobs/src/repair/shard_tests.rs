//! Tests the rebuilding of shards of erasure-coded chunks, in simulated time.

use super::{
    plan::plan_repairs,
    round::{RepairRound, RoundSummary},
};
use crate::{
    census::enqueue::RepairEnqueuer,
    chunk_survey::{ChunkSurvey, CopyStatus},
    redundancy::CensusTriggerCounters,
    slow_disk_cell::{CHUNK_LEN, SlowDiskCell, account, chunk_id},
    stats::SharedJobState,
};
use async_trait::async_trait;
use bulkhead_cell_chunks::{
    ChunkId, RepairRequest,
    erasure::{ErasureLayout, ErasureLayoutSource, shard_len},
    io_pacer::IoClass,
    repair_queue::MissingCopy,
};
use bulkhead_model::erasure::ErasureScheme;
use std::sync::Arc;
use tokio::time::Instant;

const SCHEME: ErasureScheme = ErasureScheme::FivePlusFour;
/// The number of the only replicated chunk. The chunks with lower numbers are erasure-coded and have no full copies.
const REPLICATED_CHUNK: u64 = 3;

struct FixedLayouts;

#[async_trait]
impl ErasureLayoutSource for FixedLayouts {
    fn local_layout(&self, chunk: ChunkId) -> Result<Option<ErasureLayout>, String> {
        Ok((chunk < chunk_id(REPLICATED_CHUNK)).then_some(ErasureLayout {
            scheme: SCHEME,
            chunk_len: CHUNK_LEN,
            has_full_copies: false,
        }))
    }

    async fn linearizable_layout(&self, chunk: ChunkId, _deadline: Instant) -> Result<Option<ErasureLayout>, String> {
        self.local_layout(chunk)
    }
}

fn request(chunk: ChunkId) -> RepairRequest {
    RepairRequest { chunk_id: chunk, account: account(), chunk_len: CHUNK_LEN }
}

/// Starts a cell, and returns it with the job statistics and the [`RepairEnqueuer`] of its first node.
async fn start() -> (SlowDiskCell, Arc<SharedJobState>, RepairEnqueuer) {
    let cell = SlowDiskCell::start(REPLICATED_CHUNK + 1).await;
    let stats = Arc::<SharedJobState>::default();
    let coded_chunks: Vec<_> = (0..REPLICATED_CHUNK).map(chunk_id).collect();
    for chunk in &coded_chunks {
        cell.stores[0].erasure_code(request(*chunk), SCHEME, IoClass::Urgent, cell.deadline()).await.expect("coded");
    }

    for store in &cell.stores {
        store.set_layout_source(Arc::new(FixedLayouts));
        store.local_store().free_chunks(&coded_chunks);
    }

    let enqueuer = RepairEnqueuer::new(cell.stores[0].clone(), Arc::clone(&stats), cell.env.clock.clone());
    (cell, stats, enqueuer)
}

/// Removes `count` shards of a chunk from a node, and returns them.
fn lose_shards(cell: &SlowDiskCell, node: usize, chunk_number: u64, count: usize) -> Vec<ChunkId> {
    let local_store = cell.stores[node].local_store();
    let shards: Vec<_> =
        chunk_id(chunk_number).shard_ids(SCHEME).filter(|shard| local_store.has_chunk(*shard)).take(count).collect();
    assert_eq!(local_store.free_chunks(&shards).chunk_count, count as u64);
    shards
}

async fn restore_first_chunk(cell: &SlowDiskCell) {
    let data = vec![7; CHUNK_LEN as usize].into();
    cell.stores[2].restore_lost_chunk(chunk_id(0), account(), data, cell.deadline()).await.expect("restored");
}

fn queued_repairs(cell: &SlowDiskCell, node: usize) -> Vec<(MissingCopy, RepairRequest)> {
    cell.stores[node].repair_queue().list().into_iter().map(|copy| (copy, request(copy.chunk_id))).collect()
}

async fn run_round(cell: &SlowDiskCell, node: usize, stats: &SharedJobState) -> RoundSummary {
    RepairRound::new(&cell.stores[node], stats, &cell.env.clock, &|_| u64::MAX).run(&queued_repairs(cell, node)).await
}

#[tokio::test(start_paused = true)]
async fn chunks_with_the_least_redundancy_are_repaired_first() {
    let (cell, stats, mut enqueuer) = start().await;
    let store = &cell.stores[0];
    let clock = &cell.env.clock;
    let missing = [
        lose_shards(&cell, 0, 0, 1),
        lose_shards(&cell, 0, 1, 2),
        lose_shards(&cell, 0, 2, 1),
        vec![chunk_id(REPLICATED_CHUNK)],
    ]
    .concat();

    lose_shards(&cell, 1, 2, 3);
    store.local_store().free_chunks(&[chunk_id(REPLICATED_CHUNK)]);
    assert_eq!(
        (enqueuer.enqueue_urgent(&missing).await, queued_repairs(&cell, 0)[0].0.chunk_id.whole_chunk_id()),
        (4, chunk_id(2))
    );
    enqueuer.enqueue_all(&missing, 0).await;

    let topology = store.topology().expect("known");
    let survey = ChunkSurvey::query_with_siblings(store, &topology, &missing, clock).await;
    let tasks = plan_repairs(&queued_repairs(&cell, 0), &survey, &topology).tasks;
    let order: Vec<_> =
        tasks.iter().map(|task| (task.request.chunk_id.blob, task.tolerable_losses, task.missing_ids.len())).collect();
    assert_eq!(order, [(2, Some(0), 1), (3, Some(1), 1), (1, Some(2), 2), (0, Some(3), 1)]);
    let copy_status = |survey: &ChunkSurvey| survey.copy_status(missing[0], &store.replica_nodes(missing[0]));
    assert_eq!(
        (copy_status(&survey), copy_status(&ChunkSurvey::default())),
        (CopyStatus::BelowQuorum, CopyStatus::Unknown)
    );

    assert_eq!((run_round(&cell, 0, &stats).await.repaired, store.repair_queue().missing_local_count()), (5, 0));
    assert_eq!(stats.snapshot().repair.bytes_repaired, u64::from(CHUNK_LEN + 4 * shard_len(SCHEME, CHUNK_LEN)));
    assert_eq!(copy_status(&ChunkSurvey::query(store, [missing[0]].into(), clock).await), CopyStatus::AllPresent);

    // Remove four other shards, so that the read succeeds only if both rebuilt shards are intact.
    lose_shards(&cell, 1, 1, 3);
    lose_shards(&cell, 2, 1, 1);
    assert_eq!(
        store.get(chunk_id(1), 0..CHUNK_LEN, cell.deadline()).await.expect("read"),
        vec![7_u8; CHUNK_LEN as usize]
    );
}

#[tokio::test(start_paused = true)]
async fn chunk_with_too_few_shards_is_reported_as_lost_until_restored() {
    let (cell, stats, mut enqueuer) = start().await;
    let store = &cell.stores[0];
    lose_shards(&cell, 1, 0, 3);
    enqueuer.enqueue_all(&lose_shards(&cell, 0, 0, 2), 0).await;
    for _ in 0..2 {
        assert_eq!(run_round(&cell, 0, &stats).await.repaired, 0);
        assert_eq!(
            (store.repair_queue().lost_chunks(), store.repair_queue().missing_local_count()),
            (vec![(chunk_id(0), false)], 0)
        );
    }

    restore_first_chunk(&cell).await;
    run_round(&cell, 0, &stats).await;
    assert_eq!((store.repair_queue().lost_chunks(), store.repair_queue().len()), (vec![], 0));
}

#[tokio::test(start_paused = true)]
async fn shard_without_a_disk_counts_as_missing_but_is_not_queued() {
    let (cell, stats, mut enqueuer) = start().await;
    let store = &cell.stores[0];
    let local_store = cell.stores[0].local_store();
    let shard = lose_shards(&cell, 0, 0, 1)[0];
    for disk in
        local_store.disks().iter().filter(|disk| !shard.shard_ids(SCHEME).any(|sibling| disk.has_chunk(sibling)))
    {
        local_store
            .take_out_of_service(disk.path(), bulkhead_cell_chunks::DiskOutage::Failed("removed".into()))
            .expect("a known disk");
    }

    enqueuer.enqueue_all(&[shard], 10).await;
    assert_eq!(
        stats.redundancy.lock().unplaceable_shards_so_far.map(|unplaceable| (unplaceable.shards, unplaceable.bytes)),
        Some((1, 10))
    );
    assert!(store.repair_queue().is_empty());

    // Simulate a census that found nothing missing, after which readers report the shard as missing.
    let later_stats = SharedJobState::default();
    later_stats.record_census_end(cell.env.clock.wall_time(), store.topology());
    later_stats.redundancy.lock().counters_when_fully_queued = Some(CensusTriggerCounters::from_store(store));
    for node in [0, 1] {
        cell.stores[node].repair_queue().add(MissingCopy { chunk_id: shard, node: store.node() });
        let RoundSummary { repaired, failed, .. } = run_round(&cell, node, &later_stats).await;
        assert_eq!((repaired, failed, cell.stores[node].repair_queue().len()), (0, 0, 0));
    }

    assert_eq!(later_stats.total_missing_count(store), Some(1));
    assert_eq!(later_stats.repair_estimate(store, cell.env.clock.now()).seconds_left, None);

    lose_shards(&cell, 1, 0, 3);
    lose_shards(&cell, 2, 0, 1);
    enqueuer.enqueue_all(&[shard], 10).await;
    run_round(&cell, 0, &stats).await;
    assert_eq!(store.repair_queue().lost_chunks(), [(chunk_id(0), false)]);
}

#[tokio::test(start_paused = true)]
async fn chunk_that_needs_an_offline_disk_is_unavailable_but_not_lost() {
    let (cell, stats, mut enqueuer) = start().await;
    let store = &cell.stores[0];
    let local_store = cell.stores[0].local_store();
    let disks = local_store.disks();
    let shard_on_disk = |disk_index: usize| {
        Some((chunk_id(0).shard_ids(SCHEME).find(|shard| disks[disk_index].has_chunk(*shard))?, disk_index))
    };
    let (shard, disk_index) = (1..disks.len()).find_map(shard_on_disk).expect("a disk with a shard");
    cell.io_simulators[0][disk_index].set_hung(true);
    assert!(local_store.read(shard, 0..1, cell.deadline()).await.is_err());
    cell.wait_until(|| !disks[disk_index].is_in_service()).await;
    lose_shards(&cell, 1, 0, 3);
    lose_shards(&cell, 2, 0, 1);
    enqueuer.enqueue_all(&[shard], 0).await;

    for _ in 0..2 {
        run_round(&cell, 0, &stats).await;
        assert_eq!(
            (Vec::from_iter(store.repair_queue().unavailable_chunks()), store.repair_queue().lost_chunks()),
            (vec![chunk_id(0)], vec![])
        );
    }

    restore_first_chunk(&cell).await;
    run_round(&cell, 0, &stats).await;
    assert!(store.repair_queue().unavailable_chunks().is_empty());
}
