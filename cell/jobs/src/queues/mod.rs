//! Deletes expired and purged messages, continues redrives, and finds the problems of queues.
//!
//! Every node surveys the queues, so that `bulkhead health` can ask any of them. Only the leader proposes commands. Accounts take turns, one command each,
//! and so do the queues of an account.

mod plan;

use super::{Context, IndexError, Job, Progress, blocking, execute};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    keys,
    queue::{QueueId, command::QueueRefusal},
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    queue_upkeep::{COMMAND_PAUSE, DUE_PER_ACCOUNT_MAX, SURVEY_INTERVAL},
};
use bulkhead_model::{AccountId, Timestamp, blueprint::Capacity};
use plan::Pass;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound,
    time::Duration,
};
use tokio::time::Instant;

pub struct KeepQueues {
    cx: Context,
    capacity: Capacity,
    pass: Pass,
    next_page: Instant,
    turns: Turns,
}

impl KeepQueues {
    pub fn new(cx: Context, capacity: Capacity) -> Self {
        Self { next_page: cx.env.clock.now(), cx, capacity, pass: Pass::default(), turns: Turns::default() }
    }

    async fn survey(&mut self, now: Timestamp) -> Result<(), IndexError> {
        let view = self.cx.index.local();
        let capacity = self.capacity.clone();
        let mut pass = self.pass.clone();
        let page = move || Ok((pass.page(view.reader(), &capacity, now)?, pass));
        let (due, pass) = blocking(&self.cx.env.tasks, page).await?;
        self.pass = pass;
        self.next_page = self.cx.env.clock.now() + SURVEY_INTERVAL;
        due.into_iter().for_each(|queue| self.turns.push(queue));
        if let Some(survey) = self.pass.finish() {
            metrics::gauge!("bulkhead_cell_queue_messages").set(survey.usage.messages as f64);
            metrics::gauge!("bulkhead_cell_queue_bytes").set(survey.usage.bytes as f64);
            metrics::gauge!("bulkhead_cell_queue_quota_bytes").set(survey.usage.quota_bytes as f64);
            self.cx.figures.queues_surveyed(survey);
        }
        Ok(())
    }
}

impl Job for KeepQueues {
    const NAME: &'static str = "queues";
    const YIELDS: bool = true;
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let index = self.cx.index.clone();
        let clock = self.cx.env.clock.clone();
        let cell = keys::meta::cell().get(index.local().reader())?.unwrap_or_default();
        if !cell.queues.is_used {
            return Ok(SURVEY_INTERVAL);
        }
        // The time that a command would get. With a later one, the job would keep proposing commands that do nothing.
        let now = if clock.is_doubted() { cell.time } else { cell.time.max(clock.wall()) };
        if clock.now() >= self.next_page {
            self.survey(now).await?;
        }
        // A sweep without the time cannot end a hold on retention, and would be repeated.
        if !index.replica().is_leader() || clock.is_doubted() {
            self.turns = Turns::default();
        }
        let Some(queue) = self.turns.pop() else { return Ok(self.next_page.saturating_duration_since(clock.now())) };
        if !index.gate().may_act(index.local().reader(), queue.0)? {
            return Ok(Duration::ZERO);
        }
        let Some(command) = plan::command(index.local().reader(), queue, now)? else { return Ok(Duration::ZERO) };
        match execute(&index, Command::Queue(queue.0, command), clock.now() + COMMIT_TIMEOUT).await {
            Ok(_) => self.turns.push(queue),
            // The account was fenced, or the queue deleted, after the survey.
            Err(IndexError::Refused(Refusal::Moved { .. } | Refusal::Queue(QueueRefusal::NoSuchQueue))) => {}
            Err(error) => return Err(error),
        }
        Ok(COMMAND_PAUSE)
    }

    fn progress(&self) -> Progress {
        [("accounts_due", self.turns.due.len() as u64)].into()
    }
}

/// The queues that need a command.
#[derive(Default)]
struct Turns {
    due: BTreeMap<AccountId, VecDeque<QueueId>>,
    last: Option<AccountId>,
}

impl Turns {
    /// A queue that does not fit is found again by the next pass.
    fn push(&mut self, (account, id): (AccountId, QueueId)) {
        let ids = self.due.entry(account).or_default();
        if ids.len() < DUE_PER_ACCOUNT_MAX && !ids.contains(&id) {
            ids.push_back(id);
        }
    }

    fn pop(&mut self) -> Option<(AccountId, QueueId)> {
        let later = (self.last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let account = *self.due.range(later).chain(&self.due).next()?.0;
        let mut ids = self.due.remove(&account)?;
        let id = ids.pop_front()?;
        if !ids.is_empty() {
            self.due.insert(account, ids);
        }
        self.last = Some(account);
        Some((account, id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::testing::account;

    #[test]
    fn an_account_with_many_queues_gets_no_more_turns_than_another() {
        let mut turns = Turns::default();
        for (owner, id) in [(1, 1), (1, 1), (1, 2), (1, 3), (2, 9)] {
            turns.push((account(owner), QueueId(id)));
        }
        for expected in [1, 9, 2, 9, 3, 9, 1] {
            let queue = turns.pop().expect("no queue finishes");
            assert_eq!(queue.1, QueueId(expected));
            turns.push(queue);
        }
    }
}
