//! A node with several disks that fill up, fail and hang, in simulated time.

use super::{
    EXTENT_BYTES, ROOM, bytes, chunk,
    compaction::{Names, compact_all, free},
    config, deadline, id, read,
};
use crate::{
    Budget, Directories, DiskChangeError, Health, LocalStore, NodeError, Opener, Outage, Outcome, ReadError,
    disk::{Drive, FaultyDisk, SlowDisk, Speed},
    health::DiskState,
    index::ExtentState::Sealed,
    pace::Class,
};
use bulkhead_cell_limits::DISK_TICK;
use bulkhead_model::Timestamp;
use bulkhead_service::{
    Env,
    env::{Clock, Rng, SimulatedDelay},
};
use std::{ops::Range, path::Path, sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

pub const LEN: u32 = 30_000;

pub fn simulated() -> Env {
    let rng = Rng::from_seed(1);
    Env::simulated(Clock::manual(Timestamp(1)), rng.clone(), SimulatedDelay::new(rng, Duration::ZERO))
}

/// Lets up to two simulated minutes pass.
pub async fn until(what: &str, condition: impl Fn() -> bool) {
    for _ in 0..120 {
        if condition() {
            return;
        }
        sleep(DISK_TICK).await;
    }
    panic!("timed out waiting until {what}");
}

pub async fn put(store: &LocalStore, numbers: impl IntoIterator<Item = u64>) {
    for number in numbers {
        store.put(chunk(number, LEN), deadline()).await.expect("stored");
    }
}

pub async fn assert_holds(store: &LocalStore, numbers: Range<u64>) {
    assert_eq!(store.page(None, usize::MAX), numbers.clone().map(id).collect::<Vec<_>>());
    for number in numbers {
        assert!(read(store, number, LEN).await == Ok(bytes(number, LEN)), "chunk {number}");
    }
}

/// The numbers of the chunks on a disk.
pub fn on(store: &LocalStore, disk: usize) -> Vec<u64> {
    let disk = &store.disks()[disk];
    (0..1_000).filter(|number| disk.has(id(*number))).collect()
}

/// Disks whose directories are "0", "1" and so on.
pub struct Machine {
    env: Env,
    pub disks: Vec<FaultyDisk>,
    drives: Vec<Drive>,
}

impl Machine {
    pub fn new(sizes: &[u64]) -> Self {
        let env = simulated();
        let disks = sizes.iter().map(|size| FaultyDisk::new(1, *size)).collect();
        Self { disks, drives: sizes.iter().map(|_| Drive::new(&env)).collect(), env }
    }

    pub async fn open(&self) -> LocalStore {
        let disks = self.disks.clone();
        let drives = self.drives.clone();
        let further = (1..disks.len()).map(|number| number.to_string().into()).collect();
        let opener: Opener = Arc::new(move |dir| {
            let number: usize = dir.to_string_lossy().parse().expect("a number");
            Arc::new(SlowDisk::new(Arc::new(disks[number].clone()), drives[number].clone()))
        });
        let directories = Directories { first: "0".into(), further, chunks_on_first: true };
        let opening = LocalStore::open_disks(config(1), directories, opener, &self.env);
        timeout(DISK_TICK * 60, opening).await.expect("in time").expect("the store opens")
    }
}

#[tokio::test(start_paused = true)]
async fn an_empty_disk_gets_more_writes_but_not_all_and_the_index_keeps_its_room() {
    let store = Machine::new(&[10 << 30, ROOM / 50, ROOM / 50, ROOM]).open().await;
    put(&store, 0..300).await;
    let counts = [0, 1, 2, 3].map(|disk| on(&store, disk).len());
    assert!(matches!(counts, [0, 30..70, 30..70, 170..230]), "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn a_data_disk_with_less_than_an_extent_free_can_be_compacted() {
    let machine = Machine::new(&[0, ROOM]);
    let store = machine.open().await;
    put(&store, 0..62).await;
    machine.disks[1].set_space(EXTENT_BYTES * 11 / 4);
    free(&store, 0..15);
    let disk = &store.disks()[1];
    let budget = Budget { bytes: EXTENT_BYTES, bytes_per_second: u64::MAX };
    assert!(matches!(disk.compact_once(budget).await.outcome, Outcome::Trashed(_)));
    assert_holds(&store, 15..62).await;
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_copy_stops_counting_on_a_disk_that_takes_no_writes() {
    let machine = Machine::new(&[ROOM]);
    let store = machine.open().await;
    put(&store, 0..1).await;
    machine.disks[0].flip("00000000.extent", 8 * 10_000);
    machine.disks[0].fail_probes();
    assert!(matches!(read(&store, 0, LEN).await, Err(ReadError::Damaged(_))) && !store.has(id(0)));
}

#[tokio::test(start_paused = true)]
async fn only_urgent_repair_stores_copies_in_the_shard_reserve() {
    let store = Machine::new(&[ROOM; 2]).open().await;
    store.reserve_for_shards(2 * ROOM);
    for class in [Class::Foreground, Class::Background] {
        assert_eq!(store.put_as(class, chunk(0, LEN), deadline()).await, Err(NodeError::Full));
    }
    assert_eq!(store.put_as(Class::Urgent, chunk(0, LEN), deadline()).await, Ok(()));
    assert_holds(&store, 0..1).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_is_full_only_when_all_its_disks_are() {
    let sizes = [2, 0, 1, 3].map(|extents| config(1).reserve_bytes() + extents * EXTENT_BYTES);
    let store = Machine::new(&sizes).open().await;
    // An extent holds 31 chunks.
    put(&store, 0..5 * 31).await;
    assert!(store.has_room() && !store.figures().full);
    put(&store, 5 * 31..6 * 31).await;
    assert_eq!(store.put(chunk(999, LEN), deadline()).await, Err(NodeError::Full));
    assert_eq!((store.figures().full, store.disk_state()), (true, DiskState::Healthy));
    free(&store, on(&store, 2));
    compact_all(&store, &Names::of([])).await;
    put(&store, [999]).await;
}

#[tokio::test(start_paused = true)]
async fn a_failing_disk_is_taken_out_whether_busy_or_idle_and_fails_no_put() {
    for writes in [0, 60] {
        let machine = Machine::new(&[ROOM; 3]);
        let path = Path::new("1");
        let store = machine.open().await;
        put(&store, 0..30).await;
        assert!(matches!(store.replace_disk(path, path).await, Err(DiskChangeError::InService)));
        machine.drives[1].set_failed(true);
        put(&store, 30..30 + writes).await;
        until("it is out", || matches!(store.disks()[1].outage(), Some(Outage::Failed(_)))).await;
        let lost = on(&store, 1)[0];
        assert_eq!((store.has(id(lost)), store.losses()), (false, 1));
        assert!(matches!(store.disk_state(), DiskState::Suspect { .. }));
        assert!(matches!(read(&store, lost, LEN).await, Err(ReadError::Unreachable(_))));

        machine.drives[1].set_failed(false);
        assert!(read(&store, lost, LEN).await.is_ok(), "the last copy is read from the failed disk");
        store.replace_disk(path, path).await.expect("reopened");
        assert_holds(&store, 0..30 + writes).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_disk_delays_only_its_own_requests_and_returns_with_its_chunks() {
    let machine = Machine::new(&[ROOM; 3]);
    let store = machine.open().await;
    put(&store, 0..60).await;
    let lost = on(&store, 1);
    let elsewhere = on(&store, 2)[0];
    machine.drives[1].set_hung(true);
    let stuck = futures::future::join_all((0..100).map(|_| read(&store, lost[0], LEN)));
    let others = async {
        until("it stalls", || store.disks()[1].is_stalled()).await;
        let began = machine.env.clock.now();
        put(&store, 60..90).await;
        assert!(read(&store, elsewhere, LEN).await.is_ok() && machine.env.clock.now() < began + DISK_TICK);
    };
    let (stuck, (), ()) = tokio::join!(stuck, others, put(&store, [lost[1]]));
    assert!(stuck.iter().all(|outcome| matches!(outcome, Err(ReadError::Unreachable(_)))));
    assert_eq!((store.disks()[1].outage(), store.has(id(lost[0]))), (Some(Outage::Hung), false));
    assert_eq!(store.put(chunk(lost[0], LEN + 1), deadline()).await, Err(NodeError::Conflict));

    put(&store, lost.clone()).await;
    free(&store, 0..10);
    machine.drives[1].set_hung(false);
    until("it is back", || store.disks()[1].is_in_service()).await;
    assert_holds(&store, 10..90).await;
    assert!(store.figures().chunks > 80, "the repaired chunks are on two disks");
    let disks = store.disks();
    for number in 10..90 {
        futures::future::join_all(disks.iter().map(|disk| disk.verify(id(number), deadline()))).await;
    }
    assert_eq!(store.figures().chunks, 80);
    assert!(compact_all(&store, &Names::of(10..90)).await.1.extents > 0);
    assert_eq!(store.figures().chunks, 80);
    assert_holds(&store, 10..90).await;
}

#[tokio::test(start_paused = true)]
async fn repeated_puts_make_one_copy_and_a_damaged_one_is_replaced_on_any_disk() {
    let machine = Machine::new(&[ROOM; 3]);
    let store = machine.open().await;
    let (first, second) = tokio::join!(store.put(chunk(0, LEN), deadline()), store.put(chunk(0, 9), deadline()));
    assert_eq!((first, second), (Ok(()), Err(NodeError::Conflict)));
    tokio::join!(put(&store, 0..30), put(&store, 0..30));
    assert_eq!(store.figures().chunks, 30);

    for number in on(&store, 1) {
        let location = store.disks()[1].parts.index.get(id(number)).expect("listed");
        assert_eq!(store.disks()[1].chunks_in(location.extent).await, Ok(on(&store, 1).into_iter().map(id).collect()));
        machine.disks[1]
            .flip(&location.extent.to_string(), usize::try_from(location.offset() + 5_000).expect("small") * 8);
        assert!(matches!(store.verify(id(number), deadline()).await, Ok(Health::Damaged { .. })));
    }
    put(&store, 0..30).await;
    until("no damage is left", || store.figures().corrupt == 0).await;
    store.shutdown().await;
    // The damaged records count again after a restart.
    assert_holds(&machine.open().await, 0..30).await;
}

#[tokio::test(start_paused = true)]
async fn a_stall_of_all_disks_takes_none_out() {
    for count in [1, 3] {
        let machine = Machine::new(&vec![ROOM; count]);
        let store = machine.open().await;
        machine.drives.iter().for_each(|drive| drive.set_hung(true));
        assert_eq!(store.put(chunk(0, LEN), deadline() + DISK_TICK / 2).await, Err(NodeError::Deadline));
        machine.drives.iter().for_each(|drive| drive.set_hung(false));
        put(&store, 0..10).await;
        assert_eq!((store.losses(), store.disk_state()), (0, DiskState::Healthy));
    }
}

#[tokio::test(start_paused = true)]
async fn disks_start_in_parallel_and_a_hung_one_joins_later() {
    let machine = Machine::new(&[ROOM; 4]);
    let store = machine.open().await;
    put(&store, 0..40).await;
    store.shutdown().await;
    until("the extents are sealed", || store.figures().extents.iter().all(|extent| extent.state == Sealed)).await;
    let speed = Speed { bytes_per_second: 1 << 30, seek: Duration::from_millis(100) };
    machine.drives.iter().for_each(|drive| drive.set_speed(Some(speed)));
    let began = machine.env.clock.now();
    let store = machine.open().await;
    assert!(machine.env.clock.now() - began < speed.seek * 4, "each disk has one extent, which takes three seeks");
    let lost = on(&store, 2)[0];
    store.shutdown().await;

    machine.drives[2].set_hung(true);
    let store = machine.open().await;
    assert!(matches!(read(&store, lost, LEN).await, Err(ReadError::Unreachable(_))));
    put(&store, 40..50).await;
    machine.drives[2].set_hung(false);
    until("it has been read", || store.losses() == 1).await;
    assert_holds(&store, 0..50).await;
}
