//! Batches Raft read-index requests. A *round* is one confirmation of the read index, and serves all readers that were
//! waiting when it started.
//!
//! Invariant: a reader never gets the result of a round that started before the reader arrived. A round starts after
//! its readers were taken from the queue, and only one round is in flight, so later readers join the next one. This
//! module must not depend on how a round works.

use crate::limits::{READ_BATCH_YIELDS_MAX, READ_WAITERS_MAX};
use std::future::Future;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

/// The log position that must be applied before a read is served, or the reason why it could not be confirmed. A
/// position is a count of log entries.
pub(crate) type ReadIndexResult = Result<u64, String>;

/// The readers' end of the queue. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ReadQueue {
    queue: mpsc::Sender<oneshot::Sender<ReadIndexResult>>,
}

/// Takes readers from the queue and runs one read-index round for each batch of them.
pub(crate) struct ReadIndexBatcher {
    queue: mpsc::Receiver<oneshot::Sender<ReadIndexResult>>,
}

/// Creates the queue.
pub(crate) fn queue() -> (ReadQueue, ReadIndexBatcher) {
    let (sender, receiver) = mpsc::channel(READ_WAITERS_MAX);
    (ReadQueue { queue: sender }, ReadIndexBatcher { queue: receiver })
}

impl ReadQueue {
    /// Returns a log position that includes every command acknowledged before this call. The position is confirmed by a
    /// round that begins after the call.
    pub async fn read_index(&self, deadline: Instant) -> ReadIndexResult {
        let (sender, receiver) = oneshot::channel();
        let request = async {
            self.queue.send(sender).await.map_err(|_| "this node is stopping".to_owned())?;
            receiver.await.map_err(|_| "this node is stopping".to_owned())?
        };
        timeout_at(deadline, request).await.unwrap_or_else(|_| Err("no majority confirmed the position in time".into()))
    }
}

impl ReadIndexBatcher {
    /// Yields, so that runnable requests can reach the queue and join this round instead of needing another. Costs
    /// nothing when the node is lightly loaded.
    async fn collect_more_readers(&mut self, readers: &mut Vec<oneshot::Sender<ReadIndexResult>>) {
        for _ in 0..READ_BATCH_YIELDS_MAX {
            let previous_len = readers.len();
            tokio::task::yield_now().await;
            while readers.len() < READ_WAITERS_MAX
                && let Ok(reader) = self.queue.try_recv()
            {
                readers.push(reader);
            }

            if readers.len() == previous_len {
                return;
            }
        }
    }

    /// Runs rounds while there are readers, until every [`ReadQueue`] is dropped.
    pub async fn run<F: Future<Output = ReadIndexResult>>(mut self, confirm_read_index: impl Fn() -> F) {
        let mut readers = Vec::new();
        while self.queue.recv_many(&mut readers, READ_WAITERS_MAX).await > 0 {
            self.collect_more_readers(&mut readers).await;
            metrics::counter!("bulkhead_replica_read_rounds_total").increment(1);
            metrics::counter!("bulkhead_replica_reads_total").increment(readers.len() as u64);
            let result = confirm_read_index().await;
            for reader in readers.drain(..) {
                // Ignore a send error, which means that the reader has timed out.
                drop(reader.send(result.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;
    use std::{
        sync::{
            Arc,
            atomic::{AtomicU64, Ordering},
        },
        time::Duration,
    };
    use tokio::sync::Semaphore;

    /// Controls test rounds, which return their number and finish when `finish_permits` has a permit.
    struct RoundControl {
        started_rounds: AtomicU64,
        finish_permits: Semaphore,
    }

    fn start_batcher() -> (ReadQueue, Arc<RoundControl>, Env) {
        let env = Env::for_tests(1);
        let control = Arc::new(RoundControl { started_rounds: AtomicU64::new(0), finish_permits: Semaphore::new(0) });
        let (read_queue, batcher) = queue();
        let task_control = Arc::clone(&control);
        env.tasks.spawn("rounds", async move {
            batcher
                .run(|| async {
                    let round_number = task_control.started_rounds.fetch_add(1, Ordering::SeqCst) + 1;
                    task_control.finish_permits.acquire().await.expect("never closed").forget();
                    Ok(round_number)
                })
                .await;
        });

        (read_queue, control, env)
    }

    async fn wait_for_rounds(control: &RoundControl, rounds: u64) {
        let wait = async {
            while control.started_rounds.load(Ordering::SeqCst) < rounds {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(5), wait).await.expect("the round starts");
    }

    #[tokio::test]
    async fn reader_never_uses_a_round_that_started_before_it_arrived() {
        let (read_queue, control, env) = start_batcher();
        let deadline = env.clock.now() + Duration::from_secs(5);
        let first_read = read_queue.read_index(deadline);
        let later_reads = async {
            wait_for_rounds(&control, 1).await;
            // The first round is in flight: all of these readers wait for the second.
            let queued_reads = futures::future::join_all((0..10).map(|_| read_queue.read_index(deadline)));
            control.finish_permits.add_permits(2);
            queued_reads.await
        };

        let (first_result, later_results) = tokio::join!(first_read, later_reads);
        assert_eq!(first_result, Ok(1));
        assert_eq!(later_results, vec![Ok(2); 10]);
        assert_eq!(control.started_rounds.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn reader_times_out_at_its_deadline() {
        let (read_queue, _control, env) = start_batcher();
        let response = read_queue.read_index(env.clock.now() + Duration::from_millis(30)).await;
        assert!(response.is_err());
    }
}
