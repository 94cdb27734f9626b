//! Tests the throughput of the store on slowed disks, in simulated time.

use super::{chunk, chunk_id, config, new_disk};
use crate::{
    ChunkDirectories, LocalStore,
    disk::{Disk, DiskSpeed, IoSimulator, SlowDisk},
    payload::Chunk,
};
use bulkhead_model::Timestamp;
use bulkhead_service::{
    Env,
    env::{Clock, Rng, SimulatedDiskDelay},
};
use futures::{StreamExt as _, stream};
use std::{path::Path, sync::Arc, time::Duration};

/// The speed of the simulated disks. Small chunks on slow disks keep the amount of test data small. Transferring a
/// chunk takes about twice as long as a seek.
const SPEED: DiskSpeed = DiskSpeed { bytes_per_second: 1_000_000, seek_time: Duration::from_millis(8) };
const CHUNK_BYTES: u32 = 16_000;
const CHUNKS_PER_DISK: u64 = 200;
const READS_PER_DISK: u64 = 1_000;
const CONCURRENT_REQUESTS: usize = 64;

fn simulated_env() -> Env {
    let rng = Rng::from_seed(1);
    Env::simulated(Clock::manual(Timestamp(1)), rng.clone(), SimulatedDiskDelay::new(rng, Duration::ZERO))
}

fn slow_disk(env: &Env) -> (Arc<dyn Disk>, IoSimulator) {
    let io_simulator = IoSimulator::new(env);
    io_simulator.set_speed(Some(SPEED));
    (Arc::new(SlowDisk::new(Arc::new(new_disk(1)), io_simulator.clone())), io_simulator)
}

/// The rates of writes and of random reads, as multiples of one disk's sequential rate.
async fn relative_throughput(disk_count: u64) -> [f64; 2] {
    let env = simulated_env();
    let additional_dirs = (1..disk_count).map(|number| format!("disk{number}").into()).collect();
    let directories = ChunkDirectories { first_dir: "disk0".into(), additional_dirs, first_dir_accepts_writes: true };
    let disk_factory = {
        let env = env.clone();
        Arc::new(move |_: &Path| slow_disk(&env).0)
    };

    let store = &LocalStore::open_disks(config(1), directories, disk_factory, &env).await.expect("the store opens");
    let chunk_count = CHUNKS_PER_DISK * disk_count;
    let read_count = READS_PER_DISK * disk_count;
    let template_chunk = &chunk(0, CHUNK_BYTES);
    let started_at = env.clock.now();
    let deadline = started_at + Duration::from_secs(3_600);

    let write = |number| async move {
        store
            .put(Chunk { id: chunk_id(number), ..template_chunk.clone() }, deadline)
            .await
            .expect("the chunk is stored");
    };
    stream::iter(0..chunk_count).for_each_concurrent(CONCURRENT_REQUESTS, write).await;

    let writes_finished_at = env.clock.now();
    let read = |number| async move {
        store.read(chunk_id(number), 0..CHUNK_BYTES, deadline).await.expect("the chunk is read");
    };
    stream::iter(0..read_count)
        .map(|_| env.rng.below(chunk_count))
        .for_each_concurrent(CONCURRENT_REQUESTS, read)
        .await;

    [(chunk_count, writes_finished_at - started_at), (read_count, env.clock.now() - writes_finished_at)].map(
        |(count, elapsed)| {
            Duration::from_millis(count * u64::from(CHUNK_BYTES) * 1_000 / SPEED.bytes_per_second)
                .div_duration_f64(elapsed)
        },
    )
}

#[tokio::test(start_paused = true)]
async fn six_disks_write_and_read_five_times_as_fast_as_one() {
    let [one_disk_write_rate, one_disk_read_rate] = relative_throughput(1).await;
    let [six_disk_write_rate, six_disk_read_rate] = relative_throughput(6).await;
    let rates = format!(
        "writes {one_disk_write_rate:.2} and {six_disk_write_rate:.2}, reads {one_disk_read_rate:.2} and \
         {six_disk_read_rate:.2}"
    );

    assert!(
        (0.9..=1.0).contains(&one_disk_write_rate) && (0.6..0.7).contains(&one_disk_read_rate),
        "a single disk must run at its simulated speed: {rates}"
    );

    assert!(
        six_disk_write_rate >= 5.0 * one_disk_write_rate && six_disk_read_rate >= 5.0 * one_disk_read_rate,
        "{rates}"
    );
    println!("{rates}");
}

#[tokio::test(start_paused = true)]
async fn slow_disk_simulates_seeks_queueing_hangs_and_failures() {
    let env = simulated_env();
    let (disk, io_simulator) = slow_disk(&env);
    let file = disk.create("file", 100_000).expect("the disk has space");
    let started_at = env.clock.now();
    let read = async |offset| {
        let file = Arc::clone(&file);
        let read = env.tasks.run_blocking_work(move || file.read_at(&mut Vec::new(), 10_000, offset));
        read.await.expect("no panic").map(|()| (env.clock.now() - started_at).as_millis()).ok()
    };

    assert_eq!((read(0).await, read(10_000).await), (Some(18), Some(28)), "a sequential read needs no seek");
    let (first, second) = tokio::join!(read(50_000), read(0));
    assert_eq!((first.min(second), first.max(second)), (Some(46), Some(64)));

    io_simulator.set_hung(true);
    let mut hung_read = std::pin::pin!(read(0));
    assert!(tokio::time::timeout(Duration::from_secs(60), &mut hung_read).await.is_err());
    io_simulator.set_hung(false);
    assert!(hung_read.await.is_some());
    io_simulator.set_failed(true);
    assert_eq!(read(0).await, None);
}
