//! Finds the message queues that need a maintenance command or have a problem. Only reads the index.

use bulkhead_cell_index::{
    keys::{accounts, queues, row_types::AccountRowType},
    move_state,
    queue::{QueueActivity, QueueBacklog, QueueId, Redrive, RedriveState, command::QueueCommand, read, usage},
};
use bulkhead_cell_limits::queue_maintenance::{
    LOSS_REPORT_DURATION, MESSAGE_CLEANUP_DELAY, PROBLEMS_MAX, PROBLEMS_PER_ACCOUNT_MAX, QUEUE_SCAN_ROWS_PER_PAGE,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{QueueProblem, QueueProblemKind, QueueScanResult},
    blueprint::Capacity,
};
use bulkhead_raft_store::{StateReader, StoreError};

/// One pass over all accounts that use queues.
#[derive(Clone, Default)]
pub struct QueueScanPass {
    /// The last account that was read. `None` at the start and at the end.
    last_account: Option<AccountId>,
    scan_result: QueueScanResult,
}

impl QueueScanPass {
    /// Reads the next accounts, and returns their queues that need a command.
    pub fn read_page(
        &mut self,
        view: &dyn StateReader,
        capacity: &Capacity,
        now: Timestamp,
        expiry_time: Timestamp,
    ) -> Result<Vec<(AccountId, QueueId)>, StoreError> {
        let mut due_queues = Vec::new();
        let mut rows = 0;
        self.scan_result.usage.quota_bytes = read::cell_message_quota(capacity);
        while rows < QUEUE_SCAN_ROWS_PER_PAGE {
            self.last_account = usage::next_account_with_queues(view, self.last_account)?;
            let Some(account) = self.last_account else { break };
            let account_usage = usage::for_account(view, capacity, account)?.unwrap_or_default();
            self.scan_result.usage.messages += account_usage.messages;
            self.scan_result.usage.bytes += account_usage.bytes;
            rows += 1;
            if move_state::is_fenced_or_copy(view, account)? {
                continue;
            }

            let backlogs = read::scan_account_rows::<QueueBacklog>(
                view,
                &accounts::row_type_prefix(AccountRowType::Backlog, account),
                &[],
                QUEUE_SCAN_ROWS_PER_PAGE,
            )?;
            for (key, _) in &backlogs {
                let queue = (account, QueueId(queues::parse_numbered_key(key)?.1));
                due_queues.extend(due_command(view, queue, now, expiry_time)?.map(|_| queue));
            }

            rows += backlogs.len();
            if account_usage.is_full() {
                let largest_queue = backlogs.into_iter().map(|(_, backlog)| (backlog.bytes, backlog.queue_name)).max();
                self.report_problem(
                    account,
                    &largest_queue.and_then(|(_, name)| name).unwrap_or_default(),
                    QueueProblemKind::Full(account_usage),
                );
            }

            self.report_losses(view, account, now)?;
        }

        Ok(due_queues)
    }

    /// After the last page, returns the result and starts the next pass.
    pub fn take_result_if_complete(&mut self) -> Option<QueueScanResult> {
        self.last_account.is_none().then(|| std::mem::take(&mut self.scan_result))
    }

    /// Reports recently dropped messages, and recently expired messages in webhook queues. The expiry of a message in
    /// an ordinary queue is not a loss, because the tenant has chosen its retention.
    fn report_losses(&mut self, view: &dyn StateReader, account: AccountId, now: Timestamp) -> Result<(), StoreError> {
        let is_recent = |timestamp: &Timestamp| now < timestamp.plus(LOSS_REPORT_DURATION);
        let prefix = accounts::row_type_prefix(AccountRowType::QueueActivity, account);
        for (key, activity) in read::scan_account_rows::<QueueActivity>(view, &prefix, &[], QUEUE_SCAN_ROWS_PER_PAGE)? {
            let (_, queue) = accounts::parse_key_with_name(&key)?;
            if let Some(last) = activity.last_dropped_at.filter(is_recent) {
                self.report_problem(
                    account,
                    &queue,
                    QueueProblemKind::Dropped { total: activity.dropped_count, last_at: last },
                );
            }

            if let Some(last) = activity.last_expired_at.filter(is_recent)
                && queue.starts_with("webhook/")
            {
                self.report_problem(
                    account,
                    &queue,
                    QueueProblemKind::Expired { total: activity.expired_count, last_at: last },
                );
            }
        }

        Ok(())
    }

    fn report_problem(&mut self, account: AccountId, queue: &str, kind: QueueProblemKind) {
        let QueueScanResult { problems, omitted_full_accounts, omitted_loss_reports: omitted_losses, .. } =
            &mut self.scan_result;
        let reported_count = problems.iter().filter(|problem| problem.account == account).count();
        if problems.len() < PROBLEMS_MAX && reported_count < PROBLEMS_PER_ACCOUNT_MAX {
            problems.push(QueueProblem { account, queue: queue.to_owned(), kind });
        } else if matches!(kind, QueueProblemKind::Full(_)) {
            *omitted_full_accounts += 1;
        } else {
            *omitted_losses += 1;
        }
    }
}

/// Returns the command that a queue needs now, if any. A redrive (a move of messages out of a dead-letter queue) takes
/// priority, because it can save messages that the cleanup of expired messages would delete.
pub fn due_command(
    view: &dyn StateReader,
    (account, id): (AccountId, QueueId),
    now: Timestamp,
    expiry_time: Timestamp,
) -> Result<Option<QueueCommand>, StoreError> {
    let Some(backlog) = queues::backlog(account, id).get(view)? else { return Ok(None) };
    // Allow at least one message, because even the redrive of an empty queue needs one command to complete.
    let is_due = |redrive: Redrive| {
        redrive.state == RedriveState::Running && redrive.moved_count < redrive.moved_count_limit(now).max(1)
    };
    if let Some(name) = &backlog.queue_name
        && queues::activity(account, name).get(view)?.and_then(|activity| activity.redrive).is_some_and(is_due)
        && let Some(queue) = queues::queue(account, name).get(view)?
    {
        return Ok(Some(QueueCommand::ContinueRedrive { queue: (&queue).into() }));
    }

    Ok(read::needs_message_cleanup(view, account, &backlog, expiry_time.minus(MESSAGE_CLEANUP_DELAY))?
        .then_some(QueueCommand::CleanUpMessages { queue_id: id }))
}
