//! Maintains tenants' message queues: deletes expired messages and those discarded by `PurgeQueue`, continues redrives
//! (moves of messages out of a dead-letter queue), and detects problems.
//!
//! Every node scans the queues, so that `bulkhead health` can query any node. Only the leader proposes commands.
//! Accounts are served round-robin, one command each, and so are the queues of an account.

mod plan;

use super::{IndexError, Job, JobContext, JobProgress, execute, read_blocking};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    keys,
    queue::{QueueId, command::QueueRejection},
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    queue_maintenance::{COMMAND_PAUSE, DUE_QUEUES_PER_ACCOUNT_MAX, QUEUE_SCAN_INTERVAL},
};
use bulkhead_model::{AccountId, Timestamp, blueprint::Capacity};
use plan::QueueScanPass;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    time::Duration,
};
use tokio::time::Instant;

pub struct QueueMaintenance {
    cx: JobContext,
    capacity: Capacity,
    pass: QueueScanPass,
    next_page_at: Instant,
    round_robin: RoundRobinSchedule,
}

impl QueueMaintenance {
    pub fn new(cx: JobContext, capacity: Capacity) -> Self {
        Self {
            next_page_at: cx.env.clock.now(),
            cx,
            capacity,
            pass: QueueScanPass::default(),
            round_robin: RoundRobinSchedule::default(),
        }
    }

    async fn scan_next_page(&mut self, now: Timestamp) -> Result<(), IndexError> {
        let view = self.cx.index.local_view();
        let capacity = self.capacity.clone();
        let mut pass = self.pass.clone();
        let expiry_time = self.cx.env.clock.expiry_time_at(now);
        let read_page = move || Ok((pass.read_page(view.reader(), &capacity, now, expiry_time)?, pass));
        let (due_queues, pass) = read_blocking(&self.cx.env.tasks, read_page).await?;
        self.pass = pass;
        self.next_page_at = self.cx.env.clock.now() + QUEUE_SCAN_INTERVAL;
        due_queues.into_iter().for_each(|queue| self.round_robin.push(queue));

        if let Some(scan_result) = self.pass.take_result_if_complete() {
            metrics::gauge!("bulkhead_cell_queue_messages").set(scan_result.usage.messages as f64);
            metrics::gauge!("bulkhead_cell_queue_bytes").set(scan_result.usage.bytes as f64);
            metrics::gauge!("bulkhead_cell_queue_quota_bytes").set(scan_result.usage.quota_bytes as f64);
            self.cx.stats.record_queue_scan(scan_result);
        }

        Ok(())
    }
}

impl Job for QueueMaintenance {
    const NAME: &'static str = "queues";
    const YIELDS_TO_TRAFFIC: bool = true;
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let index = self.cx.index.clone();
        let clock = self.cx.env.clock.clone();
        let cell_state = keys::meta::cell_state().get(index.local_view().reader())?.unwrap_or_default();
        if !cell_state.queues.has_ever_been_used {
            return Ok(QUEUE_SCAN_INTERVAL);
        }

        // Use the timestamp that the state machine would give a command now. With a later time, the job would keep
        // proposing commands that do nothing.
        let now = if clock.may_be_wrong() {
            cell_state.last_applied_at
        } else {
            cell_state.last_applied_at.max(clock.wall_time())
        };
        if clock.now() >= self.next_page_at {
            self.scan_next_page(now).await?;
        }

        // Propose nothing unless this node is the leader and its clock is known to be correct. Without a trusted time,
        // a `CleanUpMessages` command cannot resume message expiry that was suspended, so it would be proposed again
        // and again.
        if !index.replica().is_leader() || clock.may_be_wrong() {
            self.round_robin = RoundRobinSchedule::default();
        }

        let Some(queue) = self.round_robin.pop() else {
            return Ok(self.next_page_at.saturating_duration_since(clock.now()));
        };
        if !index.ownership_gate().may_act_on_account(index.local_view().reader(), queue.0)? {
            return Ok(Duration::ZERO);
        }

        let Some(command) = plan::due_command(index.local_view().reader(), queue, now, clock.expiry_time_at(now))?
        else {
            return Ok(Duration::ZERO);
        };
        match execute(&index, Command::Queue(queue.0, command), clock.now() + COMMIT_TIMEOUT).await {
            Ok(_) => self.round_robin.push(queue),
            // Since the scan, the account has been fenced for a move, or the queue has been deleted.
            Err(IndexError::Rejected(
                Rejection::AccountMoved { .. } | Rejection::Queue(QueueRejection::NoSuchQueue),
            )) => {}
            Err(error) => return Err(error),
        }

        Ok(COMMAND_PAUSE)
    }

    fn progress(&self) -> JobProgress {
        [("accounts_due", self.round_robin.due_queues.len() as u64)].into()
    }
}

/// The message queues that need a maintenance command, served round-robin by account.
#[derive(Default)]
struct RoundRobinSchedule {
    due_queues: BTreeMap<AccountId, VecDeque<QueueId>>,
    last_account: Option<AccountId>,
}

impl RoundRobinSchedule {
    /// Adds a queue. If the account's list is full, the queue is skipped, and the next pass finds it again.
    fn push(&mut self, (account, id): (AccountId, QueueId)) {
        let ids = self.due_queues.entry(account).or_default();
        if ids.len() < DUE_QUEUES_PER_ACCOUNT_MAX && !ids.contains(&id) {
            ids.push_back(id);
        }
    }

    fn pop(&mut self) -> Option<(AccountId, QueueId)> {
        let later_accounts = (self.last_account.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let account = *self.due_queues.range(later_accounts).chain(&self.due_queues).next()?.0;
        let mut ids = self.due_queues.remove(&account)?;
        let id = ids.pop_front()?;
        if !ids.is_empty() {
            self.due_queues.insert(account, ids);
        }

        self.last_account = Some(account);
        Some((account, id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_index_testing::account;

    #[test]
    fn accounts_alternate_regardless_of_their_number_of_queues() {
        let mut round_robin = RoundRobinSchedule::default();
        for (owner, id) in [(1, 1), (1, 1), (1, 2), (1, 3), (2, 9)] {
            round_robin.push((account(owner), QueueId(id)));
        }

        for expected in [1, 9, 2, 9, 3, 9, 1] {
            let queue = round_robin.pop().expect("every queue is pushed back");
            assert_eq!(queue.1, QueueId(expected));
            round_robin.push(queue);
        }
    }
}
