//! Tests the rate, fairness and ordering of transfers in simulated time.

mod cells;

use bulkhead_service::env::Clock;
use bulkhead_transfer::{InFlightWindow, Throttle};
use cells::{FakeCells, SOURCE_PORTS, TARGET_PORTS};
use futures::future::{join, join_all};
use std::time::Duration;

const CELL_PAIR: (&str, &str) = ("c1", "c2");

fn job_throttle(window: &InFlightWindow) -> Throttle {
    Throttle::new(Clock::system(), u64::MAX, window)
}

fn standalone_throttle() -> Throttle {
    job_throttle(&InFlightWindow::default())
}

/// Runs `check` while transfers that take much longer are in progress.
async fn check_during(transfers: impl Future, check: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        _ = transfers => panic!("the transfers ended early"),
        () = check => {}
    }
}

#[tokio::test(start_paused = true)]
async fn small_objects_are_sent_in_several_pages_per_round_trip() {
    let elapsed_ms = FakeCells::new(1_000, 0).copy(CELL_PAIR, standalone_throttle()).await;
    assert!(elapsed_ms < 10_000, "{elapsed_ms} ms; single pages would take 200 s");
}

#[tokio::test(start_paused = true)]
async fn large_objects_fill_the_window_across_pages_and_nodes() {
    for (pages, chunks) in [(200, 32), (10, 640)] {
        let cells = FakeCells::new(pages, chunks);
        let elapsed_ms = cells.copy(CELL_PAIR, standalone_throttle()).await;
        assert!(
            (20_000..26_000).contains(&elapsed_ms),
            "{elapsed_ms} ms; a window that is always full would take 20 s"
        );
        assert_eq!(cells.0.lock().used_nodes.len(), 6);
    }
}

#[tokio::test(start_paused = true)]
async fn job_respects_its_rate_limit() {
    let elapsed_ms = FakeCells::new(10, 32)
        .copy(CELL_PAIR, Throttle::new(Clock::system(), 16 << 20, &InFlightWindow::default()))
        .await;
    assert!((19_500..24_000).contains(&elapsed_ms), "{elapsed_ms} ms");
}

#[tokio::test(start_paused = true)]
async fn slowing_link_stays_saturated_without_timeouts() {
    let cells = FakeCells::new(1, 100_000);
    let check = async {
        for millis in [1, 100, 250, 1_000] {
            cells.0.lock().chunk_time = Duration::from_millis(millis);
            let written_mib = cells.mib_written_in(30).await;
            assert!(written_mib >= (24_000 / millis).min(8_000), "{written_mib} MiB at {millis} ms each");
        }
    };

    check_during(cells.copy(CELL_PAIR, standalone_throttle()), check).await;
}

#[tokio::test(start_paused = true)]
async fn busy_cell_slows_transfer_mid_object_but_not_cutover() {
    let cells = FakeCells::new(1, 100_000);
    let check = async {
        for (is_busy, expected) in [(false, 600..700), (true, 30..50), (false, 600..700)] {
            cells.0.lock().is_busy = is_busy;
            cells.mib_written_in(3).await;
            let written_mib = cells.mib_written_in(2).await;
            assert!(expected.contains(&written_mib), "{written_mib} MiB, busy: {is_busy}");
        }
    };

    check_during(cells.copy(CELL_PAIR, standalone_throttle()), check).await;

    let cells = FakeCells::new(10, 0);
    cells.0.lock().is_busy = true;
    let status = cells.0.lock().status();
    let outcome = cells.run(CELL_PAIR, status, &standalone_throttle()).await.expect("one page");
    assert!(outcome.is_busy && outcome.status.import_step == 1, "{outcome:?}");
    assert!(
        cells
            .run(CELL_PAIR, outcome.status, &standalone_throttle().for_cutover())
            .await
            .expect("all pages")
            .has_caught_up
    );
}

#[tokio::test(start_paused = true)]
async fn jobs_sharing_a_window_each_get_two_thirds_of_a_fair_share() {
    let window = InFlightWindow::default();
    let jobs = [32, 32, 640, 100_000].map(|chunks| FakeCells::new(1_000, chunks));
    let check = async {
        let written_mib = join_all(jobs.iter().map(|cells| cells.mib_written_in(20))).await;
        // While a job is between two runs, the other jobs use its share.
        assert!(
            written_mib.iter().all(|written_mib| (1_600..3_600).contains(written_mib)),
            "{written_mib:?} of 9,600 MiB"
        );
    };

    check_during(join_all(jobs.iter().map(|cells| cells.copy(CELL_PAIR, job_throttle(&window)))), check).await;
}

#[tokio::test(start_paused = true)]
async fn hung_cell_does_not_block_other_jobs_even_to_same_target() {
    for targets in [["c2"; 6], ["c2", "c3", "c4", "c5", "c6", "c7"]] {
        let window = InFlightWindow::default();
        let hung = FakeCells::new(1, 100_000);
        let healthy = FakeCells::new(10, 32);
        let check = async {
            hung.mib_written_in(3).await;
            hung.0.lock().hung_nodes = SOURCE_PORTS.into();
            hung.mib_written_in(1).await;
            let elapsed_ms = healthy.copy(CELL_PAIR, job_throttle(&window)).await;
            assert!(elapsed_ms < 4_000, "{elapsed_ms} ms");
        };

        check_during(join_all(targets.map(|target| hung.copy(("hung", target), job_throttle(&window)))), check).await;
    }
}

#[tokio::test(start_paused = true)]
async fn hung_node_receives_no_chunks() {
    let cells = FakeCells::new(50, 32);
    cells.0.lock().hung_nodes = vec![SOURCE_PORTS[1], TARGET_PORTS[2]];
    let elapsed_ms = cells.copy(CELL_PAIR, standalone_throttle()).await;
    assert!(elapsed_ms < 10_000, "{elapsed_ms} ms");
}

#[tokio::test(start_paused = true)]
async fn nodes_of_an_older_build_get_single_pages() {
    for old_nodes in [&SOURCE_PORTS[..], &TARGET_PORTS, &TARGET_PORTS[..1], &TARGET_PORTS[1..]] {
        let cells = FakeCells::new(40, 2);
        cells.0.lock().old_nodes = old_nodes.into();
        cells.copy(CELL_PAIR, standalone_throttle()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn stale_worker_continues_from_current_copy_position() {
    let cells = FakeCells::new(200, 0);
    let stale_status = cells.0.lock().status();
    join(cells.copy(CELL_PAIR, standalone_throttle()), cells.copy(CELL_PAIR, standalone_throttle())).await;
    let outcome = cells
        .run(CELL_PAIR, stale_status, &standalone_throttle())
        .await
        .expect("a concurrent import by another worker is not a failure");
    assert!(!outcome.has_caught_up && outcome.status.import_step == 200, "{outcome:?}");
}
