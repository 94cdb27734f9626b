//! Streams a response body as a series of slices (byte ranges of an object) whose checksums have been verified, with
//! bounded read-ahead.
//!
//! A slice counts against the node's concurrency limit while it is fetched and sent. Slices are therefore fetched in
//! separate tasks: inside the stream they would make progress only while the client consumes data, so a stalled client
//! would use up the limit. The first slice is fetched before the response starts, so an unreadable object produces an
//! error response. A later failure aborts the connection, which is the only remaining way to notify the client.

use super::{
    OpError,
    memory_budget::{MemoryBudget, attach_to_buffers},
};
use bulkhead_cell_admission::AdmissionPermit;
use bulkhead_cell_limits::{BULK_BYTES_MIN, RELEASE_UNITS_AFTER};
use bulkhead_service::env::Tasks;
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use std::{
    future::{Future, ready},
    pin::Pin,
    task::Poll,
};
use tokio::{sync::oneshot, time::timeout};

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

/// Opens a body made of `slices`, each given as its length and a future that reads it. Up to `read_ahead_slices` reads
/// run in tasks. Returns once the first slice has been read.
///
/// # Errors
/// Fails if the first slice cannot be read.
pub async fn open<P, F>(
    slices: P,
    read_ahead_slices: usize,
    budget: MemoryBudget,
    tasks: &Tasks,
) -> Result<ReadStream, OpError>
where
    P: Iterator<Item = (u32, F)> + Send + 'static,
    F: Future<Output = Result<Vec<Bytes>, OpError>> + Send + 'static,
{
    let tasks = tasks.clone();
    let fetch = move |(slice_index, (len, read)): (usize, (u32, F))| {
        let tasks = tasks.clone();
        let budget = budget.clone();
        async move {
            // Memory is reserved here, in slice order, and not in the tasks. Otherwise a later slice could reserve the
            // remaining memory and block an earlier one.
            let memory_reservation = budget.acquire(len).await?;
            let mut read = Box::pin(read);

            // The first slice is often the only one. Poll its read once here, to avoid spawning a task if the data is
            // cached.
            if slice_index == 0
                && let Poll::Ready(bytes) = futures::poll!(&mut read)
            {
                return Ok(attach_to_buffers(memory_reservation, bytes?));
            }

            let bytes =
                tasks.run_in_task(read).await.unwrap_or_else(|error| Err(OpError::Internal(error.to_string())))?;
            Ok(attach_to_buffers(memory_reservation, bytes))
        }
    };

    let mut reads = Box::pin(stream::iter(slices.enumerate()).map(fetch).buffered(read_ahead_slices));
    let Some(first_slice) = reads.next().await.transpose()? else { return Ok(Box::pin(stream::empty())) };
    let rest = reads.map(|slice: Result<Vec<Bytes>, OpError>| slice.map_err(BodyReadError));
    let stream_buffers = |slice: Vec<Bytes>| stream::iter(slice.into_iter().map(Ok::<Bytes, BodyReadError>));
    Ok(Box::pin(stream::once(ready(Ok(first_slice))).chain(rest).map_ok(stream_buffers).try_flatten()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{encryption::blocks::ChunkPosition, range::ChunkSlice};
    use bulkhead_cell_admission::{AdmissionGate, AdmissionRequest, AdmittedRequest, Priority, cost::Cost};
    use bulkhead_cell_limits::{DEFAULT_SCHEDULING_WEIGHT, READ_AHEAD_SLICES};
    use bulkhead_model::AccountId;
    use bulkhead_s3::CallClass;
    use bulkhead_service::Env;
    use futures::TryFutureExt as _;
    use std::{
        sync::{
            Arc,
            atomic::{AtomicU32, Ordering},
        },
        time::Duration,
    };
    use tokio::task::yield_now;

    async fn open<F: Future<Output = Result<Bytes, OpError>> + Send + 'static>(
        slices: impl Iterator<Item = ChunkSlice> + Send + 'static,
        budget: MemoryBudget,
        tasks: &Tasks,
        fetch: impl Fn(ChunkSlice) -> F + Send + 'static,
    ) -> Result<ReadStream, OpError> {
        let reads =
            slices.map(move |slice| (slice.range.end - slice.range.start, fetch(slice).map_ok(|bytes| vec![bytes])));
        super::open(reads, READ_AHEAD_SLICES, budget, tasks).await
    }

    fn slices(count: u32) -> impl Iterator<Item = ChunkSlice> {
        (0..count).map(|index| ChunkSlice {
            blob: 1.into(),
            chunk: ChunkPosition { index, len: 10, is_last: false },
            range: 0..10,
        })
    }

    /// Returns the test content of a slice: ten bytes that each equal the slice's index.
    fn slice_content(slice: &ChunkSlice) -> Bytes {
        vec![u8::try_from(slice.chunk.index).expect("the slice index fits in a byte"); 10].into()
    }

    #[tokio::test]
    async fn slices_arrive_in_order_with_bounded_read_ahead() {
        let fetch_count = Arc::new(AtomicU32::new(0));
        let counter = fetch_count.clone();
        let fetch = move |slice: ChunkSlice| {
            counter.fetch_add(1, Ordering::SeqCst);
            async move { Ok(slice_content(&slice)) }
        };

        let budget = MemoryBudget::new(1_000);
        let mut body = open(slices(20), budget.clone(), &Tasks::default(), fetch).await.expect("readable");
        for received_count in 1..=20 {
            let slice = body.next().await.expect("twenty slices").expect("readable");
            assert_eq!(u32::from(slice[0]), received_count - 1);
            assert!(fetch_count.load(Ordering::SeqCst) <= received_count + READ_AHEAD_SLICES as u32);
        }

        assert!(body.next().await.is_none());
        drop(body);
        assert_eq!(budget.free_bytes(), 1_000);
    }

    #[tokio::test]
    async fn slice_holds_memory_until_all_its_buffers_are_dropped() {
        let buffers = vec![Bytes::from("ab"), Bytes::from("c")];
        let budget = MemoryBudget::without_small_body_reserve(100);
        let reads = std::iter::once((3, ready(Ok(buffers.clone()))));
        let body = super::open(reads, 1, budget.clone(), &Tasks::default()).await.expect("readable");
        let mut received_buffers: Vec<Bytes> = body.try_collect().await.expect("readable");
        assert_eq!(received_buffers, buffers);
        for free_bytes in [97, 100] {
            received_buffers.pop();
            assert_eq!(budget.free_bytes(), free_bytes);
        }
    }

    #[tokio::test]
    async fn unreadable_first_slice_fails_open_and_later_slice_fails_stream() {
        let fetch_failing_at = |bad_index: u32| {
            move |slice: ChunkSlice| {
                let is_readable = slice.chunk.index != bad_index;
                ready(if is_readable { Ok(slice_content(&slice)) } else { Err(OpError::Internal("no copy".into())) })
            }
        };

        let tasks = Tasks::default();
        let budget = MemoryBudget::new(100);
        assert!(matches!(
            open(slices(3), budget.clone(), &tasks, fetch_failing_at(0)).await,
            Err(OpError::Internal(_))
        ));

        let body = open(slices(3), budget, &tasks, fetch_failing_at(1)).await.expect("the first slice is readable");
        assert!(body.try_collect::<Vec<_>>().await.is_err());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn reader_holding_previous_slice_does_not_deadlock() {
        let fetch = |slice: ChunkSlice| async move {
            yield_now().await;
            Ok::<Bytes, OpError>(slice_content(&slice))
        };

        for _ in 0..20 {
            let budget = MemoryBudget::without_small_body_reserve(READ_AHEAD_SLICES as u64 * 10);
            let mut body = open(slices(200), budget, &Tasks::default(), fetch).await.expect("readable");
            let mut previous_slice = None;
            while let Some(slice) = body.next().await {
                previous_slice = Some(slice.expect("every slice obtains its memory in order"));
            }
            assert!(previous_slice.is_some());
        }
    }

    async fn admit_download() -> (AdmissionGate, Arc<AdmittedRequest>) {
        let admission = AdmissionGate::new(Env::for_tests(1).clock, true);
        let request = AdmissionRequest {
            account: AccountId::new(AccountId::FIRST).expect("in range"),
            weight: DEFAULT_SCHEDULING_WEIGHT,
            class: CallClass::Read,
            cost: Cost::from_units(1),
            priority: Priority::NewRequest,
            deadline: admission.now() + Duration::from_secs(60),
        };

        let admitted = AdmittedRequest::admit(&admission, request).await.expect("the request is admitted");
        (admission, admitted)
    }

    #[tokio::test(start_paused = true)]
    async fn large_slice_counts_until_it_is_sent_or_its_client_is_slow() {
        let (admission, admitted) = admit_download().await;
        for is_sent in [true, false] {
            let permit = admitted.admit_stage(Cost::from_units(8)).await.expect("the stage is admitted");
            let mut buffers = hold_until_sent(Some(permit), vec![vec![0; BULK_BYTES_MIN].into()], &Tasks::default());
            yield_now().await;
            assert_eq!(admission.load().units_in_use, 8);

            if is_sent {
                buffers.clear();
            } else {
                tokio::time::advance(RELEASE_UNITS_AFTER * 2).await;
            }
            yield_now().await;
            assert_eq!(admission.load().units_in_use, 0, "sent: {is_sent}");
        }
    }

    #[tokio::test]
    async fn stalled_client_holds_no_share_of_concurrency_limit() {
        let (admission, admitted) = admit_download().await;
        let fetch = move |slice: ChunkSlice| {
            let admitted = Arc::clone(&admitted);
            async move {
                let _permit = admitted.admit_stage(Cost::from_units(8)).await?;
                for _ in 0..10 * slice.chunk.index {
                    yield_now().await;
                }
                Ok::<Bytes, OpError>(slice_content(&slice))
            }
        };

        let body = open(slices(3), MemoryBudget::new(100), &Tasks::default(), fetch).await.expect("readable");
        let wait_for_release = async {
            while admission.load().units_in_use > 0 {
                yield_now().await;
            }
        };

        timeout(Duration::from_secs(10), wait_for_release)
            .await
            .expect("slices that are fetched ahead release their admission permits even though the client is stalled");
        drop(body);
    }

    #[tokio::test]
    async fn empty_input_yields_empty_body() {
        let fetch = |slice: ChunkSlice| ready(Ok(slice_content(&slice)));
        let body =
            open(slices(0), MemoryBudget::new(100), &Tasks::default(), fetch).await.expect("an empty body opens");
        assert_eq!(body.count().await, 0);
        assert_eq!(from_bytes(Bytes::new()).count().await, 0);
    }
}
