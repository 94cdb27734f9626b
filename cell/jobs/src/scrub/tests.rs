//! Scrub on several spinning disks, in simulated time.

use super::*;
use crate::slow_cell::{SPEED, SlowCell};
use bulkhead_model::NodeId;
use std::path::Path;
use tokio::time::{sleep, timeout};

/// Runs a new scrub of the first node for `seconds`, and returns its figures.
async fn scrub(cell: &SlowCell, dir: &Path, period: u64, seconds: u64) -> Counts {
    run(&mut new_scrub(cell, dir, period), seconds).await
}

fn new_scrub(cell: &SlowCell, dir: &Path, period: u64) -> Scrub {
    Scrub::with(Shared {
        chunks: cell.stores[0].clone(),
        figures: Arc::default(),
        env: cell.env.clone(),
        is_busy: Box::new(|| true),
        period: Duration::from_secs(period),
        path: dir.join("scrub.json"),
        counts: Mutex::default(),
    })
}

async fn run(scrub: &mut Scrub, seconds: u64) -> Counts {
    let steps = async {
        loop {
            sleep(scrub.step().await.expect("no disk fails")).await;
        }
    };
    assert!(timeout(Duration::from_secs(seconds), steps).await.is_err());
    scrub.shared.figures.snapshot().scrub
}

#[tokio::test(start_paused = true)]
async fn a_hung_disk_delays_the_scrub_of_no_other_disk() {
    let cell = SlowCell::start(300).await;
    let dir = tempfile::tempdir().expect("a directory");
    let on_hung_disk = cell.stores[0].local().disks()[1].figures().chunks as u64;
    cell.drives[0][1].set_hung(true);
    let counts = scrub(&cell, dir.path(), 10, 6).await;
    assert_eq!((counts.read, counts.whole_since), (300 - on_hung_disk, None));
}

#[tokio::test(start_paused = true)]
async fn scrub_reads_sequentially_and_resumes_after_a_restart() {
    let cell = SlowCell::start(2_400).await;
    let dir = tempfile::tempdir().expect("a directory");
    let busy = || cell.drives[0].iter().map(|drive| drive.usage().busy).sum::<Duration>();
    let before = busy();
    // Progress is saved after 60 of the 80 seconds of the pass.
    let first = scrub(&cell, dir.path(), 160, 65).await;
    assert!(first.whole_since.is_none() && first.read > 1_800, "{first:?}");
    let per_chunk = (busy() - before) / u32::try_from(first.read).expect("few");
    assert!(per_chunk < SPEED.seek * 5 / 4, "{per_chunk:?} includes a seek");
    let second = scrub(&cell, dir.path(), 160, 30).await;
    assert!(second.whole_since.is_some() && (2_400 - first.read..700).contains(&second.read), "{second:?}");
}

#[tokio::test(start_paused = true)]
async fn each_requested_scrub_reads_every_chunk_at_once() {
    let cell = SlowCell::start(300).await;
    let dir = tempfile::tempdir().expect("a directory");
    let mut scrub = new_scrub(&cell, dir.path(), 1_000_000);
    let figures = Arc::clone(&scrub.shared.figures);
    assert!(run(&mut scrub, 30).await.read < 300);
    // The first request interrupts a slow pass, and the second one the pause between passes.
    for new_node in [NodeId(4), NodeId(5)] {
        let asked = cell.env.clock.wall();
        assert!(!figures.request_scrub(new_node));
        let counts = run(&mut scrub, 30).await;
        assert!(counts.read == 300 && counts.whole_since >= Some(asked), "{counts:?}");
        assert!(figures.request_scrub(new_node));
        assert_eq!(run(&mut scrub, 30).await, counts, "a repeated request starts no pass");
    }
}
