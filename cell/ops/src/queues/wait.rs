//! Long polling for queue messages. Requests that wait for the same queue on a node share a lock, and only the lock's
//! holder polls the node's local index. A new message therefore causes at most one replicated receive command per node,
//! regardless of the number of waiting consumers, and an empty queue causes none.

use crate::{Caller, NodeContext, OpError, context::unexpected_response_error};
use bulkhead_cell_index::{
    command::CommandResponse,
    keys::queues,
    queue::{
        Message, Queue, QueueId,
        command::{QueueCommand, QueueResponse, Receipt},
        read,
    },
};
use bulkhead_cell_limits::queues::{POLL_INTERVAL, POLL_INTERVAL_PER_QUEUE, WAITERS_MAX, WAITERS_PER_ACCOUNT_MAX};
use bulkhead_model::{AccountId, Timestamp, rejection::Reason};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::{Instant, sleep_until, timeout_at};

#[derive(Debug, Clone, Copy)]
pub struct ReceiveOptions {
    pub max_messages: u32,
    pub visibility_seconds: Option<u32>,
    /// When to stop waiting for messages.
    pub wait_deadline: Instant,
}

/// Receives messages from a queue of `caller.account`. The caller must have read `queue` from a linearizable view.
/// While the request waits, it does not count against the node's concurrency limit.
///
/// # Errors
/// Fails with `Moved` as soon as the account leaves the cell, with `NoSuchQueue` if the queue is deleted, and with
/// [`OpError::Overloaded`] if too many requests are waiting.
pub async fn receive(
    cell: &NodeContext,
    caller: &Caller,
    queue: &Queue,
    options: ReceiveOptions,
) -> Result<Vec<(Receipt, Message)>, OpError> {
    let ReceiveOptions { max_messages, visibility_seconds, wait_deadline: deadline } = options;
    let clock = &cell.env.clock;
    let mut checked_until = Timestamp::default();
    let messages = try_receive(cell, caller, queue, (max_messages, visibility_seconds), &mut checked_until).await?;
    if !messages.is_empty() || clock.now() >= deadline {
        return Ok(messages);
    }

    let waiter = cell.long_poll_waiters.register((caller.account, queue.id))?;
    caller.release_units();
    let Ok(_guard) = timeout_at(deadline, waiter.poll_lock.lock()).await else { return Ok(Vec::new()) };
    let draining = cell.env.tasks.drain_token();
    loop {
        if draining.is_cancelled() {
            return Err(OpError::NotExecuted("the node is shutting down".into()));
        }

        let messages = try_receive(cell, caller, queue, (max_messages, visibility_seconds), &mut checked_until).await?;
        if !messages.is_empty() || clock.now() >= deadline {
            return Ok(messages);
        }

        caller.release_units();
        let queue_count = u32::try_from(cell.long_poll_waiters.0.lock().queues.len()).unwrap_or(u32::MAX);
        sleep_until(deadline.min(clock.now() + POLL_INTERVAL.max(POLL_INTERVAL_PER_QUEUE * queue_count))).await;
    }
}

async fn try_receive(
    cell: &NodeContext,
    caller: &Caller,
    queue: &Queue,
    (max_messages, visibility_seconds): (u32, Option<u32>),
    checked_until: &mut Timestamp,
) -> Result<Vec<(Receipt, Message)>, OpError> {
    if is_idle(cell, caller.account, queue, checked_until)? {
        return Ok(Vec::new());
    }

    caller.await_then_admit_commit(async { Ok(()) }).await?;
    match super::execute_idempotent(
        cell,
        caller,
        QueueCommand::Receive { queue: queue.into(), messages_max: max_messages, visibility_seconds },
    )
    .await?
    {
        CommandResponse::Queue(QueueResponse::Received(messages)) => Ok(messages),
        other => Err(unexpected_response_error(&other)),
    }
}

/// Whether the receive command can be skipped, because according to this node's index it would succeed and return no
/// messages.
fn is_idle(
    cell: &NodeContext,
    account: AccountId,
    queue: &Queue,
    checked_until: &mut Timestamp,
) -> Result<bool, OpError> {
    if cell.index.replica().is_quorum_lost() {
        return Err(OpError::NoQuorum);
    }

    let view = cell.index.local_view();
    let clock = &cell.env.clock;
    // Purging a queue changes its id, so the queue is identified by its creation time.
    let current_queue = queues::queue(account, &queue.name)
        .get(view.reader())?
        .filter(|stored_queue| stored_queue.created_at == queue.created_at);
    let (Some(current_queue), false) = (current_queue, view.is_fenced_or_copy(account)?) else { return Ok(false) };
    let cell_time = view.last_command_time()?;
    let now = if clock.is_unconfirmed() { cell_time } else { cell_time.max(clock.wall_time()) };
    let is_idle = !read::has_visible_message(view.reader(), (account, current_queue.id), *checked_until, now)?;
    if is_idle {
        *checked_until = cell_time;
    }
    Ok(is_idle)
}

/// Tracks the long-polling requests that are waiting on this node. Cheap to clone.
#[derive(Clone, Default)]
pub struct LongPollWaiters(Arc<Mutex<WaiterState>>);

type PollLock = Arc<tokio::sync::Mutex<()>>;

#[derive(Default)]
struct WaiterState {
    queues: BTreeMap<(AccountId, QueueId), (usize, PollLock)>,
    waiter_count: usize,
}

struct Waiter<'w> {
    waiters: &'w LongPollWaiters,
    queue: (AccountId, QueueId),
    poll_lock: PollLock,
}

impl LongPollWaiters {
    fn register(&self, queue: (AccountId, QueueId)) -> Result<Waiter<'_>, OpError> {
        let mut state = self.0.lock();
        let account_queues = state.queues.range((queue.0, QueueId(0))..=(queue.0, QueueId(u64::MAX)));
        if state.waiter_count >= WAITERS_MAX
            || account_queues.map(|(_, (count, _))| count).sum::<usize>() >= WAITERS_PER_ACCOUNT_MAX
        {
            return Err(OpError::Overloaded(Reason::QueueFull));
        }

        state.waiter_count += 1;
        metrics::gauge!("bulkhead_queue_waiters").increment(1);
        let (count, poll_lock) = state.queues.entry(queue).or_default();
        *count += 1;
        Ok(Waiter { waiters: self, queue, poll_lock: Arc::clone(poll_lock) })
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.waiters.0.lock();
        state.waiter_count -= 1;
        metrics::gauge!("bulkhead_queue_waiters").decrement(1);
        match state.queues.get_mut(&self.queue) {
            Some((count @ 2.., _)) => *count -= 1,
            Some(_) | None => drop(state.queues.remove(&self.queue)),
        }
    }
}
