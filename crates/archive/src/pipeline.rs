//! Processes streams in batches and in parallel, keeping their order.

use crate::{Result, limits::CONCURRENT_TASKS_MAX};
use bulkhead_pieces::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX};
use std::{collections::VecDeque, iter, panic, thread};

/// Runs `work` on up to [`CONCURRENT_TASKS_MAX`] tasks at a time, and passes the results to `finish` in order. Stops at
/// the first error.
pub fn process_in_order<J: Send, R: Send>(
    tasks: impl Iterator<Item = Result<J>>,
    work: impl Fn(J) -> Result<R> + Sync,
    mut finish: impl FnMut(R) -> Result<()>,
) -> Result<()> {
    let work = &work;
    let mut join = |thread: thread::ScopedJoinHandle<'_, Result<R>>| {
        finish(thread.join().unwrap_or_else(|panic| panic::resume_unwind(panic))?)
    };
    thread::scope(|scope| {
        let mut running = VecDeque::new();
        for task in tasks {
            let task = task?;
            running.drain(..usize::from(running.len() == CONCURRENT_TASKS_MAX)).try_for_each(&mut join)?;
            running.push_back(scope.spawn(move || work(task)));
        }
        running.into_iter().try_for_each(join)
    })
}

/// Groups items into batches of at most `BATCH_ITEMS_MAX` items and `BATCH_BYTES_MAX` bytes. An item that exceeds the
/// size limit forms a batch by itself.
pub fn batches<T>(
    items: impl Iterator<Item = Result<T>>,
    size: impl Fn(&T) -> u64,
) -> impl Iterator<Item = Result<Vec<T>>> {
    let mut items = items.peekable();
    iter::from_fn(move || {
        let first = items.next()?;
        let mut bytes = first.as_ref().map_or(0, &size);
        let mut fits = |item: &Result<T>| {
            bytes = bytes.saturating_add(item.as_ref().map_or(0, &size));
            bytes <= BATCH_BYTES_MAX as u64
        };
        Some(iter::once(first).chain(iter::from_fn(|| items.next_if(&mut fits))).take(BATCH_ITEMS_MAX).collect())
    })
}
