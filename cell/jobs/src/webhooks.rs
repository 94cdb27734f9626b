//! Starts a worker for each webhook that has due messages, on the leader.
//!
//! The job never waits for a worker, so a slow endpoint occupies only its own. Keeps no durable state; the next leader continues from the queues.

use super::{Job, Progress, blocking};
use bulkhead_cell_index::{
    command::Refusal,
    queue::{QueueId, command::QueueRefusal, read},
    restrictions::{ItemKind, is_paused},
};
use bulkhead_cell_limits::sns::{SCAN_INTERVAL, SCANNED_QUEUES_MAX, WORKER_TURN, WORKERS_MAX, WORKERS_PER_ACCOUNT_MAX};
use bulkhead_cell_ops::{
    NodeContext, OpError,
    sns::webhook::{self, Attempts, Sender},
};
use bulkhead_model::AccountId;
use std::{collections::BTreeMap, time::Duration};
use tokio::{
    sync::oneshot::{self, error::TryRecvError},
    time::Instant,
};

/// An account, and the name of the hidden queue.
type Webhook = (AccountId, String);

pub struct Webhooks {
    cell: NodeContext,
    sender: Sender,
    /// The last queue of the previous scan, if more follow.
    scanned: Option<(AccountId, QueueId)>,
    /// Webhooks that need a worker, and the time from which they may have one. The earliest is served first.
    waiting: BTreeMap<Webhook, Instant>,
    workers: BTreeMap<Webhook, oneshot::Receiver<Result<Attempts, OpError>>>,
    attempts: Attempts,
}

impl Webhooks {
    pub fn new(cell: NodeContext) -> Self {
        let sender = Sender::new(cell.clone());
        Self {
            cell,
            sender,
            scanned: None,
            waiting: BTreeMap::new(),
            workers: BTreeMap::new(),
            attempts: Attempts::default(),
        }
    }

    /// Collects the results of finished workers, and returns the last error. A webhook whose worker failed waits for one turn.
    fn collect(&mut self) -> Result<(), OpError> {
        let mut outcome = Ok(());
        self.workers.retain(|webhook, worker| {
            let result = match worker.try_recv() {
                Ok(result) => result,
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Closed) => Err(OpError::Internal("a webhook's worker stopped unexpectedly".into())),
            };
            match result {
                Ok(Attempts { delivered, failed, last_failure }) => {
                    self.attempts.delivered += delivered;
                    self.attempts.failed += failed;
                    self.attempts.last_failure = last_failure.or(self.attempts.last_failure.take());
                }
                // The account has left, or the subscription was confirmed or deleted.
                Err(OpError::Refused(Refusal::Moved { .. } | Refusal::Queue(QueueRefusal::NoSuchQueue))) => {}
                Err(error) => {
                    self.waiting.insert(webhook.clone(), self.cell.env.clock.now() + WORKER_TURN);
                    outcome = Err(error);
                }
            }
            false
        });
        outcome
    }

    async fn scan(&mut self) -> Result<(), OpError> {
        let index = self.cell.index.clone();
        let after = self.scanned.take();
        let now = self.cell.env.clock.wall();
        if read::backlogs(index.local().reader(), after, 1)?.is_empty() {
            return Ok(());
        }
        let (due, last) = blocking(&self.cell.env.tasks, move || {
            let view = index.local();
            let mut due = Vec::new();
            let page = read::backlogs(view.reader(), after, SCANNED_QUEUES_MAX)?;
            let now = now.max(view.time()?);
            let last = page.get(SCANNED_QUEUES_MAX - 1).map(|(account, id, _)| (*account, *id));
            for (account, id, backlog) in page {
                if let Some(name) = backlog.name.filter(|name| backlog.messages > 0 && webhook::is_queue(name))
                    && index.gate().may_act(view.reader(), account)?
                    && !is_paused(view.reader(), account, ItemKind::Queue, &name)?
                    && read::has_visible(view.reader(), (account, id), backlog.head.0, now)?
                {
                    due.push((account, name));
                }
            }
            Ok((due, last))
        })
        .await?;
        self.scanned = last;
        for webhook in due.into_iter().filter(|webhook| !self.workers.contains_key(webhook)) {
            self.waiting.entry(webhook).or_insert(self.cell.env.clock.now());
        }
        Ok(())
    }

    fn start_workers(&mut self) {
        let now = self.cell.env.clock.now();
        let tasks = &self.cell.env.tasks;
        let mut waiting = Vec::from_iter(std::mem::take(&mut self.waiting));
        waiting.sort_by_key(|(_, from)| *from);
        for ((account, queue), from) in waiting {
            let own = self.workers.keys().filter(|(other, _)| *other == account).count();
            if from > now || !has_room(own, self.workers.len()) {
                self.waiting.insert((account, queue), from);
                continue;
            }
            let sender = self.sender.clone();
            let stopping = tasks.stopping();
            let (done, worker) = oneshot::channel();
            self.workers.insert((account, queue.clone()), worker);
            tasks.spawn("webhook", async move {
                // The receiver is gone only when the process stops.
                stopping.run_until_cancelled(async { drop(done.send(sender.deliver(account, &queue).await)) }).await;
            });
        }
    }
}

/// Whether an account that has `own` of `all` workers may start another.
fn has_room(own: usize, all: usize) -> bool {
    own < WORKERS_PER_ACCOUNT_MAX && all < if own == 0 { WORKERS_MAX } else { WORKERS_MAX / 2 }
}

impl Job for Webhooks {
    const NAME: &'static str = "webhooks";
    /// The failure of one worker must not delay the others.
    const RETRY_MAX: Duration = SCAN_INTERVAL;
    type Error = OpError;

    async fn step(&mut self) -> Result<Duration, OpError> {
        let outcome = self.collect();
        if self.cell.index.replica().is_leader() {
            self.scan().await?;
            self.start_workers();
        } else {
            self.waiting.clear();
        }
        outcome.map(|()| SCAN_INTERVAL)
    }

    fn progress(&self) -> Progress {
        let Attempts { delivered, failed, last_failure } = &self.attempts;
        let active = self.workers.len() as u64;
        let waiting = self.waiting.len() as u64;
        Progress {
            doing: last_failure.as_ref().map(|failure| format!("last failed attempt: {failure}")).unwrap_or_default(),
            counts: vec![("delivered", *delivered), ("failed", *failed), ("active", active), ("waiting", waiting)],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::has_room;

    #[test]
    fn busy_accounts_leave_half_of_the_workers_to_accounts_that_have_none() {
        assert!(has_room(15, 15) && !has_room(16, 16));
        assert!(has_room(1, 63) && !has_room(1, 64));
        assert!(has_room(0, 127) && !has_room(0, 128));
    }
}
