//! Message queues. These functions change only the rows of messages; [`super::pending`] derives the schedule and the totals from them.

mod receive;
pub(super) mod redrive;
mod send;
pub(super) mod totals;

pub(super) use send::notify;

use super::{Decision, Stop, draft::Draft, identities, moves};
use crate::{
    command::{Done, Refusal},
    format,
    keys::{accounts, queues, tags::AccountTag},
    queue::{
        Activity, Message, Place, Queue, QueueId,
        command::{QueueCommand, QueueDone, QueueRef, QueueRefusal},
        read,
    },
    residence::NOT_SERVED,
};
use bulkhead_cell_limits::queues::{EXAMINED_BYTES, EXAMINED_MAX};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::StoreError;

impl From<QueueRefusal> for Stop {
    fn from(refusal: QueueRefusal) -> Self {
        Refusal::Queue(refusal).into()
    }
}

pub(super) fn run(draft: &mut Draft<'_>, account: AccountId, command: QueueCommand) -> Decision {
    if moves::is_withheld(draft, account)? {
        return Err(Refusal::Moved { current: NOT_SERVED }.into());
    }
    let view = draft.view();
    let find = |QueueRef { name, created }| -> Decision<Queue> {
        let queue = queues::queue(account, &name).get(view)?;
        Ok(queue.filter(|queue| queue.created == created).ok_or(QueueRefusal::NoSuchQueue)?)
    };
    let done = match command {
        QueueCommand::Send { to, created, key, messages } => {
            return send::send(draft, account, (&to, created), key, messages);
        }
        QueueCommand::Delete { queue, receipts } => return receive::delete(draft, account, &find(queue)?, &receipts),
        QueueCommand::Rescue { queue, key, number, message } => {
            return send::rescue(draft, account, &find(queue)?, key, (number, *message));
        }
        QueueCommand::Sweep { id } => return receive::sweep(draft, account, id),
        QueueCommand::ContinueRedrive { queue } => return redrive::step(draft, account, &find(queue)?),
        QueueCommand::Receive { queue, max, visibility_seconds } => {
            QueueDone::Received(receive::receive(draft, account, &find(queue)?, max, visibility_seconds)?)
        }
        QueueCommand::ChangeVisibility { queue, changes } => {
            let queue = find(queue)?;
            let change = |(receipt, seconds)| receive::change_visibility(draft, account, &queue, receipt, seconds);
            QueueDone::Changed(changes.into_iter().map(change).collect::<Result<_, _>>()?)
        }
        QueueCommand::StartRedrive { queue, destination, allowed, per_second } => {
            QueueDone::Redrive(redrive::start(draft, account, &find(queue)?, (destination, allowed), per_second)?)
        }
        QueueCommand::CancelRedrive { queue, started } => {
            QueueDone::Redrive(redrive::cancel(draft, account, &find(queue)?, started)?)
        }
    };
    Ok(Done::Queue(done))
}

/// Stores or deletes a queue. A job sweeps the messages of an id that no queue has any more.
pub(super) fn set(draft: &mut Draft<'_>, account: AccountId, name: &str, queue: Option<Queue>) {
    match queue {
        Some(queue) => draft.put(queues::queue(account, name), &queue),
        None => {
            draft.delete(queues::queue(account, name));
            draft.delete(queues::activity(account, name));
        }
    }
}

/// Deletes all queues, topics and messages of an account at once, because the same command may begin a new copy of the account.
pub(super) fn delete_all(draft: &mut Draft<'_>, account: AccountId) -> Result<(), StoreError> {
    if let Some(totals) = draft.get(&queues::totals(account))? {
        draft.cell.queues.bytes = draft.cell.queues.bytes.saturating_sub(totals.bytes);
        for kind in AccountTag::ALL.iter().filter(|kind| kind.is_of_queues()) {
            draft.delete_prefix(accounts::FAMILY, accounts::of_kind(*kind, account));
        }
    }
    Ok(())
}

/// Starts the retention period of all messages again.
pub(super) fn restart_retention(draft: &mut Draft<'_>, account: AccountId) -> Result<(), StoreError> {
    for queue in read::queues(draft.view(), account)? {
        retain_from(draft, account, queue, draft.time())?;
    }
    Ok(())
}

fn retain_from(draft: &mut Draft<'_>, account: AccountId, queue: Queue, restored: Timestamp) -> Result<(), StoreError> {
    draft.put(queues::queue(account, &queue.name), &Queue { restored, ..queue });
    identities::next_revision(draft, account)
}

/// Stores a message that enters `queue`. With a stale time, the message would seem old once the cell knows the time again.
fn enter(
    draft: &mut Draft<'_>,
    account: AccountId,
    queue: &Queue,
    number: u64,
    message: &Message,
) -> Result<(), StoreError> {
    if draft.is_time_stale && queue.restored != Queue::RETENTION_HELD {
        retain_from(draft, account, queue.clone(), Queue::RETENTION_HELD)?;
    }
    draft.put(queues::message(account, number), message);
    Ok(())
}

/// Passes the first messages that are visible at `until` to `see`, with their numbers and sizes, until it returns false or the command has done enough.
/// `see` must delete or reschedule each message for which it returns true. Returns whether no such message is left.
fn examine(
    draft: &mut Draft<'_>,
    (account, id): (AccountId, QueueId),
    until: Timestamp,
    mut see: impl FnMut(&mut Draft<'_>, u64, Message, usize) -> Result<bool, StoreError>,
) -> Result<bool, StoreError> {
    let Some(mut backlog) = draft.get(&queues::backlog(account, id))?.filter(|backlog| backlog.messages > 0) else {
        return Ok(true);
    };
    let mut messages = 0;
    let mut bytes = 0;
    let mut stopped = None;
    read::scheduled(draft.view(), (account, id), backlog.head, until, |place, number| {
        let missing =
            || StoreError::Corrupt { what: "a queue's schedule", why: format!("message {number} is missing") };
        let stored = draft.stored(accounts::FAMILY, &queues::message(account, number).key)?.ok_or_else(missing)?;
        messages = messages + 1;
        bytes = bytes + stored.len();
        if !see(draft, number, format::decode(&stored)?, stored.len())?
            || messages >= EXAMINED_MAX
            || bytes >= EXAMINED_BYTES
        {
            stopped = Some((place.visible, number));
        }
        Ok(stopped.is_none())
    })?;
    backlog.head = backlog.head.max(stopped.unwrap_or((until, 0)));
    draft.put(queues::backlog(account, id), &backlog);
    Ok(stopped.is_none())
}

/// The message as it enters another queue.
fn moved(message: Message, to: &Queue, now: Timestamp) -> Message {
    Message { place: Place { queue: to.id, visible: now, is_received: false }, entered: now, ..message }
}

fn report(
    draft: &mut Draft<'_>,
    account: AccountId,
    queue: &str,
    change: impl FnOnce(&mut Activity),
) -> Result<(), StoreError> {
    let row = queues::activity(account, queue);
    let mut activity = draft.get(&row)?.unwrap_or_default();
    change(&mut activity);
    draft.put(row, &activity);
    Ok(())
}
