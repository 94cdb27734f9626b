//! Streams a response body as a series of slices (byte ranges of an object) whose checksums have been verified, with
//! bounded read-ahead.
//!
//! A slice counts against the node's concurrency limit while it is fetched and sent. Slices are therefore fetched in
//! separate tasks: inside the stream they would make progress only while the client consumes data, so a stalled client
//! would use up the limit. The first slice is fetched before the response starts, so an unreadable object produces an
//! error response. A later failure aborts the connection, which is the only remaining way to notify the client.
//!
//! A download reserves memory for one small slice before it starts, and keeps it to its end, so other downloads cannot
//! make it fail. Larger slices and read-ahead use only spare memory, and stop when the client is slow.
//!
//! The slices of slow clients take turns before they are admitted. On a node that is short of CPU time, thousands of
//! them would otherwise fill the concurrency limit and the runtime's queue, and delay each step of every other request.

use super::{
    OpError,
    memory_budget::{MemoryBudget, MemoryReservation, attach_to_buffers},
    range::ChunkSlice,
};
use bulkhead_cell_admission::AdmissionPermit;
use bulkhead_cell_chunks::bulk_turns::BulkTurns;
use bulkhead_cell_limits::{
    BULK_BYTES_MIN, FREE_PERCENT_AFTER_ANY_CLIENT, FREE_PERCENT_AFTER_FAST_CLIENT, PREVIOUS_SLICE_WAIT_MAX,
    PROMPT_BYTES_PER_SECOND_MIN, PROMPT_DELAY_MAX, READ_AHEAD_AFTER_BYTES, RELEASE_UNITS_AFTER,
    RUNNING_TRANSFER_MEMORY_WAIT_MAX, SLICE_GROWTH_DIVISOR, SMALL_SLICE_BYTES,
};
use bulkhead_service::{
    Env,
    env::{Clock, Tasks},
};
use bytes::Bytes;
use futures::{
    FutureExt as _, Stream, StreamExt as _, TryStreamExt as _,
    future::BoxFuture,
    stream::{self, FuturesOrdered},
};
use std::{future::ready, pin::Pin, sync::Arc, task::Poll, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::{Instant, sleep, timeout},
};

/// Verified bytes of an object, in order.
pub type ReadStream = Pin<Box<dyn Stream<Item = Result<Bytes, BodyReadError>> + Send>>;

/// The rest of a response body cannot be read. The connection must be aborted, because the client could mistake a
/// normally closed body for a complete one.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the object's bytes cannot be read: {0}")]
pub struct BodyReadError(pub OpError);

/// Returns a stream over a body that is already in memory.
pub fn from_bytes(bytes: Bytes) -> ReadStream {
    if bytes.is_empty() { Box::pin(stream::empty()) } else { Box::pin(stream::iter([Ok(bytes)])) }
}

/// Keeps the `permit` of a large slice until its buffers have been sent, because sending costs as much as reading. A
/// client that takes longer than [`RELEASE_UNITS_AFTER`] is slow, and waiting for it does not count.
pub fn hold_until_sent(permit: Option<AdmissionPermit>, buffers: Vec<Bytes>, tasks: &Tasks) -> Vec<Bytes> {
    let is_large = buffers.iter().map(Bytes::len).sum::<usize>() >= BULK_BYTES_MIN;
    let Some(mut permit) = permit.filter(|_| is_large) else { return buffers };
    permit.finish_latency_sample();

    let (drop_sender, dropped) = oneshot::channel::<()>();
    tasks.spawn_for_client("send a slice", async move {
        // The permit is released whether the buffers were dropped or the time ran out.
        drop(timeout(RELEASE_UNITS_AFTER, dropped).await);
        drop(permit);
    });
    attach_to_buffers(drop_sender, buffers)
}

/// A running or unstarted read of one slice.
type SliceRead = BoxFuture<'static, Result<Vec<Bytes>, OpError>>;

/// How a body is read.
pub struct ReadPlan {
    /// The total length of the slices.
    pub len: u64,
    /// The maximum number of concurrent reads.
    pub read_ahead_slices: usize,
    /// The budget, if the body is sent to a client. With `None`, the slices are read whole and ahead.
    pub client_budget: Option<MemoryBudget>,
    /// Shared by all downloads of the node.
    pub slow_turns: Arc<BulkTurns>,
}

