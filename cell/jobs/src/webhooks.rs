//! Starts a delivery worker (an async task) for each webhook that has due messages. Runs only on the leader.
//!
//! The job never waits for a worker, so a slow endpoint occupies only its own worker. It keeps no durable state; the
//! next leader continues from the webhooks' message queues.

use super::{Job, JobProgress, read_blocking};
use bulkhead_cell_index::{
    command::Rejection,
    queue::{QueueId, command::QueueRejection, read},
    restrictions::{ConfigItemKind, is_paused},
};
use bulkhead_cell_limits::sns::{
    SCAN_INTERVAL, SCANNED_QUEUES_MAX, WORKER_TIME_SLICE, WORKERS_MAX, WORKERS_PER_ACCOUNT_MAX,
};
use bulkhead_cell_ops::{
    NodeContext, OpError,
    sns::webhook::{self, DeliveryStats, WebhookSender},
};
use bulkhead_model::AccountId;
use std::{collections::BTreeMap, time::Duration};
use tokio::{
    sync::oneshot::{self, error::TryRecvError},
    time::Instant,
};

/// Identifies a webhook by its account and the name of its internal delivery queue, which is hidden from the tenant.
type Webhook = (AccountId, String);

pub struct WebhookDispatcher {
    node: NodeContext,
    sender: WebhookSender,
    /// The last queue that the previous scan read. `None` if that scan reached the end of the queues.
    last_scanned: Option<(AccountId, QueueId)>,
    /// The webhooks that need a worker, each with the earliest time at which its worker may start. They are served in
    /// the order of these times.
    waiting_webhooks: BTreeMap<Webhook, Instant>,
    workers: BTreeMap<Webhook, oneshot::Receiver<Result<DeliveryStats, OpError>>>,
    delivery_stats: DeliveryStats,
}

impl WebhookDispatcher {
    pub fn new(node: NodeContext) -> Self {
        let sender = WebhookSender::new(node.clone());
        Self {
            node,
            sender,
            last_scanned: None,
            waiting_webhooks: BTreeMap::new(),
            workers: BTreeMap::new(),
            delivery_stats: DeliveryStats::default(),
        }
    }

    /// Collects the results of finished workers, and returns the last error. A webhook whose worker failed waits for
    /// `WORKER_TIME_SLICE` before it gets another.
    fn collect_results(&mut self) -> Result<(), OpError> {
        let mut outcome = Ok(());
        self.workers.retain(|webhook, worker| {
            let result = match worker.try_recv() {
                Ok(result) => result,
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Closed) => Err(OpError::Internal("a webhook's worker stopped unexpectedly".into())),
            };

            match result {
                Ok(DeliveryStats { delivered, failed, last_failure }) => {
                    self.delivery_stats.delivered += delivered;
                    self.delivery_stats.failed += failed;
                    self.delivery_stats.last_failure = last_failure.or(self.delivery_stats.last_failure.take());
                }
                // The account has moved to another cell, or the subscription was confirmed or deleted.
                Err(OpError::Rejected(
                    Rejection::AccountMoved { .. } | Rejection::Queue(QueueRejection::NoSuchQueue),
                )) => {}
                Err(error) => {
                    self.waiting_webhooks.insert(webhook.clone(), self.node.env.clock.now() + WORKER_TIME_SLICE);
                    outcome = Err(error);
                }
            }

            false
        });

