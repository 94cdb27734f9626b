//! Long polling. The waiters of a queue on one node take turns, and only the first checks the node's own index. So a new message costs one command
//! per node, however many consumers wait for it, and an empty queue costs none.

use crate::{Caller, NodeContext, OpError, context::unexpected};
use bulkhead_cell_index::{
    command::Done,
    keys::queues,
    queue::{
        Message, Queue, QueueId,
        command::{QueueCommand, QueueDone, Receipt},
        read,
    },
};
use bulkhead_cell_limits::queues::{POLL_INTERVAL, POLL_INTERVAL_PER_QUEUE, WAITERS_MAX, WAITERS_PER_ACCOUNT_MAX};
use bulkhead_model::{AccountId, Timestamp, refusal::Reason};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::{Instant, sleep_until, timeout_at};

#[derive(Debug, Clone, Copy)]
pub struct Receive {
    pub max: u32,
    pub visibility_seconds: Option<u32>,
    /// The end of the wait.
    pub until: Instant,
}

/// Receives messages from a queue of `caller.account`, which the caller has read from a linearizable view. Holds no share of the concurrency limit
/// while it waits.
///
/// # Errors
/// `Moved` as soon as the account leaves the cell, `NoSuchQueue`, and [`OpError::Overloaded`] if too many requests wait.
pub async fn receive(
    cell: &NodeContext,
    caller: &Caller,
    queue: &Queue,
    wanted: Receive,
) -> Result<Vec<(Receipt, Message)>, OpError> {
    let Receive { max, visibility_seconds, until } = wanted;
    let clock = &cell.env.clock;
    let mut checked = Timestamp::default();
    let received = try_receive(cell, caller, queue, (max, visibility_seconds), &mut checked).await?;
    if !received.is_empty() || clock.now() >= until {
        return Ok(received);
    }
    let waiter = cell.waiters.enter((caller.account, queue.id))?;
    caller.park();
    let Ok(_turn) = timeout_at(until, waiter.turns.lock()).await else { return Ok(Vec::new()) };
    let draining = cell.env.tasks.draining();
    loop {
        if draining.is_cancelled() {
            return Err(OpError::NotExecuted("the node is shutting down".into()));
        }
        let received = try_receive(cell, caller, queue, (max, visibility_seconds), &mut checked).await?;
        if !received.is_empty() || clock.now() >= until {
            return Ok(received);
        }
        caller.park();
        let queues = u32::try_from(cell.waiters.0.lock().queues.len()).unwrap_or(u32::MAX);
        sleep_until(until.min(clock.now() + POLL_INTERVAL.max(POLL_INTERVAL_PER_QUEUE * queues))).await;
    }
}

async fn try_receive(
    cell: &NodeContext,
    caller: &Caller,
    queue: &Queue,
    (max, visibility_seconds): (u32, Option<u32>),
    checked: &mut Timestamp,
) -> Result<Vec<(Receipt, Message)>, OpError> {
    if is_idle(cell, caller.account, queue, checked)? {
        return Ok(Vec::new());
    }
    caller.before_commit(async { Ok(()) }).await?;
    match super::execute(cell, caller, QueueCommand::Receive { queue: queue.into(), max, visibility_seconds }).await? {
        Done::Queue(QueueDone::Received(received)) => Ok(received),
        other => Err(unexpected(&other)),
    }
}

/// Whether a receive would neither return a message nor fail, according to this node's index.
fn is_idle(cell: &NodeContext, account: AccountId, queue: &Queue, checked: &mut Timestamp) -> Result<bool, OpError> {
    if cell.index.replica().lacks_quorum() {
        return Err(OpError::NoQuorum);
    }
    let view = cell.index.local();
    let clock = &cell.env.clock;
    // A purge changes the id.
    let current = queues::queue(account, &queue.name).get(view.reader())?.filter(|now| now.created == queue.created);
    let (Some(current), false) = (current, view.is_withheld(account)?) else { return Ok(false) };
    let time = view.time()?;
    let now = if clock.is_doubted() { time } else { time.max(clock.wall()) };
    let is_idle = !read::has_visible(view.reader(), (account, current.id), *checked, now)?;
    if is_idle {
        *checked = time;
    }
    Ok(is_idle)
}

/// The requests that wait on this node. Cheap to clone.
#[derive(Clone, Default)]
pub struct Waiters(Arc<Mutex<Waiting>>);

type Turns = Arc<tokio::sync::Mutex<()>>;

#[derive(Default)]
struct Waiting {
    queues: BTreeMap<(AccountId, QueueId), (usize, Turns)>,
    total: usize,
}

struct Waiter<'w> {
    all: &'w Waiters,
    queue: (AccountId, QueueId),
    turns: Turns,
}

impl Waiters {
    fn enter(&self, queue: (AccountId, QueueId)) -> Result<Waiter<'_>, OpError> {
        let mut waiting = self.0.lock();
        let of_account = waiting.queues.range((queue.0, QueueId(0))..=(queue.0, QueueId(u64::MAX)));
        if waiting.total >= WAITERS_MAX
            || of_account.map(|(_, (count, _))| count).sum::<usize>() >= WAITERS_PER_ACCOUNT_MAX
        {
            return Err(OpError::Overloaded(Reason::QueueFull));
        }
        waiting.total += 1;
        metrics::gauge!("bulkhead_queue_waiters").increment(1);
        let (count, turns) = waiting.queues.entry(queue).or_default();
        *count += 1;
        Ok(Waiter { all: self, queue, turns: Arc::clone(turns) })
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut waiting = self.all.0.lock();
        waiting.total -= 1;
        metrics::gauge!("bulkhead_queue_waiters").decrement(1);
        match waiting.queues.get_mut(&self.queue) {
            Some((count @ 2.., _)) => *count -= 1,
            Some(_) | None => drop(waiting.queues.remove(&self.queue)),
        }
    }
}
