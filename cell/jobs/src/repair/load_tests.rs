//! Tests repair while it competes with tenants' requests for spinning disks, in simulated time.

use super::*;
use crate::{
    redundancy::CensusTriggerCounters,
    slow_disk_cell::{CHUNK_LEN, DISK_SPEED, DISKS_PER_NODE, SlowDiskCell, account, chunk_id},
    stats::SharedJobState,
    throttling::duration_at_rate,
};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_limits::{CENSUS_QUEUED_REPAIRS_MAX, DEFAULT_LATENCY_OBJECTIVE as LATENCY_OBJECTIVE};
use futures::{StreamExt as _, stream};
use tokio::time::{sleep, sleep_until};

/// The time that a disk needs to seek to a chunk and transfer it.
fn access_time() -> Duration {
    DISK_SPEED.seek_time + duration_at_rate(CHUNK_LEN.into(), DISK_SPEED.bytes_per_second)
}

/// Sends requests at half of the rate that saturates the disks, until `work` finishes. Three in four requests read one
/// of `readable_chunks`, and the others write. Returns their latencies in ascending order.
async fn latencies_under_load(
    cell: &SlowDiskCell,
    readable_chunks: &[ChunkId],
    work: impl Future<Output = ()>,
) -> Vec<Duration> {
    let clock = &cell.env.clock;
    let rng = &cell.env.rng;
    // On average a request makes 1.5 disk accesses, because a read makes one and a write makes three. They are spread
    // over the disks of three nodes.
    let mean_arrival_interval = access_time() / u32::try_from(DISKS_PER_NODE).expect("the disk count fits in u32");
    let arrivals = stream::unfold(clock.now(), async |arrives_at| {
        sleep_until(arrives_at).await;
        let gap = rng.below(u64::try_from(2 * mean_arrival_interval.as_micros()).expect("the interval fits in u64"));
        Some((arrives_at, arrives_at + Duration::from_micros(gap)))
    });

    let random_below = |bound: usize| usize::try_from(rng.below(bound as u64)).expect("below the bound");
    let request = async |arrival| {
        if random_below(4) == 0 {
            cell.put(random_below(3), ChunkId { blob: rng.u128(), index: 1 }).await;
        } else {
            cell.stores[random_below(3)]
                .get(readable_chunks[random_below(readable_chunks.len())], 0..CHUNK_LEN, cell.deadline())
                .await
                .expect("read");
        }

        clock.now().duration_since(arrival)
    };

    let mut latencies: Vec<_> = arrivals.take_until(work).map(&request).buffer_unordered(usize::MAX).collect().await;
    latencies.sort();
    latencies
}

fn p99(latencies: &[Duration]) -> Duration {
    latencies[latencies.len() * 99 / 100]
}

/// Hangs the last disk of the first node until it is taken out of service. Returns its chunks.
async fn fail_last_disk(cell: &SlowDiskCell) -> Vec<ChunkId> {
    let disk = &cell.stores[0].local_store().disks()[DISKS_PER_NODE - 1];
    let lost_chunks = disk.list_page(None, usize::MAX);
    cell.io_simulators[0][DISKS_PER_NODE - 1].set_hung(true);
    cell.stores[0].get(lost_chunks[0], 0..CHUNK_LEN, cell.deadline()).await.expect("read from another node");
    cell.wait_until(|| !disk.is_in_service()).await;
    lost_chunks
}

/// Repairs chunks of the first node in one round. Returns the time that this took.
async fn run_repair_round(
    cell: &SlowDiskCell,
    stats: &SharedJobState,
    lost_chunks: &[ChunkId],
    rate_limit: impl Fn(IoClass) -> u64 + Sync,
) -> Duration {
    let store = &cell.stores[0];
    let started_at = cell.env.clock.now();
    let to_missing_copy = |&chunk| {
        (
            MissingCopy { chunk_id: chunk, node: store.node() },
            RepairRequest { chunk_id: chunk, account: account(), chunk_len: CHUNK_LEN },
        )
    };
    let missing: Vec<_> = lost_chunks.iter().map(to_missing_copy).collect();
    let round_summary = RepairRound::new(store, stats, &cell.env.clock, &rate_limit).run(&missing).await;
    assert!(lost_chunks.iter().all(|chunk| store.local_store().has_chunk(*chunk)), "{round_summary:?}");
    cell.env.clock.now() - started_at
}