        outcome
    }

    async fn find_due_webhooks(&mut self) -> Result<(), OpError> {
        let index = self.node.index.clone();
        let after = self.last_scanned.take();
        let now = self.node.env.clock.wall_time();
        if read::backlogs(index.local_view().reader(), after, 1)?.is_empty() {
            return Ok(());
        }

        let (due_webhooks, last_queue) = read_blocking(&self.node.env.tasks, move || {
            let view = index.local_view();
            let mut due_webhooks = Vec::new();
            let page = read::backlogs(view.reader(), after, SCANNED_QUEUES_MAX)?;
            let now = now.max(view.last_command_time()?);
            let last_queue = page.get(SCANNED_QUEUES_MAX - 1).map(|(account, id, _)| (*account, *id));

            for (account, id, backlog) in page {
                if let Some(name) =
                    backlog.queue_name.filter(|name| backlog.messages > 0 && webhook::is_webhook_queue(name))
                    && index.ownership_gate().may_act_on_account(view.reader(), account)?
                    && !is_paused(view.reader(), account, ConfigItemKind::Queue, &name)?
                    && read::has_visible_message(view.reader(), (account, id), backlog.schedule_start.0, now)?
                {
                    due_webhooks.push((account, name));
                }
            }

            Ok((due_webhooks, last_queue))
        })
        .await?;

        self.last_scanned = last_queue;
        for webhook in due_webhooks.into_iter().filter(|webhook| !self.workers.contains_key(webhook)) {
            self.waiting_webhooks.entry(webhook).or_insert(self.node.env.clock.now());
        }
        Ok(())
    }

    fn start_workers(&mut self) {
        let now = self.node.env.clock.now();
        let tasks = &self.node.env.tasks;
        let mut waiting = Vec::from_iter(std::mem::take(&mut self.waiting_webhooks));
        waiting.sort_by_key(|(_, ready_at)| *ready_at);
        for ((account, queue), ready_at) in waiting {
            let account_workers = self.workers.keys().filter(|(other, _)| *other == account).count();
            if ready_at > now || !can_start_worker(account_workers, self.workers.len()) {
                self.waiting_webhooks.insert((account, queue), ready_at);
                continue;
            }

            let sender = self.sender.clone();
            let stop_token = tasks.stop_token();
            let (result_sender, result_receiver) = oneshot::channel();
            self.workers.insert((account, queue.clone()), result_receiver);
            tasks.spawn("webhook", async move {
                // The receiver is dropped only when the process stops.
                stop_token
                    .run_until_cancelled(async { drop(result_sender.send(sender.deliver(account, &queue).await)) })
                    .await;
            });
        }
    }
}

/// Returns whether an account that has `account_workers` of the `total_workers` may start another. Half of all workers
/// are reserved for accounts that have none.
fn can_start_worker(account_workers: usize, total_workers: usize) -> bool {
    account_workers < WORKERS_PER_ACCOUNT_MAX
        && total_workers < if account_workers == 0 { WORKERS_MAX } else { WORKERS_MAX / 2 }
}

impl Job for WebhookDispatcher {
    const NAME: &'static str = "webhooks";
    /// The failure of one worker must not delay the others.
    const RETRY_DELAY_MAX: Duration = SCAN_INTERVAL;
    type Error = OpError;

    async fn step(&mut self) -> Result<Duration, OpError> {
        let outcome = self.collect_results();
        if self.node.index.replica().is_leader() {
            self.find_due_webhooks().await?;
            self.start_workers();
        } else {
            self.waiting_webhooks.clear();
        }
        outcome.map(|()| SCAN_INTERVAL)
    }

    fn progress(&self) -> JobProgress {
        let DeliveryStats { delivered, failed, last_failure } = &self.delivery_stats;
        let active = self.workers.len() as u64;
        let waiting = self.waiting_webhooks.len() as u64;
        JobProgress {
            activity: last_failure
                .as_ref()
                .map(|failure| format!("last failed attempt: {failure}"))
                .unwrap_or_default(),
            counts: vec![("delivered", *delivered), ("failed", *failed), ("active", active), ("waiting", waiting)],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::can_start_worker;

    #[test]
    fn busy_accounts_leave_half_of_the_workers_to_accounts_that_have_none() {
        assert!(can_start_worker(15, 15) && !can_start_worker(16, 16));
        assert!(can_start_worker(1, 63) && !can_start_worker(1, 64));
        assert!(can_start_worker(0, 127) && !can_start_worker(0, 128));
    }
}
