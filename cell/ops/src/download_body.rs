//! Response bodies: verified slices of an object, with a bounded read-ahead.
//!
//! Slices are read in tasks of their own. A stream makes progress only while the client reads, and a client that stops reading must not keep a
//! slice's share of the concurrency limit. The first slice is read before the response begins, so an unreadable object gives an error
//! response. A later failure aborts the connection, since nothing else can tell the client.

use super::{OpError, budget::Budget};
use bulkhead_service::env::Tasks;
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use std::{
    future::{Future, ready},
    pin::Pin,
    task::Poll,
};

/// Verified bytes of an object, in order.
pub type ReadStream = Pin<Box<dyn Stream<Item = Result<Bytes, ReadFault>> + Send>>;

/// The rest of a response body cannot be read. The connection must be aborted: ended normally, the body might pass for complete.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the object's bytes cannot be read: {0}")]
pub struct ReadFault(pub OpError);

/// A body that is in memory.
pub fn of_bytes(bytes: Bytes) -> ReadStream {
    if bytes.is_empty() { Box::pin(stream::empty()) } else { Box::pin(stream::iter([Ok(bytes)])) }
}

/// A body of `slices`, each with its length and its read. Up to `ahead` reads run in tasks. Returns once the first is read.
///
/// # Errors
/// When the first slice cannot be read.
pub async fn open<P, F>(slices: P, ahead: usize, budget: Budget, tasks: &Tasks) -> Result<ReadStream, OpError>
where
    P: Iterator<Item = (u32, F)> + Send + 'static,
    F: Future<Output = Result<Vec<Bytes>, OpError>> + Send + 'static,
{
    let tasks = tasks.clone();
    let fetch = move |(number, (wanted, read)): (usize, (u32, F))| {
        let tasks = tasks.clone();
        let budget = budget.clone();
        async move {
            // Memory is taken here, in the order of the slices, and not in their tasks: a later slice could take the last of it and block an earlier one.
            let share = budget.take(wanted).await?;
            let mut read = Box::pin(read);
            // The first slice is often the only one, and needs no task if it is cached.
            if number == 0
                && let Poll::Ready(bytes) = futures::poll!(&mut read)
            {
                return Ok(share.hold_parts(bytes?));
            }
            let bytes = tasks.driven(read).await.unwrap_or_else(|error| Err(OpError::Internal(error.to_string())))?;
            Ok(share.hold_parts(bytes))
        }
    };
    let mut read = Box::pin(stream::iter(slices.enumerate()).map(fetch).buffered(ahead));
    let Some(first) = read.next().await.transpose()? else { return Ok(Box::pin(stream::empty())) };
    let rest = read.map(|slice: Result<Vec<Bytes>, OpError>| slice.map_err(ReadFault));
    let parts = |slice: Vec<Bytes>| stream::iter(slice.into_iter().map(Ok::<Bytes, ReadFault>));
    Ok(Box::pin(stream::once(ready(Ok(first))).chain(rest).map_ok(parts).try_flatten()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{encryption::blocks::ChunkPlace, range::Slice};
    use bulkhead_cell_admission::{Admission, AdmissionRequest, AdmittedRequest, Priority, cost::Cost};
    use bulkhead_cell_limits::{READ_AHEAD_SLICES, WEIGHT_NORMAL};
    use bulkhead_model::AccountId;
    use bulkhead_s3::Class;
    use bulkhead_service::Env;
    use futures::TryFutureExt as _;
    use std::{
        sync::{
            Arc,
            atomic::{AtomicU32, Ordering},
        },
        time::Duration,
    };
    use tokio::{task::yield_now, time::timeout};

    async fn open<F: Future<Output = Result<Bytes, OpError>> + Send + 'static>(
        slices: impl Iterator<Item = Slice> + Send + 'static,
        budget: Budget,
        tasks: &Tasks,
        fetch: impl Fn(Slice) -> F + Send + 'static,
    ) -> Result<ReadStream, OpError> {
        let reads =
            slices.map(move |slice| (slice.range.end - slice.range.start, fetch(slice).map_ok(|bytes| vec![bytes])));
        super::open(reads, READ_AHEAD_SLICES, budget, tasks).await
    }

    fn slices(n: u32) -> impl Iterator<Item = Slice> {
        (0..n).map(|index| Slice { blob: 1.into(), chunk: ChunkPlace { index, len: 10, is_last: false }, range: 0..10 })
    }

    /// Ten bytes, each the index of the slice.
    fn bytes(slice: &Slice) -> Bytes {
        vec![u8::try_from(slice.chunk.index).expect("few slices"); 10].into()
    }

    #[tokio::test]
    async fn slices_come_in_order_and_no_more_than_a_few_ahead() {
        let fetched = Arc::new(AtomicU32::new(0));
        let counter = fetched.clone();
        let fetch = move |slice: Slice| {
            counter.fetch_add(1, Ordering::SeqCst);
            async move { Ok(bytes(&slice)) }
        };
        let budget = Budget::new(1_000);
        let mut body = open(slices(20), budget.clone(), &Tasks::default(), fetch).await.expect("readable");
        for taken in 1..=20 {
            let slice = body.next().await.expect("twenty slices").expect("readable");
            assert_eq!(u32::from(slice[0]), taken - 1);
            assert!(fetched.load(Ordering::SeqCst) <= taken + READ_AHEAD_SLICES as u32);
        }
        assert!(body.next().await.is_none());
        drop(body);
        assert_eq!(budget.free(), 1_000);
    }

    #[tokio::test]
    async fn a_slice_keeps_its_memory_until_all_of_its_parts_are_dropped() {
        let parts = vec![Bytes::from("ab"), Bytes::from("c")];
        let budget = Budget::undivided(100);
        let reads = std::iter::once((3, ready(Ok(parts.clone()))));
        let body = super::open(reads, 1, budget.clone(), &Tasks::default()).await.expect("readable");
        let mut read: Vec<Bytes> = body.try_collect().await.expect("readable");
        assert_eq!(read, parts);
        for free in [97, 100] {
            read.pop();
            assert_eq!(budget.free(), free);
        }
    }

    #[tokio::test]
    async fn an_unreadable_first_slice_is_an_error_and_a_later_one_a_fault() {
        let unreadable = |bad: u32| {
            move |slice: Slice| {
                let good = slice.chunk.index != bad;
                ready(if good { Ok(bytes(&slice)) } else { Err(OpError::Internal("no copy".into())) })
            }
        };
        let tasks = Tasks::default();
        let budget = Budget::new(100);
        assert!(matches!(open(slices(3), budget.clone(), &tasks, unreadable(0)).await, Err(OpError::Internal(_))));
        let body = open(slices(3), budget, &tasks, unreadable(1)).await.expect("the first is readable");
        assert!(body.try_collect::<Vec<_>>().await.is_err());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_reader_that_keeps_a_slice_until_it_has_the_next_is_served_to_the_end() {
        let fetch = |slice: Slice| async move {
            yield_now().await;
            Ok::<Bytes, OpError>(bytes(&slice))
        };
        for _ in 0..20 {
            let budget = Budget::undivided(READ_AHEAD_SLICES as u64 * 10);
            let mut body = open(slices(200), budget, &Tasks::default(), fetch).await.expect("readable");
            let mut kept = None;
            while let Some(slice) = body.next().await {
                kept = Some(slice.expect("a later slice does not take the memory before it"));
            }
            assert!(kept.is_some());
        }
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_holds_nothing_of_the_limit() {
        let gate = Admission::new(Env::for_tests(1).clock, true);
        let ask = AdmissionRequest {
            account: AccountId::new(AccountId::FIRST).expect("in range"),
            weight: WEIGHT_NORMAL,
            class: Class::Read,
            cost: Cost::units_of(1),
            priority: Priority::New,
            deadline: gate.now() + Duration::from_secs(60),
        };
        let admitted = AdmittedRequest::enter(&gate, ask).await.expect("room");
        let fetch = move |slice: Slice| {
            let admitted = Arc::clone(&admitted);
            async move {
                let _held = admitted.stage(Cost::units_of(8)).await?;
                for _ in 0..10 * slice.chunk.index {
                    yield_now().await;
                }
                Ok::<Bytes, OpError>(bytes(&slice))
            }
        };
        let body = open(slices(3), Budget::new(100), &Tasks::default(), fetch).await.expect("readable");
        let given_back = async {
            while gate.load().held > 0 {
                yield_now().await;
            }
        };
        timeout(Duration::from_secs(10), given_back)
            .await
            .expect("the slice that was read ahead goes on holding its cost");
        drop(body);
    }

    #[tokio::test]
    async fn no_bytes_are_an_empty_body() {
        let fetch = |slice: Slice| ready(Ok(bytes(&slice)));
        let body = open(slices(0), Budget::new(100), &Tasks::default(), fetch).await.expect("nothing to read");
        assert_eq!(body.count().await, 0);
        assert_eq!(of_bytes(Bytes::new()).count().await, 0);
    }
}
