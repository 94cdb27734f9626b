//! The threads that compute the MD5 of large bodies. While there are cores to spare, each body has a thread. Beyond that, bodies share the lanes of one.
//!
//! Nobody waits for lanes to fill. The queue is bounded by the node's memory budget: a body has one piece in it, which holds a share.

use bulkhead_cell_limits::{CORES_PER_MD5_THREAD, HASH_INLINE_BYTES_MAX, HASH_STEP_BYTES};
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

/// Cheap to clone; clones share the threads.
#[derive(Clone)]
pub struct Md5Pool {
    state: Arc<Mutex<State>>,
    /// Callers hash up to this many bytes at a time themselves.
    pub(crate) inline_bytes_max: usize,
}

struct State {
    /// Threads that may still be started. One ends when it has nothing to do.
    unused_threads: usize,
    waiting: VecDeque<Job>,
}

struct Job {
    md5: Md5,
    rest: Bytes,
    done: oneshot::Sender<Md5>,
}

impl Default for Md5Pool {
    fn default() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        Self::new(cores.div_ceil(CORES_PER_MD5_THREAD))
    }
}

impl Md5Pool {
    fn new(threads: usize) -> Self {
        let state = Arc::new(Mutex::new(State { unused_threads: threads, waiting: VecDeque::new() }));
        Self { state, inline_bytes_max: HASH_INLINE_BYTES_MAX }
    }

    /// Leaves all hashing to the callers, because threads would make a simulation nondeterministic.
    pub(crate) fn for_simulation() -> Self {
        Self { inline_bytes_max: usize::MAX, ..Self::new(1) }
    }

    /// Adds `bytes` to `md5` in the background.
    pub fn add(&self, md5: Md5, bytes: Bytes) -> oneshot::Receiver<Md5> {
        let (done, hashed) = oneshot::channel();
        let job = Job { md5, rest: bytes, done };
        let mut state = self.state.lock();
        if state.unused_threads == 0 {
            state.waiting.push_back(job);
        } else {
            state.unused_threads -= 1;
            drop(state);
            let pool = self.clone();
            spawn_blocking(move || pool.work(vec![job], step));
        }
        hashed
    }

    fn work(&self, mut lanes: Vec<Job>, mut step: impl FnMut(&mut Vec<Job>)) {
        while self.refill(&mut lanes) {
            // A panic is logged, and fails the uploads in the lanes. The thread must go on: nobody else would serve those that wait.
            if catch_unwind(AssertUnwindSafe(|| step(&mut lanes))).is_err() {
                lanes.clear();
            }
            // On busy cores a small request does not wait for a whole chunk.
            std::thread::yield_now();
        }
    }

    /// Gives the lanes to the jobs that have waited longest, so that large chunks hold up nobody. Returns `false` if the thread is to end.
    fn refill(&self, lanes: &mut Vec<Job>) -> bool {
        let mut state = self.state.lock();
        state.waiting.extend(lanes.drain(..));
        let taken = state.waiting.len().min(LANES);
        lanes.extend(state.waiting.drain(..taken));
        state.unused_threads += usize::from(taken == 0);
        taken > 0
    }
}

/// Hashes a part of each job, and answers those that have ended.
fn step(lanes: &mut Vec<Job>) {
    let part = |rest: &Bytes| rest.len().min(HASH_STEP_BYTES);
    update_all(lanes.iter_mut().map(|Job { md5, rest, .. }| (md5, &rest[..part(rest)])));
    for Job { rest, .. } in lanes.iter_mut() {
        rest.advance(part(rest));
    }
    for Job { md5, rest, done } in lanes.extract_if(.., |job| job.rest.is_empty()) {
        // The memory returns to the budget before the body goes on.
        drop(rest);
        // The upload may have been given up.
        drop(done.send(md5));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use md5::Digest as _;

    fn content(number: usize) -> Bytes {
        (0..number * HASH_STEP_BYTES / 3 + number).map(|at| (at * number % 251) as u8).collect()
    }

    #[tokio::test]
    async fn more_bodies_than_lanes_each_get_their_own_hash() {
        for threads in [1, 3] {
            let pool = Md5Pool::new(threads);
            let bodies = Vec::from_iter((0..3 * LANES).map(content));
            let hash = async |body: &Bytes| {
                let mut md5 = Md5::default();
                for half in [body.slice(..body.len() / 2), body.slice(body.len() / 2..)] {
                    md5 = pool.add(md5, half).await.expect("hashed");
                }
                assert_eq!(md5.finish()[..], md5::Md5::digest(body)[..], "{} bytes", body.len());
            };
            futures::future::join_all(bodies.iter().map(hash)).await;
        }
    }

    #[test]
    fn a_panic_fails_only_the_bodies_in_the_lanes() {
        let pool = Md5Pool::new(0);
        let mut is_first = true;
        let mut bodies: Vec<_> = (0..=LANES).map(|_| pool.add(Md5::default(), content(1))).collect();
        pool.work(Vec::new(), |lanes| {
            assert!(!std::mem::take(&mut is_first), "on purpose");
            step(lanes);
        });
        let hashed: Vec<bool> = bodies.iter_mut().map(|body| body.try_recv().is_ok()).collect();
        assert_eq!(hashed, Vec::from_iter((0..=LANES).map(|body| body == LANES)));
        assert_eq!(pool.state.lock().unused_threads, 1);
    }

    #[test]
    fn a_small_body_does_not_wait_for_large_ones_that_fill_the_lanes() {
        let pool = Md5Pool::new(0);
        let mut lanes = Vec::new();
        let mut large: Vec<_> = (0..LANES).map(|_| pool.add(Md5::default(), content(10))).collect();
        let mut small = pool.add(Md5::default(), content(1));
        for _ in 0..2 {
            assert!(pool.refill(&mut lanes));
            assert_eq!(lanes.len(), LANES);
            step(&mut lanes);
        }
        assert!(small.try_recv().is_ok() && large.iter_mut().all(|large| large.try_recv().is_err()));
    }
}
