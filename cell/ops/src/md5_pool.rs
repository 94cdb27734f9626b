//! A pool of threads that compute the MD5 of large bodies. While threads are available, each body gets its own. Beyond
//! that, one thread hashes several bodies in parallel, each in its own SIMD lane.
//!
//! A thread starts hashing immediately, even if some of its lanes are empty. The queue is bounded by the node's memory
//! budget, because each body has at most one buffer queued, and that buffer counts against the budget.

use bulkhead_cell_limits::{ASYNC_THREAD_HASH_BYTES_MAX, CORES_PER_MD5_THREAD, HASH_STEP_BYTES};
use bulkhead_md5::{LANES, Md5, update_all};
use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    num::NonZeroUsize,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};
use tokio::{sync::oneshot, task::spawn_blocking};

/// A handle to the pool. Cheap to clone; clones share the threads.
#[derive(Clone)]
pub struct Md5Pool {
    state: Arc<Mutex<State>>,
    /// Callers hash buffers of up to this size themselves, without the pool.
    pub(crate) unpooled_bytes_max: usize,
}

struct State {
    /// The number of threads that may still be started. A thread exits when it is idle.
    available_threads: usize,
    waiting_jobs: VecDeque<Job>,
}

struct Job {
    md5: Md5,
    remaining_bytes: Bytes,
    result_sender: oneshot::Sender<Md5>,
}

impl Default for Md5Pool {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self::new(cores.div_ceil(CORES_PER_MD5_THREAD))
    }
}

impl Md5Pool {
    fn new(threads: usize) -> Self {
        let state = Arc::new(Mutex::new(State { available_threads: threads, waiting_jobs: VecDeque::new() }));
        Self { state, unpooled_bytes_max: ASYNC_THREAD_HASH_BYTES_MAX }
    }

    /// Returns a pool that leaves all hashing to the callers, because threads would make a simulation nondeterministic.
    pub(crate) fn for_simulation() -> Self {
        Self { unpooled_bytes_max: usize::MAX, ..Self::new(1) }
    }

    /// Adds `bytes` to `md5` in the background.
    pub fn submit_update(&self, md5: Md5, bytes: Bytes) -> oneshot::Receiver<Md5> {
        let (result_sender, result_receiver) = oneshot::channel();
        let job = Job { md5, remaining_bytes: bytes, result_sender };
        let mut state = self.state.lock();
        if state.available_threads == 0 {
            state.waiting_jobs.push_back(job);
        } else {
            state.available_threads -= 1;
            drop(state);
            let pool = self.clone();
            spawn_blocking(move || pool.run_worker(vec![job], hash_step));
        }

        result_receiver
    }

    fn run_worker(&self, mut lanes: Vec<Job>, mut step: impl FnMut(&mut Vec<Job>)) {
        while self.refill_lanes(&mut lanes) {
            // If hashing panics, drop the jobs in the lanes, which fails their uploads. The thread must continue,
            // because no other thread would serve the waiting jobs.
            if catch_unwind(AssertUnwindSafe(|| step(&mut lanes))).is_err() {
                lanes.clear();
            }
            // Yield the CPU, so that on busy cores a small request does not have to wait until a whole chunk is hashed.
            std::thread::yield_now();
        }
    }

    /// Moves the jobs in the lanes to the back of the queue, and refills the lanes from the front. This round robin
    /// keeps large chunks from delaying other jobs. Returns `false` if there are no jobs and the thread should exit.
    fn refill_lanes(&self, lanes: &mut Vec<Job>) -> bool {
        let mut state = self.state.lock();
        state.waiting_jobs.extend(lanes.drain(..));
        let job_count = state.waiting_jobs.len().min(LANES);
        lanes.extend(state.waiting_jobs.drain(..job_count));
        state.available_threads += usize::from(job_count == 0);
        job_count > 0
    }
}

/// Hashes up to `HASH_STEP_BYTES` of each job, and sends the results of the finished jobs.
fn hash_step(lanes: &mut Vec<Job>) {
    let step_len = |remaining_bytes: &Bytes| remaining_bytes.len().min(HASH_STEP_BYTES);
    update_all(
        lanes.iter_mut().map(|Job { md5, remaining_bytes, .. }| (md5, &remaining_bytes[..step_len(remaining_bytes)])),
    );
    for Job { remaining_bytes, .. } in lanes.iter_mut() {
        remaining_bytes.advance(step_len(remaining_bytes));
    }

    for Job { md5, remaining_bytes, result_sender } in lanes.extract_if(.., |job| job.remaining_bytes.is_empty()) {
        // Drop the buffer first, so that its memory returns to the node's budget before the upload continues.
        drop(remaining_bytes);
        // Ignore a send error, which only means that the upload was cancelled.
        drop(result_sender.send(md5));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use md5::Digest as _;

    fn test_body(size_factor: usize) -> Bytes {
        (0..size_factor * HASH_STEP_BYTES / 3 + size_factor).map(|offset| (offset * size_factor % 251) as u8).collect()
    }

    #[tokio::test]
    async fn hashes_are_correct_with_more_bodies_than_lanes() {
        for threads in [1, 3] {
            let pool = Md5Pool::new(threads);
            let bodies = Vec::from_iter((0..3 * LANES).map(test_body));
            let hash = async |body: &Bytes| {
                let mut md5 = Md5::default();
                for half in [body.slice(..body.len() / 2), body.slice(body.len() / 2..)] {
                    md5 = pool.submit_update(md5, half).await.expect("hashed");
                }
                assert_eq!(md5.finish()[..], md5::Md5::digest(body)[..], "{} bytes", body.len());
            };

            futures::future::join_all(bodies.iter().map(hash)).await;
        }
    }

    #[test]
    fn panic_fails_only_the_bodies_in_the_lanes() {
        let pool = Md5Pool::new(0);
        let mut is_first_step = true;
        let mut receivers: Vec<_> = (0..=LANES).map(|_| pool.submit_update(Md5::default(), test_body(1))).collect();
        pool.run_worker(Vec::new(), |lanes| {
            assert!(!std::mem::take(&mut is_first_step), "the first step panics deliberately");
            hash_step(lanes);
        });

        let succeeded: Vec<bool> = receivers.iter_mut().map(|receiver| receiver.try_recv().is_ok()).collect();
        assert_eq!(succeeded, Vec::from_iter((0..=LANES).map(|body_index| body_index == LANES)));
        assert_eq!(pool.state.lock().available_threads, 1);
    }

    #[test]
    fn small_body_does_not_wait_for_large_bodies() {
        let pool = Md5Pool::new(0);
        let mut lanes = Vec::new();
        let mut large_receivers: Vec<_> =
            (0..LANES).map(|_| pool.submit_update(Md5::default(), test_body(10))).collect();
        let mut small_receiver = pool.submit_update(Md5::default(), test_body(1));
        for _ in 0..2 {
            assert!(pool.refill_lanes(&mut lanes));
            assert_eq!(lanes.len(), LANES);
            hash_step(&mut lanes);
        }

        assert!(small_receiver.try_recv().is_ok() && large_receivers.iter_mut().all(|large| large.try_recv().is_err()));
    }
}
