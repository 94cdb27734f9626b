//! Tests scrub on several spinning disks, in simulated time.

use super::*;
use crate::slow_disk_cell::{DISK_SPEED, SlowDiskCell};
use bulkhead_model::NodeId;
use std::path::Path;
use tokio::time::{sleep, timeout};

/// Runs a new scrub of the first node for `seconds`, and returns its stats.
async fn run_new_scrub(cell: &SlowDiskCell, dir: &Path, period_seconds: u64, seconds: u64) -> DiskScrubStats {
    run(&mut new_scrub(cell, dir, period_seconds), seconds).await
}

fn new_scrub(cell: &SlowDiskCell, dir: &Path, period_seconds: u64) -> Scrub {
    Scrub::from_shared(SharedScrubState {
        chunks: cell.stores[0].clone(),
        stats: Arc::default(),
        env: cell.env.clone(),
        is_node_busy: Box::new(|| true),
        period: Duration::from_secs(period_seconds),
        legacy_progress_path: dir.join("scrub.json"),
        disk_stats: Mutex::default(),
    })
}

async fn run(scrub: &mut Scrub, seconds: u64) -> DiskScrubStats {
    let steps = async {
        loop {
            sleep(scrub.step().await.expect("no disk fails")).await;
        }
    };
    assert!(timeout(Duration::from_secs(seconds), steps).await.is_err());
    scrub.shared.stats.snapshot().scrub
}

#[tokio::test(start_paused = true)]
async fn hung_disk_does_not_delay_the_scrub_of_other_disks() {
    let cell = SlowDiskCell::start(300).await;
    let dir = tempfile::tempdir().expect("a directory");
    let chunks_on_hung_disk = cell.stores[0].local_store().disks()[1].stats().chunk_count as u64;
    cell.io_simulators[0][1].set_hung(true);
    let scrub_stats = run_new_scrub(&cell, dir.path(), 10, 6).await;
    assert_eq!((scrub_stats.chunks_read, scrub_stats.verified_since), (300 - chunks_on_hung_disk, None));
}

#[tokio::test(start_paused = true)]
async fn scrub_reads_sequentially_and_resumes_after_a_restart() {
    let cell = SlowDiskCell::start(2_400).await;
    let dir = tempfile::tempdir().expect("a directory");
    let busy_time = || cell.io_simulators[0].iter().map(|simulator| simulator.usage().busy_time).sum::<Duration>();
    let busy_time_before = busy_time();

    // Progress is saved after 60 of the 80 seconds of the pass.
    let first_run = run_new_scrub(&cell, dir.path(), 160, 65).await;
    assert!(first_run.verified_since.is_none() && first_run.chunks_read > 1_800, "{first_run:?}");

    let time_per_chunk =
        (busy_time() - busy_time_before) / u32::try_from(first_run.chunks_read).expect("the chunk count fits in u32");
    assert!(time_per_chunk < DISK_SPEED.seek_time * 5 / 4, "{time_per_chunk:?} includes a seek");
    let second_run = run_new_scrub(&cell, dir.path(), 160, 30).await;
    assert!(
        second_run.verified_since.is_some() && (2_400 - first_run.chunks_read..700).contains(&second_run.chunks_read),
        "{second_run:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn each_requested_scrub_reads_every_chunk_without_pacing() {
    let cell = SlowDiskCell::start(300).await;
    let dir = tempfile::tempdir().expect("a directory");
    let mut scrub = new_scrub(&cell, dir.path(), 1_000_000);
    let stats = Arc::clone(&scrub.shared.stats);
    assert!(run(&mut scrub, 30).await.chunks_read < 300);

    // The first request interrupts a slow pass, and the second one interrupts the pause between passes.
    for new_node in [NodeId(4), NodeId(5)] {
        let requested_at = cell.env.clock.wall_time();
        assert!(!stats.request_scrub(new_node));
        let scrub_stats = run(&mut scrub, 30).await;
        assert!(scrub_stats.chunks_read == 300 && scrub_stats.verified_since >= Some(requested_at), "{scrub_stats:?}");
        assert!(stats.request_scrub(new_node));
        assert_eq!(run(&mut scrub, 30).await, scrub_stats, "a repeated request starts no pass");
    }
}