/// Opens a body made of `slices`. Each slice, or each part of it, is passed to `read` with the value that accompanies
/// it. Returns once the first bytes have been read.
///
/// # Errors
/// Fails if there is no memory for another download, or if the first bytes cannot be read.
pub async fn open<I, T, R>(mut slices: I, read: R, plan: ReadPlan, env: &Env) -> Result<ReadStream, OpError>
where
    I: Iterator<Item = (ChunkSlice, T)> + Send + 'static,
    T: Copy + Send + Sync + 'static,
    R: Fn(ChunkSlice, T) -> SliceRead + Send + 'static,
{
    let ReadPlan { len, read_ahead_slices, client_budget, slow_turns } = plan;
    let client = match client_budget {
        Some(budget) => Some(Client::new(budget, len, env.clock.clone()).await?),
        None => None,
    };

    let mut download = Box::new(Download {
        unread_slice: slices.next(),
        later_slices: slices,
        read,
        reads: FuturesOrdered::new(),
        read_ahead_slices,
        len,
        has_started: false,
        client,
        slow_turns,
        tasks: env.tasks.clone(),
    });

    let Some(first_slice) = download.next_slice().await? else { return Ok(Box::pin(stream::empty())) };
    let rest = stream::try_unfold(download, |mut download| async move {
        let slice = download.next_slice().await.map_err(BodyReadError)?;
        Ok::<_, BodyReadError>(slice.map(|slice| (slice, download)))
    });

    let stream_buffers = |slice: Vec<Bytes>| stream::iter(slice.into_iter().map(Ok::<Bytes, BodyReadError>));
    Ok(Box::pin(stream::once(ready(Ok(first_slice))).chain(rest).map_ok(stream_buffers).try_flatten()))
}

struct Download<I, T, R> {
    /// The next slice, or the rest of it, for which no read has started.
    unread_slice: Option<(ChunkSlice, T)>,
    later_slices: I,
    read: R,
    reads: FuturesOrdered<SliceRead>,
    read_ahead_slices: usize,
    len: u64,
    has_started: bool,
    client: Option<Client>,
    slow_turns: Arc<BulkTurns>,
    tasks: Tasks,
}

impl<I, T, R> Download<I, T, R>
where
    I: Iterator<Item = (ChunkSlice, T)>,
    T: Copy,
    R: Fn(ChunkSlice, T) -> SliceRead,
{
    async fn next_slice(&mut self) -> Result<Option<Vec<Bytes>>, OpError> {
        if let Some(client) = &mut self.client {
            client.record_demand();
        }

        while self.reads.len() < self.read_ahead_slices
            && let Some((slice, _)) = &self.unread_slice
        {
            let (len, memory) = match &mut self.client {
                None => (slice.range.end - slice.range.start, None),
                Some(client) if self.reads.is_empty() => {
                    let (len, memory) = client.reserve(slice).await?;
                    (len, Some(memory))
                }
                Some(client) => {
                    let Some((len, memory)) = client.try_reserve_ahead(slice) else { break };
                    (len, Some(memory))
                }
            };
            self.start_read(len, memory);
        }

        let buffers = self.reads.next().await.transpose()?;
        if let Some((client, buffers)) = self.client.as_mut().zip(buffers.as_ref()) {
            client.record_handover(buffers.iter().map(Bytes::len).sum());
        }
        Ok(buffers)
    }

    /// Queues the read of the next `len` bytes.
    fn start_read(&mut self, len: u32, memory: Option<SliceMemory>) {
        let (slice, value) = self.unread_slice.take().expect("the caller has checked that a slice remains");
        let end = slice.range.start + len;
        self.unread_slice = if end < slice.range.end {
            Some((ChunkSlice { range: end..slice.range.end, ..slice }, value))
        } else {
            self.later_slices.next()
        };

        let mut read = (self.read)(ChunkSlice { range: slice.range.start..end, ..slice }, value);
        let is_small = len <= SMALL_SLICE_BYTES;
        let is_first = !std::mem::replace(&mut self.has_started, true);
        let is_whole_body = u64::from(len) == self.len;
        let tasks = self.tasks.clone();
        let slow_turns = self.client.as_ref().is_some_and(Client::is_slow).then(|| Arc::clone(&self.slow_turns));

        let read_and_attach = async move {
            if let Some(slow_turns) = slow_turns {
                slow_turns.wait_for_turn(&tasks).await;
            }

            // Poll the first or a small read once here, to avoid spawning a task if the data is cached.
            let first_poll = if is_first || is_small { futures::poll!(&mut read) } else { Poll::Pending };
            let buffers = match first_poll {
                Poll::Ready(buffers) => buffers?,
                Poll::Pending => {
                    tasks.run_in_task(read).await.map_err(|error| OpError::Internal(error.to_string()))??
                }
            };

            // An encrypted block spans two blocks on disk, and its buffer would keep both in memory.
            let Some(memory) = memory else { return Ok(buffers) };
            let buffers = if is_small && !is_whole_body { vec![buffers.concat().into()] } else { buffers };
            Ok(attach_to_buffers(memory, buffers))
        };
        self.reads.push_back(read_and_attach.boxed());
    }
}

/// The memory of a slice. It is released when the slice has been sent.
enum SliceMemory {
    /// The download's own reservation, and the right to use it.
    Own {
        _reservation: Arc<MemoryReservation>,
        _permit: OwnedSemaphorePermit,
    },
    Additional {
        _reservation: MemoryReservation,
    },
}

/// Follows the speed of a download's client, and chooses the length and the memory of each slice.
struct Client {
    budget: MemoryBudget,
    clock: Clock,
    own_reservation: Arc<MemoryReservation>,
    /// Has a permit while no slice uses `own_reservation`.
    own_permit: Arc<Semaphore>,
    /// The length of the last slice, and the time by which a prompt client has taken it.
    last_slice: Option<(u32, Instant)>,
    /// The bytes that the client has taken since it was last slow.
    prompt_bytes: u32,
    has_been_slow: bool,
}

