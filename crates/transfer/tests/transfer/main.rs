//! Tests the rate, fairness and ordering of transfers in simulated time. An account is transferred in pages (batches of
//! index rows), and a *window* limits the bytes in flight.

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
    let elapsed_ms = FakeCells::new(1_000, 0).copy_all_pages(CELL_PAIR, standalone_throttle()).await;
    assert!(elapsed_ms < 10_000, "{elapsed_ms} ms; single pages would take 200 s");
}

#[tokio::test(start_paused = true)]
async fn large_objects_fill_the_window_across_pages_and_nodes() {
    for (pages, chunks) in [(200, 32), (10, 640)] {
        let cells = FakeCells::new(pages, chunks);
        let elapsed_ms = cells.copy_all_pages(CELL_PAIR, standalone_throttle()).await;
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
        .copy_all_pages(CELL_PAIR, Throttle::new(Clock::system(), 16 << 20, &InFlightWindow::default()))
        .await;
    assert!((19_500..24_000).contains(&elapsed_ms), "{elapsed_ms} ms");
}

#[tokio::test(start_paused = true)]
async fn link_that_becomes_slower_stays_saturated_without_timeouts() {
    let cells = FakeCells::new(1, 100_000);
    let check = async {
        for chunk_ms in [1, 100, 250, 1_000] {
            cells.0.lock().link_time_per_chunk = Duration::from_millis(chunk_ms);
            let written_mib = cells.sleep_and_measure_mib(30).await;
            assert!(written_mib >= (24_000 / chunk_ms).min(8_000), "{written_mib} MiB at {chunk_ms} ms each");
        }
    };

    check_during(cells.copy_all_pages(CELL_PAIR, standalone_throttle()), check).await;
}

#[tokio::test(start_paused = true)]
async fn busy_cell_slows_a_running_transfer_but_not_a_cutover() {
    let cells = FakeCells::new(1, 100_000);
    let check = async {
        for (is_busy, expected) in [(false, 600..700), (true, 30..50), (false, 600..700)] {
            cells.0.lock().is_busy_with_tenants = is_busy;
            cells.sleep_and_measure_mib(3).await;
            let written_mib = cells.sleep_and_measure_mib(2).await;
            assert!(expected.contains(&written_mib), "{written_mib} MiB, busy: {is_busy}");
        }
    };

    check_during(cells.copy_all_pages(CELL_PAIR, standalone_throttle()), check).await;

    let cells = FakeCells::new(10, 0);
    cells.0.lock().is_busy_with_tenants = true;
    let status = cells.0.lock().status();
    let outcome = cells.copy_one_pass(CELL_PAIR, status, &standalone_throttle()).await.expect("one page");
    assert!(outcome.is_either_cell_busy && outcome.status.import_step == 1, "{outcome:?}");
    assert!(
        cells
            .copy_one_pass(CELL_PAIR, outcome.status, &standalone_throttle().for_cutover())
            .await
            .expect("all pages")
            .has_caught_up
    );
}

#[tokio::test(start_paused = true)]
async fn jobs_of_one_worker_each_get_at_least_two_thirds_of_a_fair_share() {
    let window = InFlightWindow::default();
    let cells_by_job = [32, 32, 640, 100_000].map(|chunks| FakeCells::new(1_000, chunks));
    let check = async {
        let written_mib = join_all(cells_by_job.iter().map(|cells| cells.sleep_and_measure_mib(20))).await;
        // Each job copies in several passes. Between two of its passes, the other jobs use its share.
        assert!(
            written_mib.iter().all(|written_mib| (1_600..3_600).contains(written_mib)),
            "{written_mib:?} of 9,600 MiB"
        );
    };

    check_during(
        join_all(cells_by_job.iter().map(|cells| cells.copy_all_pages(CELL_PAIR, job_throttle(&window)))),
        check,
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn hung_cell_does_not_block_other_jobs_even_to_same_target() {
    for targets in [["c2"; 6], ["c2", "c3", "c4", "c5", "c6", "c7"]] {
        let window = InFlightWindow::default();
        let hung_cells = FakeCells::new(1, 100_000);
        let healthy_cells = FakeCells::new(10, 32);
        let check = async {
            hung_cells.sleep_and_measure_mib(3).await;
            hung_cells.0.lock().hung_nodes = SOURCE_PORTS.into();
            hung_cells.sleep_and_measure_mib(1).await;
            let elapsed_ms = healthy_cells.copy_all_pages(CELL_PAIR, job_throttle(&window)).await;
            assert!(elapsed_ms < 4_000, "{elapsed_ms} ms");
        };

        check_during(
            join_all(targets.map(|target| hung_cells.copy_all_pages(("hung", target), job_throttle(&window)))),
            check,
        )
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn hung_node_receives_no_chunks() {
    let cells = FakeCells::new(50, 32);
    cells.0.lock().hung_nodes = vec![SOURCE_PORTS[1], TARGET_PORTS[2]];
    let elapsed_ms = cells.copy_all_pages(CELL_PAIR, standalone_throttle()).await;
    assert!(elapsed_ms < 10_000, "{elapsed_ms} ms");
}

#[tokio::test(start_paused = true)]
async fn stale_worker_continues_from_current_copy_position() {
    let cells = FakeCells::new(200, 0);
    let stale_status = cells.0.lock().status();
    join(
        cells.copy_all_pages(CELL_PAIR, standalone_throttle()),
        cells.copy_all_pages(CELL_PAIR, standalone_throttle()),
    )
    .await;
    let outcome = cells
        .copy_one_pass(CELL_PAIR, stale_status, &standalone_throttle())
        .await
        .expect("a concurrent import by another worker is not a failure");
    assert!(!outcome.has_caught_up && outcome.status.import_step == 200, "{outcome:?}");
}
