//! Lets small requests pass bulk transfers on the threads that run async tasks.
//!
//! The runtime runs tasks in the order in which they became ready, and looks for new network events only now and then.
//! Copying, checksumming or decrypting a megabyte takes as long as ten small requests, so a small request would wait
//! for one such step of every transfer, and again at each of its own steps. Transfers therefore take turns: each waits
//! until a thread has run its other tasks. An idle thread grants a turn at once, so no capacity is lost.

use bulkhead_cell_limits::BULK_BYTES_MIN;
use bulkhead_service::env::Tasks;
use std::sync::{Arc, OnceLock};
use tokio::{runtime::Handle, sync::Semaphore, task::yield_now};

/// A queue of steps that let other tasks go first.
pub struct BulkTurns {
    steps_per_thread: usize,
    /// Has that many permits for each thread of the runtime.
    threads: OnceLock<Arc<Semaphore>>,
}

impl Default for BulkTurns {
    fn default() -> Self {
        Self::new(1)
    }
}

impl BulkTurns {
    /// Lets each thread run `steps_per_thread` steps between its other tasks.
    pub fn new(steps_per_thread: usize) -> Self {
        Self { steps_per_thread, threads: OnceLock::new() }
    }

    /// Waits for a turn to process `bytes`. A small amount needs none.
    pub async fn wait(&self, bytes: usize, tasks: &Tasks) {
        if bytes >= BULK_BYTES_MIN {
            self.wait_for_turn(tasks).await;
        }
    }

    /// Waits for a turn. Turns are granted in order of arrival.
    pub async fn wait_for_turn(&self, tasks: &Tasks) {
        let permit_count = || Handle::current().metrics().num_workers() * self.steps_per_thread;
        let threads = self.threads.get_or_init(|| Arc::new(Semaphore::new(permit_count())));
        let threads = Arc::clone(threads);
        // A task of its own holds the permit, because a caller that is no longer polled would block all transfers.
        let turn = tasks.run_in_task(async move {
            let _permit = threads.acquire().await.expect("the semaphore is never closed");
            yield_now().await;
        });

        // The task fails only when the process is stopping, and then the order does not matter.
        drop(turn.await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt as _, poll};
    use std::{
        pin::pin,
        sync::atomic::{AtomicUsize, Ordering},
    };
    use tokio::task::JoinSet;

    #[tokio::test]
    async fn small_request_waits_for_few_steps_of_many_transfers() {
        const TRANSFERS: usize = 50;
        const STEPS: usize = 4;
        let turns = Arc::new(BulkTurns::default());
        let finished_steps = Arc::new(AtomicUsize::new(0));
        let mut transfers = JoinSet::new();
        for _ in 0..TRANSFERS {
            let turns = Arc::clone(&turns);
            let finished_steps = Arc::clone(&finished_steps);
            transfers.spawn(async move {
                for _ in 0..STEPS {
                    turns.wait(BULK_BYTES_MIN, &Tasks::default()).await;
                    finished_steps.fetch_add(1, Ordering::Relaxed);
                }
            });
        }

        // Each iteration is one step of a small request.
        let small_requests = async {
            let mut most_steps_waited = 0;
            for _ in 0..TRANSFERS {
                let steps_before = finished_steps.load(Ordering::Relaxed);
                yield_now().await;
                most_steps_waited = most_steps_waited.max(finished_steps.load(Ordering::Relaxed) - steps_before);
            }
            most_steps_waited
        };

        let most_steps_waited = small_requests.await;
        assert!((1..=2).contains(&most_steps_waited), "{most_steps_waited}");
        transfers.join_all().await;
        assert_eq!(finished_steps.load(Ordering::Relaxed), TRANSFERS * STEPS);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_transfer_does_not_block_others() {
        let turns = BulkTurns::default();
        let tasks = Tasks::default();
        let mut stalled = pin!(turns.wait(BULK_BYTES_MIN, &tasks));
        assert!(poll!(&mut stalled).is_pending());

        assert!(turns.wait(BULK_BYTES_MIN - 1, &tasks).now_or_never().is_some(), "a small amount needs no turn");
        let other = tokio::time::timeout(std::time::Duration::from_secs(60), turns.wait(BULK_BYTES_MIN, &tasks));
        other.await.expect("the other transfer gets its turn");
    }
}
