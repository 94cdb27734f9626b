//! Repair and tenants compete for spinning disks, in simulated time.

use super::*;
use crate::{
    figures::Figures,
    pace::at_rate,
    redundancy::Losses,
    slow_cell::{DISKS, LEN, SPEED, SlowCell, account, id},
};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_limits::{DEFAULT_LATENCY_OBJECTIVE as OBJECTIVE, REPAIRS_CENSUS_MAX};
use futures::{StreamExt as _, stream};
use tokio::time::{sleep, sleep_until};

/// The time that a disk needs to seek to a chunk and transfer it.
fn access() -> Duration {
    SPEED.seek + at_rate(LEN.into(), SPEED.bytes_per_second)
}

/// Sends requests at half of the rate that saturates the disks, until `work` ends. Three in four read one of
/// `readable`, and the others write. Returns their latencies in ascending order.
async fn under_load(cell: &SlowCell, readable: &[ChunkId], work: impl Future<Output = ()>) -> Vec<Duration> {
    let clock = &cell.env.clock;
    let rng = &cell.env.rng;
    // A request makes 1.5 accesses on average, on the disks of three nodes.
    let mean_gap = access() / u32::try_from(DISKS).expect("few");
    let arrivals = stream::unfold(clock.now(), async |at| {
        sleep_until(at).await;
        let gap = rng.below(u64::try_from(2 * mean_gap.as_micros()).expect("short"));
        Some((at, at + Duration::from_micros(gap)))
    });
    let below = |bound: usize| usize::try_from(rng.below(bound as u64)).expect("below the bound");
    let request = async |arrival| {
        if below(4) == 0 {
            cell.put(below(3), ChunkId { blob: rng.u128(), index: 1 }).await;
        } else {
            cell.stores[below(3)].get(readable[below(readable.len())], 0..LEN, cell.deadline()).await.expect("read");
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

/// Hangs the last disk of the first node until it is taken out. Returns its chunks.
async fn lose_disk(cell: &SlowCell) -> Vec<ChunkId> {
    let disk = &cell.stores[0].local().disks()[DISKS - 1];
    let lost = disk.page(None, usize::MAX);
    cell.drives[0][DISKS - 1].set_hung(true);
    cell.stores[0].get(lost[0], 0..LEN, cell.deadline()).await.expect("read from another node");
    cell.until(|| !disk.is_in_service()).await;
    lost
}

/// Repairs chunks of the first node in one round. Returns the time that this took.
async fn repair(
    cell: &SlowCell,
    figures: &Figures,
    lost: &[ChunkId],
    ceiling: impl Fn(Class) -> u64 + Sync,
) -> Duration {
    let store = &cell.stores[0];
    let began = cell.env.clock.now();
    let missing =
        |&chunk| (MissingChunk { chunk, node: store.node() }, RepairRequest { chunk, account: account(), len: LEN });
    let missing: Vec<_> = lost.iter().map(missing).collect();
    let tally = Round::new(store, figures, &cell.env.clock, &ceiling).run(&missing).await;
    assert!(lost.iter().all(|chunk| store.local().has(*chunk)), "{tally:?}");
    cell.env.clock.now() - began
}

#[tokio::test(start_paused = true)]
async fn a_lost_disk_is_repaired_with_the_spare_time_of_the_others_while_tenants_keep_their_objective() {
    let cell = SlowCell::start(9_000).await;
    let all = (0..9_000).map(id).collect::<Vec<_>>();
    let lost = lose_disk(&cell).await;
    let survivors = &cell.drives[0][..DISKS - 1];
    let busy = || survivors.iter().map(|drive| drive.usage().busy).sum::<Duration>();
    let before = busy();
    let span = Duration::from_secs(5);
    let alone = p99(&under_load(&cell, &all, sleep(span)).await);
    let spare = span * u32::try_from(survivors.len()).expect("few") - (busy() - before);
    let spare_rate = spare.div_duration_f64(access()) / span.as_secs_f64();

    let ceiling = bulkhead_service::settings::Live::default().number(&REPAIR_RATE, None);
    let mut took = Duration::ZERO;
    let work = async { took = repair(&cell, &Figures::default(), &lost, |_| ceiling / 256).await };
    let disturbed = p99(&under_load(&cell, &all, work).await);
    let rate = f64::from(u32::try_from(lost.len()).expect("few")) / took.as_secs_f64();
    println!("repaired {rate:.0} of {spare_rate:.0} spare chunks/s; p99 {disturbed:?}, and {alone:?} without repair");
    assert!(rate >= 0.7 * spare_rate && disturbed <= OBJECTIVE);
    assert!(disturbed < alone + access() * 5 / 2, "repairs queue up in front of tenants");
}

#[tokio::test(start_paused = true)]
async fn a_hung_disk_delays_no_request_that_does_not_need_it() {
    let cell = SlowCell::start(600).await;
    let disk = &cell.stores[0].local().disks()[1];
    let (on_hung_disk, elsewhere): (Vec<_>, Vec<_>) = (0..600).map(id).partition(|chunk| disk.has(*chunk));
    cell.drives[0][1].set_hung(true);
    let stuck_reads = async {
        let reads = on_hung_disk.iter().map(|chunk| cell.stores[0].local().read(*chunk, 0..LEN, cell.deadline()));
        futures::future::join(futures::future::join_all(reads), sleep(Duration::from_secs(20))).await;
    };
    let latencies = under_load(&cell, &elsewhere, stuck_reads).await;
    assert!(latencies.last() < Some(&OBJECTIVE), "{:?}", latencies.last());
    let skipped: usize = cell.stores.iter().map(|store| store.repairs().len()).sum();
    assert!(skipped < 20, "{skipped} writes left out the node, although its other disks work");
}

#[tokio::test(start_paused = true)]
async fn repair_uses_both_sources_keeps_its_ceiling_and_predicts_its_end() {
    let cell = SlowCell::start(1_200).await;
    let figures = Figures::default();
    let store = &cell.stores[0];
    let outlook = || figures.repair_outlook(store, cell.env.clock.now());
    let end_census = || {
        figures.census_ended(cell.env.clock.wall(), store.topology());
        figures.redundancy.lock().queued = Some(Losses::of(store));
    };
    end_census();
    assert_eq!((figures.missing_copies(store), outlook().seconds_left), (Some(0), Some(0)));
    let lost = lose_disk(&cell).await;
    assert_eq!((figures.missing_copies(store), outlook().bytes_left), (None, None));
    lost.iter().for_each(|chunk| store.lacks_here(*chunk));
    end_census();
    assert_eq!((outlook().bytes_left, outlook().seconds_left), (Some(lost.len() as u64 * u64::from(LEN)), None));

    let read = |node: usize| cell.drives[node].iter().map(|drive| drive.usage().read_bytes).sum::<u64>();
    let (first, rest) = lost.split_at(100);
    assert_eq!(repair(&cell, &figures, first, |_| 10 * u64::from(LEN)).await.as_secs(), 9);
    assert!(outlook().seconds_left.is_some_and(|left| left.abs_diff(rest.len() as u64 / 10) <= 1), "{:?}", outlook());
    repair(&cell, &figures, rest, |_| u64::MAX).await;
    assert!(read(1) < 2 * read(2) && read(2) < 2 * read(1), "{} and {}", read(1), read(2));
    assert_eq!(outlook().seconds_left, Some(0));
}

#[tokio::test(start_paused = true)]
async fn chunks_without_a_copy_leave_room_in_the_queue_and_are_not_forgotten() {
    let cell = SlowCell::start(0).await;
    let store = &cell.stores[0];
    (0..REPAIRS_CENSUS_MAX as u64).for_each(|number| store.lacks_here(id(number)));
    let request = |copy: MissingChunk| (copy, RepairRequest { chunk: copy.chunk, account: account(), len: LEN });
    let missing: Vec<_> = store.repairs().list().into_iter().map(request).collect();
    let before = Losses::of(store);
    Round::new(store, &Figures::default(), &cell.env.clock, &|_| u64::MAX).run(&missing).await;
    assert!((1..REPAIRS_CENSUS_MAX).contains(&store.repairs().queued_here()));
    assert_ne!(Losses::of(store), before, "another census must find them again");
}

#[tokio::test(start_paused = true)]
async fn a_chunk_whose_only_copy_is_on_a_disk_that_is_out_is_reported_but_not_lost() {
    let cell = SlowCell::start(60).await;
    let store = &cell.stores[0];
    let chunk = lose_disk(&cell).await[0];
    for other in &cell.stores[1..] {
        other.local().free(&[chunk]);
    }
    let missing = [(MissingChunk { chunk, node: store.node() }, RepairRequest { chunk, account: account(), len: LEN })];
    let tally = Round::new(store, &Figures::default(), &cell.env.clock, &|_| u64::MAX).run(&missing).await;
    assert!(tally.unavailable.contains(&chunk) && !store.repairs().is_lost(chunk), "{tally:?}");
}

#[tokio::test(start_paused = true)]
async fn the_last_copy_is_repaired_without_waiting_for_a_turn() {
    let cell = SlowCell::start(1).await;
    for store in &cell.stores[..2] {
        store.local().free(&[id(0)]);
    }
    let disks: Vec<_> = cell.stores.iter().flat_map(|store| store.local().disks()).collect();
    let _all_turns = futures::future::join_all(disks.iter().map(|disk| disk.pacer().turn(Class::Background, 0))).await;
    assert!(repair(&cell, &Figures::default(), &[id(0)], |_| u64::MAX).await < OBJECTIVE);
}
