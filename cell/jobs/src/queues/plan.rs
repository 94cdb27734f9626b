//! Finds the message queues that need a maintenance command or have a problem. Only reads the index.

use bulkhead_cell_index::{
    keys::{accounts, queues, tags::AccountTag},
    move_state,
    queue::{QueueActivity, QueueBacklog, QueueId, Redrive, RedriveState, command::QueueCommand, read, usage},
};
use bulkhead_cell_limits::queue_maintenance::{
    LOSS_REPORT_DURATION, PROBLEMS_MAX, PROBLEMS_PER_ACCOUNT_MAX, SURVEY_ROWS, SWEEP_DELAY,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{QueueFault, QueueProblem, QueueSurvey},
    blueprint::Capacity,
};
use bulkhead_raft_store::{StateReader, StoreError};

/// One pass over all accounts that use queues.
#[derive(Clone, Default)]
pub struct SurveyPass {
    /// The last account that was read. `None` at the start and at the end.
    last_account: Option<AccountId>,
    survey: QueueSurvey,
}

impl SurveyPass {
    /// Reads the next accounts, and returns their queues that need a command.
    pub fn read_page(
        &mut self,
        view: &dyn StateReader,
        capacity: &Capacity,
        now: Timestamp,
    ) -> Result<Vec<(AccountId, QueueId)>, StoreError> {
        let mut due_queues = Vec::new();
        let mut rows = 0;
        self.survey.usage.quota_bytes = read::cell_quota(capacity);
        while rows < SURVEY_ROWS {
            self.last_account = usage::next_account(view, self.last_account)?;
            let Some(account) = self.last_account else { break };
            let account_usage = usage::for_account(view, capacity, account)?.unwrap_or_default();
            self.survey.usage.messages += account_usage.messages;
            self.survey.usage.bytes += account_usage.bytes;
            rows += 1;
            if move_state::is_fenced_or_copy(view, account)? {
                continue;
            }

            let backlogs = read::rows::<QueueBacklog>(
                view,
                &accounts::kind_prefix(AccountTag::Backlog, account),
                &[],
                SURVEY_ROWS,
            )?;
            for (key, _) in &backlogs {
                let queue = (account, QueueId(queues::parse_numbered_key(key)?.1));
                due_queues.extend(due_command(view, queue, now)?.map(|_| queue));
            }

            rows += backlogs.len();
            if account_usage.is_full() {
                let largest = backlogs.into_iter().map(|(_, backlog)| (backlog.bytes, backlog.queue_name)).max();
                self.report(
                    account,
                    &largest.and_then(|(_, name)| name).unwrap_or_default(),
                    QueueFault::Full(account_usage),
                );
            }

            self.report_losses(view, account, now)?;
        }

        Ok(due_queues)
    }

    /// After the last page, returns the result and starts the next pass.
    pub fn finish(&mut self) -> Option<QueueSurvey> {
        self.last_account.is_none().then(|| std::mem::take(&mut self.survey))
    }

    /// Reports dropped and expired messages. The expiry of a message in an ordinary queue is not a loss, because the
    /// tenant has chosen its retention.
    fn report_losses(&mut self, view: &dyn StateReader, account: AccountId, now: Timestamp) -> Result<(), StoreError> {
        let is_recent = |timestamp: &Timestamp| now < timestamp.plus(LOSS_REPORT_DURATION);
        let prefix = accounts::kind_prefix(AccountTag::QueueActivity, account);
        for (key, activity) in read::rows::<QueueActivity>(view, &prefix, &[], SURVEY_ROWS)? {
            let (_, queue) = accounts::parse_key_with_name(&key)?;
            if let Some(last) = activity.last_dropped_at.filter(is_recent) {
                self.report(account, &queue, QueueFault::Dropped { total: activity.dropped_count, last });
            }

            if let Some(last) = activity.last_expired_at.filter(is_recent)
                && queue.starts_with("webhook/")
            {
                self.report(account, &queue, QueueFault::Expired { total: activity.expired_count, last });
            }
        }

        Ok(())
    }

    fn report(&mut self, account: AccountId, queue: &str, fault: QueueFault) {
        let QueueSurvey { problems, omitted_full_accounts: more_full, omitted_losses: more_losses, .. } =
            &mut self.survey;
        let reported_count = problems.iter().filter(|problem| problem.account == account).count();
        if problems.len() < PROBLEMS_MAX && reported_count < PROBLEMS_PER_ACCOUNT_MAX {
            problems.push(QueueProblem { account, queue: queue.to_owned(), fault });
        } else if matches!(fault, QueueFault::Full(_)) {
            *more_full += 1;
        } else {
            *more_losses += 1;
        }
    }
}

/// Returns the command that a queue needs now, if any. A redrive (a move of messages out of a dead-letter queue) takes
/// priority, because it can save messages that a sweep of expired messages would delete.
pub fn due_command(
    view: &dyn StateReader,
    (account, id): (AccountId, QueueId),
    now: Timestamp,
) -> Result<Option<QueueCommand>, StoreError> {
    let Some(backlog) = queues::backlog(account, id).get(view)? else { return Ok(None) };
    // Allow at least one message, because even the redrive of an empty queue needs one command to complete.
    let is_due = |redrive: Redrive| {
        redrive.state == RedriveState::Running && redrive.moved_count < redrive.allowed_count(now).max(1)
    };
    if let Some(name) = &backlog.queue_name
        && queues::activity(account, name).get(view)?.and_then(|activity| activity.redrive).is_some_and(is_due)
        && let Some(queue) = queues::queue(account, name).get(view)?
    {
        return Ok(Some(QueueCommand::ContinueRedrive { queue: (&queue).into() }));
    }

    Ok(read::needs_sweep(view, account, &backlog, now.minus(SWEEP_DELAY))?
        .then_some(QueueCommand::Sweep { queue_id: id }))
}
