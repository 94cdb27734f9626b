//! Tests of what a download returns, and of how much memory it holds for fast, slow and stalled clients.

use super::*;
use crate::encryption::blocks::ChunkPosition;
use bulkhead_cell_admission::{AdmissionGate, AdmissionRequest, AdmittedRequest, Priority, cost::Cost};
use bulkhead_cell_limits::{DEFAULT_SCHEDULING_WEIGHT, READ_AHEAD_SLICES, READ_SLICE_BYTES};
use bulkhead_model::AccountId;
use bulkhead_s3::CallClass;
use futures::TryFutureExt as _;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::{task::yield_now, time::advance};

const SLICE: usize = READ_SLICE_BYTES as usize;
const SMALL: usize = SMALL_SLICE_BYTES as usize;
const LARGE_BUDGET_BYTES: usize = 64 * SLICE;

thread_local! {
    /// The turns of the node, which is the thread of one test.
    static SLOW_TURNS: Arc<BulkTurns> = Arc::default();
}

fn large_budget() -> MemoryBudget {
    MemoryBudget::without_small_body_reserve(LARGE_BUDGET_BYTES as u64)
}

/// Opens a body of `count` chunks of one slice each.
async fn open_for_client<F: Future<Output = Result<Bytes, OpError>> + Send + 'static>(
    count: u32,
    budget: &MemoryBudget,
    fetch: impl Fn(ChunkSlice) -> F + Send + 'static,
) -> Result<ReadStream, OpError> {
    let slices = (0..count).map(|index| {
        let chunk = ChunkPosition { index, len: READ_SLICE_BYTES, is_last: false };
        (ChunkSlice { blob: 1.into(), chunk, range: 0..READ_SLICE_BYTES }, ())
    });
    let len = u64::from(count * READ_SLICE_BYTES);
    let plan = ReadPlan {
        len,
        read_ahead_slices: READ_AHEAD_SLICES,
        client_budget: Some(budget.clone()),
        slow_turns: SLOW_TURNS.with(Arc::clone),
    };
    open(slices, move |slice, ()| fetch(slice).map_ok(|bytes| vec![bytes]).boxed(), plan, &Env::for_tests(1)).await
}

/// Returns the test content of a slice, in which every byte is the number of its block in the body.
fn slice_content(slice: &ChunkSlice) -> Bytes {
    let first_block = (slice.chunk.index as usize * SLICE + slice.range.start as usize) / SMALL;
    blocks(first_block..first_block + slice.range.len() / SMALL)
}

fn blocks(numbers: std::ops::Range<usize>) -> Bytes {
    numbers.map(|number| vec![number as u8; SMALL]).collect::<Vec<_>>().concat().into()
}

fn fetch_at_once(slice: ChunkSlice) -> std::future::Ready<Result<Bytes, OpError>> {
    ready(Ok(slice_content(&slice)))
}

async fn next_buffer(body: &mut ReadStream) -> Bytes {
    body.next().await.expect("the body continues").expect("readable")
}

#[tokio::test(start_paused = true)]
async fn fast_client_gets_whole_slices_in_order_with_bounded_read_ahead() {
    let fetch_count = Arc::new(AtomicU32::new(0));
    let counter = fetch_count.clone();
    let fetch = move |slice: ChunkSlice| {
        counter.fetch_add(1, Ordering::SeqCst);
        fetch_at_once(slice)
    };

    let budget = large_budget();
    let mut body = open_for_client(10, &budget, fetch).await.expect("readable");
    for (index, expected_fetches) in [1, 3, 4, 5, 6, 7, 8, 9, 10, 10].into_iter().enumerate() {
        assert!(next_buffer(&mut body).await == blocks(index * 16..(index + 1) * 16), "slice {index}");
        assert_eq!(fetch_count.load(Ordering::SeqCst), expected_fetches);
    }

    assert!(body.next().await.is_none());
    drop(body);
    assert_eq!(budget.free_bytes(), LARGE_BUDGET_BYTES);
}

#[tokio::test(start_paused = true)]
async fn slow_client_holds_one_small_slice_until_it_is_fast_again() {
    let budget = large_budget();
    let mut body = open_for_client(10, &budget, fetch_at_once).await.expect("readable");
    next_buffer(&mut body).await;
    advance(Duration::from_secs(16)).await;

    for block in 16..40 {
        let buffer = next_buffer(&mut body).await;
        assert!(buffer == blocks(block..block + 1), "block {block}");
        advance(Duration::from_secs(1)).await;
        // A connection asks for more shortly before it has sent everything.
        assert!(futures::poll!(body.next()).is_pending());
        assert_eq!(budget.free_bytes(), LARGE_BUDGET_BYTES - SMALL);
    }

    let lens: Vec<usize> = body.map_ok(|buffer| buffer.len()).try_collect().await.expect("readable");
    assert_eq!((lens.iter().sum::<usize>(), lens.last()), (10 * SLICE - 40 * SMALL, Some(&SLICE)));
}

