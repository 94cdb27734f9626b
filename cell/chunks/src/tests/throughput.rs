//! Throughput on slowed disks, in simulated time.

use super::{chunk, config, disk, id};
use crate::{
    Directories, LocalStore,
    disk::{Disk, Drive, SlowDisk, Speed},
    payload::Chunk,
};
use bulkhead_model::Timestamp;
use bulkhead_service::{
    Env,
    env::{Clock, Rng, SimulatedDelay},
};
use futures::{StreamExt as _, stream};
use std::{path::Path, sync::Arc, time::Duration};

/// Small chunks on slow disks keep the test cheap. A chunk takes about twice as long as a seek.
const SPEED: Speed = Speed { bytes_per_second: 1_000_000, seek: Duration::from_millis(8) };
const CHUNK_BYTES: u32 = 16_000;
const CHUNKS_PER_DISK: u64 = 200;
const READS_PER_DISK: u64 = 1_000;
const CLIENTS: usize = 64;

fn simulated() -> Env {
    let rng = Rng::from_seed(1);
    Env::simulated(Clock::manual(Timestamp(1)), rng.clone(), SimulatedDelay::new(rng, Duration::ZERO))
}

fn slowed(env: &Env) -> (Arc<dyn Disk>, Drive) {
    let drive = Drive::new(env);
    drive.set_speed(Some(SPEED));
    (Arc::new(SlowDisk::new(Arc::new(disk(1)), drive.clone())), drive)
}

/// The rates of writes and of random reads, as multiples of one disk's sequential rate.
async fn throughput(disks: u64) -> [f64; 2] {
    let env = simulated();
    let further = (1..disks).map(|number| format!("disk{number}").into()).collect();
    let directories = Directories { first: "disk0".into(), further, chunks_on_first: true };
    let opener = {
        let env = env.clone();
        Arc::new(move |_: &Path| slowed(&env).0)
    };
    let store = &LocalStore::open_disks(config(1), directories, opener, &env).await.expect("the store opens");
    let chunks = CHUNKS_PER_DISK * disks;
    let reads = READS_PER_DISK * disks;
    let content = &chunk(0, CHUNK_BYTES);
    let began = env.clock.now();
    let deadline = began + Duration::from_secs(3_600);

    let write = |number| async move {
        store.put(Chunk { id: id(number), ..content.clone() }, deadline).await.expect("the chunk is stored");
    };
    stream::iter(0..chunks).for_each_concurrent(CLIENTS, write).await;
    let written = env.clock.now();
    let read = |number| async move {
        store.read(id(number), 0..CHUNK_BYTES, deadline).await.expect("the chunk is read");
    };
    stream::iter(0..reads).map(|_| env.rng.below(chunks)).for_each_concurrent(CLIENTS, read).await;

    [(chunks, written - began), (reads, env.clock.now() - written)].map(|(count, took)| {
        Duration::from_millis(count * u64::from(CHUNK_BYTES) * 1_000 / SPEED.bytes_per_second).div_duration_f64(took)
    })
}

#[tokio::test(start_paused = true)]
async fn six_disks_write_and_read_five_times_as_fast_as_one() {
    let [write_one, read_one] = throughput(1).await;
    let [write_six, read_six] = throughput(6).await;
    let rates = format!("writes {write_one:.2} and {write_six:.2}, reads {read_one:.2} and {read_six:.2}");
    assert!((0.9..=1.0).contains(&write_one) && (0.6..0.7).contains(&read_one), "one disk is the limit: {rates}");
    assert!(write_six >= 5.0 * write_one && read_six >= 5.0 * read_one, "{rates}");
    println!("{rates}");
}

#[tokio::test(start_paused = true)]
async fn a_slowed_disk_has_one_head_that_seeks_and_can_hang() {
    let env = simulated();
    let (disk, drive) = slowed(&env);
    let file = disk.create("file", 100_000).expect("there is room");
    let began = env.clock.now();
    let read = async |offset| {
        let file = Arc::clone(&file);
        let read = env.tasks.blocking(move || file.read_at(&mut Vec::new(), 10_000, offset));
        read.await.expect("no panic").map(|()| (env.clock.now() - began).as_millis()).ok()
    };
    assert_eq!((read(0).await, read(10_000).await), (Some(18), Some(28)), "a sequential read needs no seek");
    let (first, second) = tokio::join!(read(50_000), read(0));
    assert_eq!((first.min(second), first.max(second)), (Some(46), Some(64)));

    drive.set_hung(true);
    let mut hung = std::pin::pin!(read(0));
    assert!(tokio::time::timeout(Duration::from_secs(60), &mut hung).await.is_err());
    drive.set_hung(false);
    assert!(hung.await.is_some());
    drive.set_failed(true);
    assert_eq!(read(0).await, None);
}