#[tokio::test(start_paused = true)]
async fn repair_uses_spare_disk_time_and_tenants_keep_their_latency_objective() {
    let cell = SlowDiskCell::start(9_000).await;
    let all_chunks = (0..9_000).map(chunk_id).collect::<Vec<_>>();
    let lost_chunks = fail_last_disk(&cell).await;
    let surviving_disks = &cell.io_simulators[0][..DISKS_PER_NODE - 1];
    let busy_time = || surviving_disks.iter().map(|simulator| simulator.usage().busy_time).sum::<Duration>();
    let busy_time_before = busy_time();
    let baseline_duration = Duration::from_secs(5);
    let baseline_p99 = p99(&latencies_under_load(&cell, &all_chunks, sleep(baseline_duration)).await);
    let idle_disk_time = baseline_duration * u32::try_from(surviving_disks.len()).expect("the disk count fits in u32")
        - (busy_time() - busy_time_before);
    let spare_chunks_per_second = idle_disk_time.div_duration_f64(access_time()) / baseline_duration.as_secs_f64();

    let rate_limit = bulkhead_service::settings::LiveSettings::default().number(&REPAIR_BYTES_PER_SECOND_MAX, None);
    let mut elapsed = Duration::ZERO;
    let work = async {
        elapsed = run_repair_round(&cell, &SharedJobState::default(), &lost_chunks, |_| rate_limit / 256).await
    };
    let repair_p99 = p99(&latencies_under_load(&cell, &all_chunks, work).await);
    let rate =
        f64::from(u32::try_from(lost_chunks.len()).expect("the chunk count fits in u32")) / elapsed.as_secs_f64();
    println!(
        "repaired {rate:.0} of {spare_chunks_per_second:.0} spare chunks/s; p99 {repair_p99:?}, and {baseline_p99:?} \
         without repair"
    );

    assert!(rate >= 0.7 * spare_chunks_per_second && repair_p99 <= LATENCY_OBJECTIVE);
    assert!(repair_p99 < baseline_p99 + access_time() * 5 / 2, "repair delays tenant requests too much");
}

#[tokio::test(start_paused = true)]
async fn hung_disk_delays_only_requests_that_need_it() {
    let cell = SlowDiskCell::start(600).await;
    let disk = &cell.stores[0].local_store().disks()[1];
    let (on_hung_disk, on_other_disks): (Vec<_>, Vec<_>) =
        (0..600).map(chunk_id).partition(|chunk| disk.has_chunk(*chunk));
    cell.io_simulators[0][1].set_hung(true);

    let stuck_reads = async {
        let reads =
            on_hung_disk.iter().map(|chunk| cell.stores[0].local_store().read(*chunk, 0..CHUNK_LEN, cell.deadline()));
        futures::future::join(futures::future::join_all(reads), sleep(Duration::from_secs(20))).await;
    };

    let latencies = latencies_under_load(&cell, &on_other_disks, stuck_reads).await;
    assert!(latencies.last() < Some(&LATENCY_OBJECTIVE), "{:?}", latencies.last());
    let skipped_writes: usize = cell.stores.iter().map(|store| store.repair_queue().len()).sum();
    assert!(skipped_writes < 20, "{skipped_writes} writes skipped the node, although its other disks work");
}

