//! Tests of a node with several disks that fill up, fail and hang, in simulated time.

use super::{
    EXTENT_BYTES, LARGE_DISK_BYTES, assert_intact, chunk, chunk_id,
    compaction::{FakeReferenceChecker, compact_all, free_chunks},
    config, deadline, put_all, read_chunk,
};
use crate::{
    ChunkDirectories, CompactionBudget, CompactionOutcome, CopyHealth, DiskChangeError, DiskFactory, DiskOutage,
    LocalStore, ReplicaReadError, ReplicaWriteError,
    disk::{DiskSpeed, FaultyDisk, IoSimulator, SlowDisk},
    health::DiskState,
    index::ExtentState::Sealed,
    io_pacer::IoClass,
};
use bulkhead_cell_limits::DISK_TICK_INTERVAL;
use bulkhead_model::Timestamp;
use bulkhead_service::{
    Env,
    env::{Clock, Rng, SimulatedDiskDelay},
};
use std::{ops::Range, path::Path, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

pub const SMALL_CHUNK_LEN: u32 = 30_000;

pub fn simulated_env() -> Env {
    let rng = Rng::from_seed(1);
    Env::simulated(Clock::manual(Timestamp(1)), rng.clone(), SimulatedDiskDelay::new(rng, Duration::ZERO))
}

/// Waits for `condition` for up to two simulated minutes.
pub async fn wait_until(condition_description: &str, condition: impl Fn() -> bool) {
    for _ in 0..120 {
        if condition() {
            return;
        }
        sleep(DISK_TICK_INTERVAL).await;
    }
    panic!("timed out waiting until {condition_description}");
}

pub async fn put_chunks(store: &LocalStore, numbers: impl IntoIterator<Item = u64>) {
    put_all(store, numbers, SMALL_CHUNK_LEN).await;
}

pub async fn assert_has_exactly_chunks(store: &LocalStore, numbers: Range<u64>) {
    assert_eq!(store.list_page(None, usize::MAX), numbers.clone().map(chunk_id).collect::<Vec<_>>());
    assert_intact(store, numbers, SMALL_CHUNK_LEN, "was stored").await;
}

/// Returns the numbers of the test chunks that are stored on one disk.
pub fn chunks_on(store: &LocalStore, disk_index: usize) -> Vec<u64> {
    let disk = &store.disks()[disk_index];
    (0..1_000).filter(|number| disk.has_chunk(chunk_id(*number))).collect()
}

/// A set of fake disks whose directories are "0", "1" and so on.
pub struct FakeDisks {
    env: Env,
    pub disks: Vec<FaultyDisk>,
    io_simulators: Vec<IoSimulator>,
}

impl FakeDisks {
    pub fn new(disk_sizes: &[u64]) -> Self {
        let env = simulated_env();
        let disks = disk_sizes.iter().map(|size| FaultyDisk::new(1, *size)).collect();
        Self { disks, io_simulators: disk_sizes.iter().map(|_| IoSimulator::new(&env)).collect(), env }
    }

    pub async fn open(&self) -> LocalStore {
        let disks = self.disks.clone();
        let io_simulators = self.io_simulators.clone();
        let additional_dirs = (1..disks.len()).map(|number| number.to_string().into()).collect();
        let disk_factory: DiskFactory = Arc::new(move |dir| {
            let number: usize = dir.to_string_lossy().parse().expect("a number");
            Arc::new(SlowDisk::new(Arc::new(disks[number].clone()), io_simulators[number].clone()))
        });

        let directories = ChunkDirectories { first_dir: "0".into(), additional_dirs, first_dir_accepts_writes: true };
        let opening = LocalStore::open_disks(config(1), directories, disk_factory, &self.env);
        timeout(DISK_TICK_INTERVAL * 60, opening).await.expect("in time").expect("the store opens")
    }
}

#[tokio::test(start_paused = true)]
async fn emptiest_disk_gets_most_writes_and_metadata_index_disk_gets_none() {
    let store =
        FakeDisks::new(&[10 << 30, LARGE_DISK_BYTES / 50, LARGE_DISK_BYTES / 50, LARGE_DISK_BYTES]).open().await;
    put_chunks(&store, 0..300).await;
    let counts = [0, 1, 2, 3].map(|disk| chunks_on(&store, disk).len());
    assert!(matches!(counts, [0, 30..70, 30..70, 170..230]), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn data_disk_with_less_than_an_extent_free_can_be_compacted() {
    let fake_disks = FakeDisks::new(&[0, LARGE_DISK_BYTES]);
    let store = fake_disks.open().await;
    put_chunks(&store, 0..62).await;
    fake_disks.disks[1].set_capacity(EXTENT_BYTES * 11 / 4);
    free_chunks(&store, 0..15);

    let disk = &store.disks()[1];
    let budget = CompactionBudget { bytes_max: EXTENT_BYTES, bytes_per_second_max: u64::MAX };
    assert!(matches!(disk.compact_once(budget).await.outcome, CompactionOutcome::Trashed(_)));
    assert_has_exactly_chunks(&store, 15..62).await;
}

#[tokio::test(start_paused = true)]
async fn damaged_copy_is_dropped_even_on_a_disk_that_fails_writes() {
    let fake_disks = FakeDisks::new(&[LARGE_DISK_BYTES]);
    let store = fake_disks.open().await;
    put_chunks(&store, 0..1).await;
    fake_disks.disks[0].flip_bit("00000000.extent", 8 * 10_000);
    fake_disks.disks[0].fail_probe_writes();
    assert!(
        matches!(read_chunk(&store, 0, SMALL_CHUNK_LEN).await, Err(ReplicaReadError::Damaged(_)))
            && !store.has_chunk(chunk_id(0))
    );
}

#[tokio::test(start_paused = true)]
async fn only_urgent_full_copies_may_use_the_space_reserved_for_shards() {
    let store = FakeDisks::new(&[LARGE_DISK_BYTES; 2]).open().await;
    store.reserve_for_shards(2 * LARGE_DISK_BYTES);
    for class in [IoClass::Foreground, IoClass::Background] {
        assert_eq!(
            store.put_with_class(class, chunk(0, SMALL_CHUNK_LEN), deadline()).await,
            Err(ReplicaWriteError::DiskFull)
        );
    }
    assert_eq!(store.put_with_class(IoClass::Urgent, chunk(0, SMALL_CHUNK_LEN), deadline()).await, Ok(()));
    assert_has_exactly_chunks(&store, 0..1).await;
}

#[tokio::test(start_paused = true)]
async fn node_is_full_only_when_all_its_disks_are() {
    let sizes = [2, 0, 1, 3].map(|extents| config(1).reserve_bytes() + extents * EXTENT_BYTES);
    let store = FakeDisks::new(&sizes).open().await;
    // An extent holds 31 chunks.
    put_chunks(&store, 0..5 * 31).await;
    assert!(store.has_space() && !store.stats().is_full);
    put_chunks(&store, 5 * 31..6 * 31).await;
    assert_eq!(store.put(chunk(999, SMALL_CHUNK_LEN), deadline()).await, Err(ReplicaWriteError::DiskFull));
    assert_eq!((store.stats().is_full, store.disk_state()), (true, DiskState::Healthy));
    free_chunks(&store, chunks_on(&store, 2));
    compact_all(&store, &FakeReferenceChecker::new([])).await;
    put_chunks(&store, [999]).await;
}

#[tokio::test(start_paused = true)]
async fn failing_disk_is_taken_out_of_service_without_failing_puts() {
    for write_count in [0, 60] {
        let fake_disks = FakeDisks::new(&[LARGE_DISK_BYTES; 3]);
        let path = Path::new("1");
        let store = fake_disks.open().await;
        put_chunks(&store, 0..30).await;
        assert!(matches!(store.replace_disk(path, path).await, Err(DiskChangeError::StillInService)));
        fake_disks.io_simulators[1].set_failed(true);
        put_chunks(&store, 30..30 + write_count).await;
        wait_until("it is out", || matches!(store.disks()[1].outage(), Some(DiskOutage::Failed(_)))).await;

        let failed_disk_chunk = chunks_on(&store, 1)[0];
        assert_eq!((store.has_chunk(chunk_id(failed_disk_chunk)), store.census_request_count()), (false, 1));
        assert!(matches!(store.disk_state(), DiskState::Suspect { .. }));
        assert!(matches!(
            read_chunk(&store, failed_disk_chunk, SMALL_CHUNK_LEN).await,
            Err(ReplicaReadError::Unavailable(_))
        ));

        fake_disks.io_simulators[1].set_failed(false);
        assert!(
            read_chunk(&store, failed_disk_chunk, SMALL_CHUNK_LEN).await.is_ok(),
            "the last copy is read from the failed disk"
        );
        store.replace_disk(path, path).await.expect("reopened");
        assert_has_exactly_chunks(&store, 0..30 + write_count).await;
    }
}

#[tokio::test(start_paused = true)]
async fn hung_disk_delays_only_its_own_requests_and_recovers() {
    let fake_disks = FakeDisks::new(&[LARGE_DISK_BYTES; 3]);
    let store = fake_disks.open().await;
    put_chunks(&store, 0..60).await;

    let hung_disk_chunks = chunks_on(&store, 1);
    let healthy_disk_chunk = chunks_on(&store, 2)[0];
    fake_disks.io_simulators[1].set_hung(true);

    let blocked_reads =
        futures::future::join_all((0..100).map(|_| read_chunk(&store, hung_disk_chunks[0], SMALL_CHUNK_LEN)));
    let other_requests = async {
        wait_until("it stalls", || store.disks()[1].is_stalled()).await;
        let started_at = fake_disks.env.clock.now();
        put_chunks(&store, 60..90).await;
        assert!(
            read_chunk(&store, healthy_disk_chunk, SMALL_CHUNK_LEN).await.is_ok()
                && fake_disks.env.clock.now() < started_at + DISK_TICK_INTERVAL
        );
    };

    let (read_results, (), ()) = tokio::join!(blocked_reads, other_requests, put_chunks(&store, [hung_disk_chunks[1]]));
    assert!(read_results.iter().all(|outcome| matches!(outcome, Err(ReplicaReadError::Unavailable(_)))));
    assert_eq!(
        (store.disks()[1].outage(), store.has_chunk(chunk_id(hung_disk_chunks[0]))),
        (Some(DiskOutage::Hung), false)
    );
    assert_eq!(
        store.put(chunk(hung_disk_chunks[0], SMALL_CHUNK_LEN + 1), deadline()).await,
        Err(ReplicaWriteError::ContentConflict)
    );

    put_chunks(&store, hung_disk_chunks.clone()).await;
    free_chunks(&store, 0..10);
    fake_disks.io_simulators[1].set_hung(false);
    wait_until("it is back", || store.disks()[1].is_in_service()).await;
    assert_has_exactly_chunks(&store, 10..90).await;
    assert!(store.stats().chunk_count > 80, "the repaired chunks are on two disks");

    let disks = store.disks();
    for number in 10..90 {
        futures::future::join_all(disks.iter().map(|disk| disk.verify(chunk_id(number), deadline()))).await;
    }

    assert_eq!(store.stats().chunk_count, 80);
    assert!(compact_all(&store, &FakeReferenceChecker::new(10..90)).await.1.removed_extents > 0);
    assert_eq!(store.stats().chunk_count, 80);
    assert_has_exactly_chunks(&store, 10..90).await;
}

#[tokio::test(start_paused = true)]
async fn repeated_puts_store_one_copy_and_replace_a_damaged_copy() {
    let fake_disks = FakeDisks::new(&[LARGE_DISK_BYTES; 3]);
    let store = fake_disks.open().await;
    let (first, second) =
        tokio::join!(store.put(chunk(0, SMALL_CHUNK_LEN), deadline()), store.put(chunk(0, 9), deadline()));
    assert_eq!((first, second), (Ok(()), Err(ReplicaWriteError::ContentConflict)));
    tokio::join!(put_chunks(&store, 0..30), put_chunks(&store, 0..30));
    assert_eq!(store.stats().chunk_count, 30);

    for number in chunks_on(&store, 1) {
        let location = store.disks()[1].components.chunk_index.get(chunk_id(number)).expect("listed");
        assert_eq!(
            store.disks()[1].chunks_in_extent(location.extent_id).await,
            Ok(chunks_on(&store, 1).into_iter().map(chunk_id).collect())
        );
        fake_disks.disks[1]
            .flip_bit(&location.extent_id.to_string(), usize::try_from(location.offset() + 5_000).expect("small") * 8);
        assert!(matches!(store.verify(chunk_id(number), deadline()).await, Ok(CopyHealth::Damaged { .. })));
    }

    put_chunks(&store, 0..30).await;
    wait_until("no damage is left", || store.stats().damaged_chunk_count == 0).await;
    store.shutdown().await;

    // A restart puts the damaged copies back into the chunk index, but reads must still find the intact ones.
    assert_has_exactly_chunks(&fake_disks.open().await, 0..30).await;
}

#[tokio::test(start_paused = true)]
async fn stall_of_all_disks_takes_none_out_of_service() {
    for disk_count in [1, 3] {
        let fake_disks = FakeDisks::new(&vec![LARGE_DISK_BYTES; disk_count]);
        let store = fake_disks.open().await;
        fake_disks.io_simulators.iter().for_each(|io_simulator| io_simulator.set_hung(true));
        assert_eq!(
            store.put(chunk(0, SMALL_CHUNK_LEN), deadline() + DISK_TICK_INTERVAL / 2).await,
            Err(ReplicaWriteError::DeadlineExceeded)
        );
        fake_disks.io_simulators.iter().for_each(|io_simulator| io_simulator.set_hung(false));
        put_chunks(&store, 0..10).await;
        assert_eq!((store.census_request_count(), store.disk_state()), (0, DiskState::Healthy));
    }
}

#[tokio::test(start_paused = true)]
async fn disks_open_in_parallel_and_a_hung_one_enters_service_later() {
    let fake_disks = FakeDisks::new(&[LARGE_DISK_BYTES; 4]);
    let store = fake_disks.open().await;
    put_chunks(&store, 0..40).await;
    store.shutdown().await;
    wait_until("the extents are sealed", || store.stats().extents.iter().all(|extent| extent.state == Sealed)).await;

    let speed = DiskSpeed { bytes_per_second: 1 << 30, seek_time: Duration::from_millis(100) };
    fake_disks.io_simulators.iter().for_each(|io_simulator| io_simulator.set_speed(Some(speed)));
    let started_at = fake_disks.env.clock.now();
    let store = fake_disks.open().await;
    assert!(
        fake_disks.env.clock.now() - started_at < speed.seek_time * 4,
        "each disk has one extent, which takes three seeks"
    );

    let hung_disk_chunk = chunks_on(&store, 2)[0];
    store.shutdown().await;

    fake_disks.io_simulators[2].set_hung(true);
    let store = fake_disks.open().await;
    assert!(matches!(
        read_chunk(&store, hung_disk_chunk, SMALL_CHUNK_LEN).await,
        Err(ReplicaReadError::Unavailable(_))
    ));
    put_chunks(&store, 40..50).await;
    fake_disks.io_simulators[2].set_hung(false);
    wait_until("it has been read", || store.census_request_count() == 1).await;
    assert_has_exactly_chunks(&store, 0..50).await;
}
