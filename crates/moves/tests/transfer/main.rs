//! Tests the rate, fairness and ordering of transfers in simulated time.

mod cells;

use bulkhead_moves::{Pace, Window};
use bulkhead_service::env::Clock;
use cells::{Cells, SOURCE, TARGET};
use futures::future::{join, join_all};
use std::time::Duration;

const PAIR: (&str, &str) = ("c1", "c2");

fn job(window: &Window) -> Pace {
    Pace::new(Clock::system(), u64::MAX, window)
}

fn alone() -> Pace {
    job(&Window::default())
}

/// Runs `check` while transfers that take much longer are in progress.
async fn during(transfers: impl Future, check: impl Future<Output = ()>) {
    tokio::select! {
        biased;
        _ = transfers => panic!("the transfers ended early"),
        () = check => {}
    }
}

#[tokio::test(start_paused = true)]
async fn small_objects_travel_several_pages_per_round_trip() {
    let took = Cells::new(1_000, 0).copy(PAIR, alone()).await;
    assert!(took < 10_000, "{took} ms, where single pages take 200 s");
}

#[tokio::test(start_paused = true)]
async fn large_objects_fill_the_window_across_pages_and_nodes() {
    for (pages, chunks) in [(200, 32), (10, 640)] {
        let cells = Cells::new(pages, chunks);
        let took = cells.copy(PAIR, alone()).await;
        assert!((20_000..26_000).contains(&took), "{took} ms, where a window that is always full takes 20 s");
        assert_eq!(cells.0.lock().used_nodes.len(), 6);
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_keeps_to_its_rate_limit() {
    let took = Cells::new(10, 32).copy(PAIR, Pace::new(Clock::system(), 16 << 20, &Window::default())).await;
    assert!((19_500..24_000).contains(&took), "{took} ms");
}

#[tokio::test(start_paused = true)]
async fn a_link_that_becomes_slow_stays_full_without_timeouts() {
    let cells = Cells::new(1, 100_000);
    let check = async {
        for millis in [1, 100, 250, 1_000] {
            cells.0.lock().chunk_time = Duration::from_millis(millis);
            let written = cells.written_in(30).await;
            assert!(written >= (24_000 / millis).min(8_000), "{written} MiB at {millis} ms each");
        }
    };
    during(cells.copy(PAIR, alone()), check).await;
}

#[tokio::test(start_paused = true)]
async fn a_busy_cell_slows_a_transfer_in_the_middle_of_an_object_but_not_a_cutover() {
    let cells = Cells::new(1, 100_000);
    let check = async {
        for (is_busy, expected) in [(false, 600..700), (true, 30..50), (false, 600..700)] {
            cells.0.lock().is_busy = is_busy;
            cells.written_in(3).await;
            let written = cells.written_in(2).await;
            assert!(expected.contains(&written), "{written} MiB, busy: {is_busy}");
        }
    };
    during(cells.copy(PAIR, alone()), check).await;

    let cells = Cells::new(10, 0);
    cells.0.lock().is_busy = true;
    let status = cells.0.lock().status();
    let moved = cells.run(PAIR, status, &alone()).await.expect("one page");
    assert!(moved.is_busy && moved.status.step == 1, "{moved:?}");
    assert!(cells.run(PAIR, moved.status, &alone().urgent()).await.expect("all pages").has_caught_up);
}

#[tokio::test(start_paused = true)]
async fn jobs_share_a_window_and_each_gets_two_thirds_of_an_equal_part() {
    let window = Window::default();
    let jobs = [32, 32, 640, 100_000].map(|chunks| Cells::new(1_000, chunks));
    let check = async {
        let written = join_all(jobs.iter().map(|cells| cells.written_in(20))).await;
        // While a job is between two runs, the others use its part.
        assert!(written.iter().all(|written| (1_600..3_600).contains(written)), "{written:?} of 9,600 MiB");
    };
    during(join_all(jobs.iter().map(|cells| cells.copy(PAIR, job(&window)))), check).await;
}

#[tokio::test(start_paused = true)]
async fn a_hung_cell_leaves_room_for_other_jobs_even_to_the_same_target() {
    for targets in [["c2"; 6], ["c2", "c3", "c4", "c5", "c6", "c7"]] {
        let window = Window::default();
        let hung = Cells::new(1, 100_000);
        let healthy = Cells::new(10, 32);
        let check = async {
            hung.written_in(3).await;
            hung.0.lock().hung_nodes = SOURCE.into();
            hung.written_in(1).await;
            let took = healthy.copy(PAIR, job(&window)).await;
            assert!(took < 4_000, "{took} ms");
        };
        during(join_all(targets.map(|target| hung.copy(("hung", target), job(&window)))), check).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_hung_node_gets_no_chunks() {
    let cells = Cells::new(50, 32);
    cells.0.lock().hung_nodes = vec![SOURCE[1], TARGET[2]];
    let took = cells.copy(PAIR, alone()).await;
    assert!(took < 10_000, "{took} ms");
}

#[tokio::test(start_paused = true)]
async fn nodes_of_an_older_build_get_single_pages() {
    for old_nodes in [&SOURCE[..], &TARGET, &TARGET[..1], &TARGET[1..]] {
        let cells = Cells::new(40, 2);
        cells.0.lock().old_nodes = old_nodes.into();
        cells.copy(PAIR, alone()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_is_overtaken_continues_from_the_position_of_the_copy() {
    let cells = Cells::new(200, 0);
    let stale = cells.0.lock().status();
    join(cells.copy(PAIR, alone()), cells.copy(PAIR, alone())).await;
    let moved = cells.run(PAIR, stale, &alone()).await.expect("being overtaken is no failure");
    assert!(!moved.has_caught_up && moved.status.step == 200, "{moved:?}");
}