impl Client {
    async fn new(budget: MemoryBudget, body_len: u64, clock: Clock) -> Result<Self, OpError> {
        let own_bytes = u32::try_from(body_len).unwrap_or(u32::MAX).min(SMALL_SLICE_BYTES);
        let own_reservation = Arc::new(budget.acquire(own_bytes).await?);
        let own_permit = Arc::new(Semaphore::new(1));
        let budget = budget.with_timeout(RUNNING_TRANSFER_MEMORY_WAIT_MAX);
        Ok(Self { budget, clock, own_reservation, own_permit, last_slice: None, prompt_bytes: 0, has_been_slow: false })
    }

    fn is_slow(&self) -> bool {
        self.has_been_slow && self.prompt_bytes < READ_AHEAD_AFTER_BYTES
    }

    fn record_handover(&mut self, len: usize) {
        let len = u32::try_from(len).expect("a slice's length fits in a u32");
        let allowed_time = PROMPT_DELAY_MAX + Duration::from_secs(len.into()) / PROMPT_BYTES_PER_SECOND_MIN;
        self.last_slice = Some((len, self.clock.now() + allowed_time));
    }

    /// Records that the connection asks for more, and has therefore sent most of the last slice.
    fn record_demand(&mut self) {
        self.prompt_bytes = self.prompt_bytes.saturating_add(self.last_slice.map_or(0, |(len, _)| len));
        self.check_promptness();
    }

    fn check_promptness(&mut self) {
        if self.last_slice.is_some_and(|(_, deadline)| self.clock.now() > deadline) {
            self.prompt_bytes = 0;
            self.has_been_slow = true;
        }
    }

    /// Returns how many bytes of `slice` to read next, and the memory for them.
    async fn reserve(&mut self, slice: &ChunkSlice) -> Result<(u32, SliceMemory), OpError> {
        if let Some(reserved) = self.try_reserve(slice) {
            return Ok(reserved);
        }

        // A consumer may keep the previous slice until it has the next, so do not wait only for that slice.
        let len = prefix_len(slice, SMALL_SLICE_BYTES);
        let permit = tokio::select! {
            biased;
            permit = Arc::clone(&self.own_permit).acquire_owned() => permit.expect("the semaphore is never closed"),
            reservation = sleep(PREVIOUS_SLICE_WAIT_MAX).then(|()| self.budget.acquire(len)) => {
                return Ok((len, SliceMemory::Additional { _reservation: reservation? }));
            }
        };

        self.check_promptness();
        Ok((len, self.own_memory(permit)))
    }

    fn try_reserve_ahead(&self, slice: &ChunkSlice) -> Option<(u32, SliceMemory)> {
        if self.prompt_bytes >= READ_AHEAD_AFTER_BYTES { self.try_reserve(slice) } else { None }
    }

    fn try_reserve(&self, slice: &ChunkSlice) -> Option<(u32, SliceMemory)> {
        let spare = |len, free_percent| {
            let reservation = self.budget.try_acquire_spare(len, free_percent)?;
            Some((len, SliceMemory::Additional { _reservation: reservation }))
        };
        let large = |len, free_percent| if len > SMALL_SLICE_BYTES { spare(len, free_percent) } else { None };

        // While memory is plentiful, assume that a new client is fast, so that most objects take a single read.
        let assumed_len = if self.has_been_slow { 0 } else { slice.range.end - slice.range.start };
        let earned_len = prefix_len(slice, self.prompt_bytes / SLICE_GROWTH_DIVISOR);
        let small_len = prefix_len(slice, SMALL_SLICE_BYTES);

        large(assumed_len, FREE_PERCENT_AFTER_ANY_CLIENT)
            .or_else(|| large(earned_len, FREE_PERCENT_AFTER_FAST_CLIENT))
            .or_else(|| Some((small_len, self.own_memory(Arc::clone(&self.own_permit).try_acquire_owned().ok()?))))
            .or_else(|| if self.prompt_bytes > 0 { spare(small_len, FREE_PERCENT_AFTER_FAST_CLIENT) } else { None })
    }

    fn own_memory(&self, permit: OwnedSemaphorePermit) -> SliceMemory {
        SliceMemory::Own { _reservation: Arc::clone(&self.own_reservation), _permit: permit }
    }
}

/// Returns the length of the longest start of `slice` that has at most `len_max` bytes and does not end within a block.
/// A `len_max` below one block counts as one block.
fn prefix_len(slice: &ChunkSlice, len_max: u32) -> u32 {
    let range = &slice.range;
    let end = range.start.saturating_add(len_max.max(SMALL_SLICE_BYTES));
    let end = if end >= range.end { range.end } else { end / SMALL_SLICE_BYTES * SMALL_SLICE_BYTES };
    end - range.start
}

#[cfg(test)]
mod tests;
