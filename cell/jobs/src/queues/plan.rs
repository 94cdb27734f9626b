//! Finds the queues that need a command or have a problem. Pure.

use bulkhead_cell_index::{
    keys::{accounts, queues, tags::AccountTag},
    queue::{Activity, Backlog, QueueId, Redrive, RedriveState, command::QueueCommand, read, usage},
    residence,
};
use bulkhead_cell_limits::queue_upkeep::{
    LOSS_REPORTED_FOR, PROBLEMS_MAX, PROBLEMS_PER_ACCOUNT_MAX, SURVEY_ROWS, SWEEP_DELAY,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{QueueFault, QueueProblem, QueueSurvey},
    blueprint::Capacity,
};
use bulkhead_replica::{Reader, StoreError};

/// One pass over all accounts that use queues.
#[derive(Clone, Default)]
pub struct Pass {
    /// The last account that was read. `None` at the start and at the end.
    after: Option<AccountId>,
    survey: QueueSurvey,
}

impl Pass {
    /// Reads the next accounts, and returns their queues that need a command.
    pub fn page(
        &mut self,
        view: &dyn Reader,
        capacity: &Capacity,
        now: Timestamp,
    ) -> Result<Vec<(AccountId, QueueId)>, StoreError> {
        let mut due = Vec::new();
        let mut rows = 0;
        self.survey.usage.quota_bytes = read::cell_quota(capacity);
        while rows < SURVEY_ROWS {
            self.after = usage::next_account(view, self.after)?;
            let Some(account) = self.after else { break };
            let used = usage::of(view, capacity, account)?.unwrap_or_default();
            self.survey.usage.messages += used.messages;
            self.survey.usage.bytes += used.bytes;
            rows += 1;
            if residence::is_withheld(view, account)? {
                continue;
            }
            let backlogs =
                read::rows::<Backlog>(view, &accounts::of_kind(AccountTag::Backlog, account), &[], SURVEY_ROWS)?;
            for (key, _) in &backlogs {
                let queue = (account, QueueId(queues::of_numbered(key)?.1));
                due.extend(command(view, queue, now)?.map(|_| queue));
            }
            rows += backlogs.len();
            if used.is_full() {
                let largest = backlogs.into_iter().map(|(_, backlog)| (backlog.bytes, backlog.name)).max();
                self.report(account, &largest.and_then(|(_, name)| name).unwrap_or_default(), QueueFault::Full(used));
            }
            self.report_losses(view, account, now)?;
        }
        Ok(due)
    }

    /// After the last page, returns the result and starts the next pass.
    pub fn finish(&mut self) -> Option<QueueSurvey> {
        self.after.is_none().then(|| std::mem::take(&mut self.survey))
    }

    /// The expiry of a message in an ordinary queue is no loss, because the tenant has chosen its retention.
    fn report_losses(&mut self, view: &dyn Reader, account: AccountId, now: Timestamp) -> Result<(), StoreError> {
        let is_recent = |last: &Timestamp| now < last.plus(LOSS_REPORTED_FOR);
        let prefix = accounts::of_kind(AccountTag::QueueActivity, account);
        for (key, activity) in read::rows::<Activity>(view, &prefix, &[], SURVEY_ROWS)? {
            let (_, queue) = accounts::of_named(&key)?;
            if let Some(last) = activity.last_dropped.filter(is_recent) {
                self.report(account, &queue, QueueFault::Dropped { total: activity.dropped, last });
            }
            if let Some(last) = activity.last_expired.filter(is_recent)
                && queue.starts_with("webhook/")
            {
                self.report(account, &queue, QueueFault::Expired { total: activity.expired, last });
            }
        }
        Ok(())
    }

    fn report(&mut self, account: AccountId, queue: &str, fault: QueueFault) {
        let QueueSurvey { problems, more_full, more_losses, .. } = &mut self.survey;
        let listed = problems.iter().filter(|problem| problem.account == account).count();
        if problems.len() < PROBLEMS_MAX && listed < PROBLEMS_PER_ACCOUNT_MAX {
            problems.push(QueueProblem { account, queue: queue.to_owned(), fault });
        } else if matches!(fault, QueueFault::Full(_)) {
            *more_full += 1;
        } else {
            *more_losses += 1;
        }
    }
}

/// The command that a queue needs now. A redrive comes first, since it can save messages that a sweep would delete.
pub fn command(
    view: &dyn Reader,
    (account, id): (AccountId, QueueId),
    now: Timestamp,
) -> Result<Option<QueueCommand>, StoreError> {
    let Some(backlog) = queues::backlog(account, id).get(view)? else { return Ok(None) };
    // The redrive of an empty queue needs one command to complete.
    let is_due = |redrive: Redrive| redrive.state == RedriveState::Running && redrive.moved < redrive.due(now).max(1);
    if let Some(name) = &backlog.name
        && queues::activity(account, name).get(view)?.and_then(|activity| activity.redrive).is_some_and(is_due)
        && let Some(queue) = queues::queue(account, name).get(view)?
    {
        return Ok(Some(QueueCommand::ContinueRedrive { queue: (&queue).into() }));
    }
    Ok(read::needs_sweep(view, account, &backlog, now.minus(SWEEP_DELAY))?.then_some(QueueCommand::Sweep { id }))
}
