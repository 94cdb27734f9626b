//! Moves the messages of a dead-letter queue back to their sources, or to another queue.

use super::{enter, examine, moved, report};
use crate::{
    apply::{Decision, draft::Draft},
    command::Done,
    keys::queues,
    queue::{Message, Queue, Redrive, RedriveState, command::QueueRefusal, read},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::StoreError;

pub(super) fn start(
    draft: &mut Draft<'_>,
    account: AccountId,
    queue: &Queue,
    (destination, allowed): (Option<String>, Vec<String>),
    per_second: Option<u32>,
) -> Decision<Redrive> {
    if running(draft, account, queue)?.is_some() {
        return Err(QueueRefusal::RedriveRuns.into());
    }
    let total = draft.get(&queues::backlog(account, queue.id))?.map_or(0, |backlog| backlog.messages);
    let started = draft.time();
    let state = RedriveState::Running;
    store(draft, account, queue, Redrive { started, destination, allowed, per_second, total, moved: 0, state })
}

pub(super) fn cancel(
    draft: &mut Draft<'_>,
    account: AccountId,
    queue: &Queue,
    started: Timestamp,
) -> Decision<Redrive> {
    let redrive = running(draft, account, queue)?.filter(|redrive| redrive.started == started);
    store(
        draft,
        account,
        queue,
        Redrive { state: RedriveState::Cancelled, ..redrive.ok_or(QueueRefusal::NoSuchRedrive)? },
    )
}

/// Ends the tasks of an account that may have lost their cancellation. The remaining messages stay in their queues.
pub(in crate::apply) fn cancel_all(draft: &mut Draft<'_>, account: AccountId) -> Decision<()> {
    for queue in read::queues(draft.view(), account)? {
        if let Some(redrive) = running(draft, account, &queue)? {
            cancel(draft, account, &queue, redrive.started)?;
        }
    }
    Ok(())
}

/// A redrive moves at most as many messages as the queue had at its start, so it ends even if they keep coming back. Messages in flight stay.
pub(super) fn step(draft: &mut Draft<'_>, account: AccountId, queue: &Queue) -> Decision {
    let Some(mut redrive) = running(draft, account, queue)? else { return Ok(Done::Ok) };
    let now = draft.time();
    let due = redrive.due(now);
    let is_empty = examine(draft, (account, queue.id), now, |draft, number, message, _| {
        if redrive.moved >= due {
            return Ok(false);
        }
        let destination = redrive.destination.clone().or_else(|| message.source.clone());
        let allowed = destination.as_ref().filter(|name| redrive.allowed.contains(name));
        let Some(to) = allowed.map(|name| draft.get(&queues::queue(account, name))).transpose()?.flatten() else {
            redrive.state = RedriveState::Failed { destination };
            return Ok(false);
        };
        let message = Message { receives: 0, first_received: None, source: None, ..moved(message, &to, now) };
        enter(draft, account, &to, number, &message)?;
        redrive.moved += 1;
        Ok(true)
    })?;
    if is_empty || redrive.moved >= redrive.total {
        redrive.state = RedriveState::Completed;
    }
    store(draft, account, queue, redrive).map(|_| Done::Ok)
}

fn running(draft: &Draft<'_>, account: AccountId, queue: &Queue) -> Result<Option<Redrive>, StoreError> {
    let redrive = draft.get(&queues::activity(account, &queue.name))?.and_then(|activity| activity.redrive);
    Ok(redrive.filter(|redrive| redrive.state == RedriveState::Running))
}

fn store(draft: &mut Draft<'_>, account: AccountId, queue: &Queue, redrive: Redrive) -> Decision<Redrive> {
    report(draft, account, &queue.name, |activity| activity.redrive = Some(redrive.clone()))?;
    Ok(redrive)
}