#[tokio::test(start_paused = true)]
async fn repair_uses_both_sources_obeys_rate_limit_and_estimates_time_left() {
    let cell = SlowDiskCell::start(1_200).await;
    let stats = SharedJobState::default();
    let store = &cell.stores[0];
    let estimate = || stats.repair_estimate(store, cell.env.clock.now());
    let finish_census = || {
        stats.record_census_end(cell.env.clock.wall_time(), store.topology());
        stats.redundancy.lock().counters_when_fully_queued = Some(CensusTriggerCounters::from_store(store));
    };

    finish_census();
    assert_eq!((stats.total_missing_count(store), estimate().seconds_left), (Some(0), Some(0)));
    let lost_chunks = fail_last_disk(&cell).await;
    assert_eq!((stats.total_missing_count(store), estimate().bytes_left), (None, None));
    lost_chunks.iter().for_each(|chunk| store.report_missing_locally(*chunk));
    finish_census();
    assert_eq!(
        (estimate().bytes_left, estimate().seconds_left),
        (Some(lost_chunks.len() as u64 * u64::from(CHUNK_LEN)), None)
    );

    let bytes_read =
        |node: usize| cell.io_simulators[node].iter().map(|simulator| simulator.usage().read_bytes).sum::<u64>();
    let (first, rest) = lost_chunks.split_at(100);
    assert_eq!(run_repair_round(&cell, &stats, first, |_| 10 * u64::from(CHUNK_LEN)).await.as_secs(), 9);
    assert!(
        estimate().seconds_left.is_some_and(|seconds| seconds.abs_diff(rest.len() as u64 / 10) <= 1),
        "{:?}",
        estimate()
    );

    run_repair_round(&cell, &stats, rest, |_| u64::MAX).await;
    assert!(
        bytes_read(1) < 2 * bytes_read(2) && bytes_read(2) < 2 * bytes_read(1),
        "{} and {}",
        bytes_read(1),
        bytes_read(2)
    );

    assert_eq!(estimate().seconds_left, Some(0));
}

#[tokio::test(start_paused = true)]
async fn excess_chunks_without_an_intact_copy_are_left_to_the_next_census() {
    let cell = SlowDiskCell::start(0).await;
    let store = &cell.stores[0];
    (0..CENSUS_QUEUED_REPAIRS_MAX as u64).for_each(|number| store.report_missing_locally(chunk_id(number)));

    let request =
        |copy: MissingCopy| (copy, RepairRequest { chunk_id: copy.chunk_id, account: account(), chunk_len: CHUNK_LEN });
    let missing: Vec<_> = store.repair_queue().list().into_iter().map(request).collect();
    let counters_before = CensusTriggerCounters::from_store(store);
    RepairRound::new(store, &SharedJobState::default(), &cell.env.clock, &|_| u64::MAX).run(&missing).await;
    assert!((1..CENSUS_QUEUED_REPAIRS_MAX).contains(&store.repair_queue().queued_local_count()));
    assert_ne!(CensusTriggerCounters::from_store(store), counters_before, "another census must find them again");
}

#[tokio::test(start_paused = true)]
async fn chunk_with_only_copy_on_offline_disk_is_unavailable_not_lost() {
    let cell = SlowDiskCell::start(60).await;
    let store = &cell.stores[0];
    let chunk = fail_last_disk(&cell).await[0];
    for other in &cell.stores[1..] {
        other.local_store().free_chunks(&[chunk]);
    }

    let missing = [(
        MissingCopy { chunk_id: chunk, node: store.node() },
        RepairRequest { chunk_id: chunk, account: account(), chunk_len: CHUNK_LEN },
    )];
    let round_summary =
        RepairRound::new(store, &SharedJobState::default(), &cell.env.clock, &|_| u64::MAX).run(&missing).await;
    assert!(round_summary.unavailable.contains(&chunk) && !store.repair_queue().is_lost(chunk), "{round_summary:?}");
}

#[tokio::test(start_paused = true)]
async fn chunk_with_one_copy_left_bypasses_the_background_io_limit() {
    let cell = SlowDiskCell::start(1).await;
    for store in &cell.stores[..2] {
        store.local_store().free_chunks(&[chunk_id(0)]);
    }
    let disks: Vec<_> = cell.stores.iter().flat_map(|store| store.local_store().disks()).collect();
    let _all_permits =
        futures::future::join_all(disks.iter().map(|disk| disk.pacer().acquire(IoClass::Background, 0))).await;
    assert!(
        run_repair_round(&cell, &SharedJobState::default(), &[chunk_id(0)], |_| u64::MAX).await < LATENCY_OBJECTIVE
    );
}
