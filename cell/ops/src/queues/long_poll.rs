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
/// Fails with `AccountMoved` as soon as the account leaves the cell, with `NoSuchQueue` if the queue is deleted, and
/// with [`OpError::Overloaded`] if too many requests are waiting.
pub async fn receive(
    node: &NodeContext,
    caller: &Caller,
    queue: &Queue,
    options: ReceiveOptions,
) -> Result<Vec<(Receipt, Message)>, OpError> {
    let ReceiveOptions { max_messages, visibility_seconds, wait_deadline: deadline } = options;
    let clock = &node.env.clock;
    let mut scan_from = Timestamp::default();
    let messages = try_receive(node, caller, queue, (max_messages, visibility_seconds), &mut scan_from).await?;
    if !messages.is_empty() || clock.now() >= deadline {
        return Ok(messages);
    }

    let waiter = node.long_poll_waiters.register((caller.account, queue.id))?;
    caller.release_admission_permit();
    let Ok(_guard) = timeout_at(deadline, waiter.poll_lock.lock()).await else { return Ok(Vec::new()) };
    let drain_token = node.env.tasks.drain_token();
    loop {
        if drain_token.is_cancelled() {
            return Err(OpError::NotExecuted("the node is shutting down".into()));
        }

        let messages = try_receive(node, caller, queue, (max_messages, visibility_seconds), &mut scan_from).await?;
        if !messages.is_empty() || clock.now() >= deadline {
            return Ok(messages);
        }

        caller.release_admission_permit();
        let queue_count = u32::try_from(node.long_poll_waiters.0.lock().waiters_by_queue.len()).unwrap_or(u32::MAX);
        sleep_until(deadline.min(clock.now() + POLL_INTERVAL.max(POLL_INTERVAL_PER_QUEUE * queue_count))).await;
    }
}

async fn try_receive(
    node: &NodeContext,
    caller: &Caller,
    queue: &Queue,
    (max_messages, visibility_seconds): (u32, Option<u32>),
    scan_from: &mut Timestamp,
) -> Result<Vec<(Receipt, Message)>, OpError> {
    if can_skip_receive(node, caller.account, queue, scan_from)? {
        return Ok(Vec::new());
    }

    caller.await_input_before_commit(async { Ok(()) }).await?;
    match super::execute_idempotent(
        node,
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
/// messages. Only messages that became visible at or after `scan_from` are examined. If there are none, `scan_from` is
/// advanced for the next poll.
fn can_skip_receive(
    node: &NodeContext,
    account: AccountId,
    queue: &Queue,
    scan_from: &mut Timestamp,
) -> Result<bool, OpError> {
    if node.index.replica().is_quorum_lost() {
        return Err(OpError::NoQuorum);
    }

    let view = node.index.local_view();
    let clock = &node.env.clock;
    // Emptying a queue with PurgeQueue changes its id, so the queue is identified by its creation time.
    let current_queue = queues::queue(account, &queue.name)
        .get(view.reader())?
        .filter(|stored_queue| stored_queue.created_at == queue.created_at);
    let (Some(current_queue), false) = (current_queue, view.is_fenced_or_copy(account)?) else { return Ok(false) };
    let last_command_time = view.last_command_time()?;
    let now = if clock.may_be_wrong() { last_command_time } else { last_command_time.max(clock.wall_time()) };
    let has_no_visible_message =
        !read::has_visible_message(view.reader(), (account, current_queue.id), *scan_from, now)?;
    if has_no_visible_message {
        *scan_from = last_command_time;
    }
    Ok(has_no_visible_message)
}

/// Tracks the long-polling requests that are waiting on this node. Cheap to clone.
#[derive(Clone, Default)]
pub struct LongPollWaiters(Arc<Mutex<WaiterState>>);

type PollLock = Arc<tokio::sync::Mutex<()>>;

#[derive(Default)]
struct WaiterState {
    waiters_by_queue: BTreeMap<(AccountId, QueueId), (usize, PollLock)>,
    waiter_count: usize,
}

struct Waiter<'w> {
    waiters: &'w LongPollWaiters,
    queue_key: (AccountId, QueueId),
    poll_lock: PollLock,
}

impl LongPollWaiters {
    fn register(&self, queue_key: (AccountId, QueueId)) -> Result<Waiter<'_>, OpError> {
        let mut state = self.0.lock();
        let account_queues = state.waiters_by_queue.range((queue_key.0, QueueId(0))..=(queue_key.0, QueueId(u64::MAX)));
        if state.waiter_count >= WAITERS_MAX
            || account_queues.map(|(_, (count, _))| count).sum::<usize>() >= WAITERS_PER_ACCOUNT_MAX
        {
            return Err(OpError::Overloaded(Reason::QueueFull));
        }

        state.waiter_count += 1;
        metrics::gauge!("bulkhead_queue_waiters").increment(1);
        let (count, poll_lock) = state.waiters_by_queue.entry(queue_key).or_default();
        *count += 1;
        Ok(Waiter { waiters: self, queue_key, poll_lock: Arc::clone(poll_lock) })
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.waiters.0.lock();
        state.waiter_count -= 1;
        metrics::gauge!("bulkhead_queue_waiters").decrement(1);
        match state.waiters_by_queue.get_mut(&self.queue_key) {
            Some((count @ 2.., _)) => *count -= 1,
            Some(_) | None => drop(state.waiters_by_queue.remove(&self.queue_key)),
        }
    }
}