#[tokio::test(start_paused = true)]
async fn other_tasks_run_between_the_slices_of_slow_downloads() {
    const DOWNLOADS: u32 = 50;
    let budget = large_budget();
    let fetch_count = Arc::new(AtomicU32::new(0));
    let mut downloads = tokio::task::JoinSet::new();
    for _ in 0..DOWNLOADS {
        let counter = Arc::clone(&fetch_count);
        let fetch = move |slice| {
            let counter = Arc::clone(&counter);
            async move {
                counter.fetch_add(1, Ordering::SeqCst);
                Ok(slice_content(&slice))
            }
        };

        let mut body = open_for_client(2, &budget, fetch).await.expect("readable");
        next_buffer(&mut body).await;
        downloads.spawn(async move {
            sleep(Duration::from_secs(5)).await;
            next_buffer(&mut body).await
        });
    }

    yield_now().await;
    advance(Duration::from_secs(5)).await;
    let mut previous_count = DOWNLOADS;
    for _ in 0..DOWNLOADS {
        yield_now().await;
        let count = fetch_count.load(Ordering::SeqCst);
        assert!(count - previous_count <= 4, "{} slices in a row", count - previous_count);
        previous_count = count;
    }

    downloads.join_all().await;
    assert_eq!(fetch_count.load(Ordering::SeqCst), 2 * DOWNLOADS);
}

#[tokio::test(start_paused = true)]
async fn clients_that_were_fast_and_then_stall_leave_memory_for_others() {
    let budget = large_budget();
    let mut stalled = Vec::new();
    for _ in 0..100 {
        let mut body = open_for_client(20, &budget, fetch_at_once).await.expect("the download starts");
        let mut taken_bytes = 0;
        while taken_bytes < 5 * SLICE {
            taken_bytes += next_buffer(&mut body).await.len();
        }
        stalled.push((next_buffer(&mut body).await, body));
    }

    assert!(budget.free_bytes() > LARGE_BUDGET_BYTES / 8, "{} bytes are free", budget.free_bytes());
}

#[tokio::test(start_paused = true)]
async fn running_download_finishes_without_free_memory_and_new_one_is_refused() {
    let budget = MemoryBudget::without_small_body_reserve(SMALL as u64);
    let mut body = open_for_client(2, &budget, fetch_at_once).await.expect("readable");
    assert!(matches!(open_for_client(2, &budget, fetch_at_once).await, Err(OpError::SlowDown(_))));
    for block in 0..32 {
        assert!(next_buffer(&mut body).await == blocks(block..block + 1), "block {block}");
    }
    assert!(body.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn slice_holds_memory_until_all_its_buffers_are_dropped() {
    let chunk = ChunkPosition::only_chunk(3);
    let slices = std::iter::once((ChunkSlice { blob: 1.into(), chunk, range: 0..3 }, ()));
    let read = |_, ()| ready(Ok(vec![Bytes::from("ab"), Bytes::from("c")])).boxed();
    let budget = MemoryBudget::without_small_body_reserve(100);
    let plan = ReadPlan {
        len: 3,
        read_ahead_slices: 1,
        client_budget: Some(budget.clone()),
        slow_turns: SLOW_TURNS.with(Arc::clone),
    };

    let body = open(slices, read, plan, &Env::for_tests(1)).await.expect("readable");
    let mut received_buffers: Vec<Bytes> = body.try_collect().await.expect("readable");
    assert_eq!(received_buffers, ["ab", "c"]);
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

    let budget = large_budget();
    assert!(matches!(open_for_client(3, &budget, fetch_failing_at(0)).await, Err(OpError::Internal(_))));
    let body = open_for_client(3, &budget, fetch_failing_at(1)).await.expect("the first slice is readable");
    assert!(body.try_collect::<Vec<_>>().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn reader_holding_previous_slice_does_not_deadlock() {
    let budget = MemoryBudget::without_small_body_reserve(2 * SMALL as u64);
    let mut body = open_for_client(2, &budget, fetch_at_once).await.expect("readable");
    let mut previous_slice = None;
    while let Some(slice) = body.next().await {
        previous_slice = Some(slice.expect("every slice obtains memory"));
    }
    assert!(previous_slice == Some(blocks(31..32)));
}

#[test]
fn parts_of_a_slice_end_at_block_boundaries() {
    let block = SMALL_SLICE_BYTES;
    let slice = |range| ChunkSlice { blob: 1.into(), chunk: ChunkPosition::only_chunk(READ_SLICE_BYTES), range };
    assert_eq!(prefix_len(&slice(10..9 * block), 0), block - 10);
    assert_eq!(prefix_len(&slice(10..9 * block), 3 * block + 20), 3 * block - 10);
    assert_eq!(prefix_len(&slice(10..block + 10), block), block);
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

    // Take enough to start the read-ahead, and then stall.
    let mut body = open_for_client(4, &large_budget(), fetch).await.expect("readable");
    next_buffer(&mut body).await;
    next_buffer(&mut body).await;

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
    let body = open_for_client(0, &large_budget(), fetch_at_once).await.expect("an empty body opens");
    assert_eq!(body.count().await, 0);
    assert_eq!(from_bytes(Bytes::new()).count().await, 0);
}
