//! Hands out messages and deletes them.

use super::{enter, examine, moved, report, retain_from};
use crate::{
    apply::{Decision, draft::Draft},
    command::Done,
    keys::queues,
    queue::{
        Message, Place, Queue, QueueId, after,
        command::{QueueRefusal, Receipt},
    },
};
use bulkhead_cell_limits::queues::MESSAGE_BYTES_MAX;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::StoreError;

/// Hides the first visible messages and returns them. On the way, moves dead letters and deletes expired messages.
pub(super) fn receive(
    draft: &mut Draft<'_>,
    account: AccountId,
    queue: &Queue,
    max: u32,
    visibility_seconds: Option<u32>,
) -> Result<Vec<(Receipt, Message)>, StoreError> {
    let now = draft.time();
    let visible = after(now, visibility_seconds.unwrap_or(queue.visibility_seconds));
    let mut received = Vec::new();
    let mut received_bytes = 0;
    examine(draft, (account, queue.id), now, |draft, number, mut message, bytes| {
        let row = queues::message(account, number);
        if let Some(policy) = queue.dead_letters.as_ref().filter(|policy| message.receives >= policy.receives_max)
            && let Some(to) = draft.get(&queues::queue(account, &policy.queue))?
        {
            let message = Message { source: Some(queue.name.clone()), ..moved(message, &to, now) };
            enter(draft, account, &to, number, &message)?;
        } else if queue.has_expired(message.entered, now) {
            expire(draft, account, queue, number)?;
        } else {
            message.place = Place { queue: queue.id, visible, is_received: true };
            message.receives = message.receives.saturating_add(1);
            message.first_received.get_or_insert(now);
            draft.put(row, &message);
            received.push((Receipt { number, id: message.id, receives: message.receives }, message));
            received_bytes += bytes;
        }
        Ok(received.len() < max as usize && received_bytes < MESSAGE_BYTES_MAX)
    })?;
    Ok(received)
}

pub(super) fn delete(draft: &mut Draft<'_>, account: AccountId, queue: &Queue, receipts: &[Receipt]) -> Decision {
    for receipt in receipts {
        if find(draft, account, queue, *receipt)?.is_some() {
            draft.delete(queues::message(account, receipt.number));
        }
    }
    Ok(Done::Ok)
}

pub(super) fn change_visibility(
    draft: &mut Draft<'_>,
    account: AccountId,
    queue: &Queue,
    receipt: Receipt,
    seconds: u32,
) -> Result<Result<(), QueueRefusal>, StoreError> {
    let Some(mut message) =
        find(draft, account, queue, receipt)?.filter(|message| message.receives == receipt.receives)
    else {
        return Ok(Err(QueueRefusal::StaleReceipt));
    };
    if !message.place.is_received || message.place.visible <= draft.time() {
        return Ok(Err(QueueRefusal::NotInFlight));
    }
    message.place.visible = after(draft.time(), seconds);
    draft.put(queues::message(account, receipt.number), &message);
    Ok(Ok(()))
}

/// A message that was received expires here up to one retention period late, since the schedule is ordered by visibility. It is not delivered meanwhile.
pub(super) fn sweep(draft: &mut Draft<'_>, account: AccountId, id: QueueId) -> Decision {
    let now = draft.time();
    match draft.get(&queues::backlog(account, id))?.and_then(|backlog| backlog.name) {
        None => examine(draft, (account, id), Timestamp(u64::MAX), |draft, number, _, _| {
            draft.delete(queues::message(account, number));
            Ok(true)
        })?,
        Some(name) => {
            let queue = draft.get(&queues::queue(account, &name))?.ok_or(QueueRefusal::NoSuchQueue)?;
            if queue.restored == Queue::RETENTION_HELD && !draft.is_time_stale {
                retain_from(draft, account, queue, now)?;
                return Ok(Done::Ok);
            }
            examine(draft, (account, id), now, |draft, number, message, _| {
                let has_expired = queue.has_expired(message.entered, now);
                if has_expired {
                    expire(draft, account, &queue, number)?;
                }
                Ok(has_expired)
            })?
        }
    };
    Ok(Done::Ok)
}

fn expire(draft: &mut Draft<'_>, account: AccountId, queue: &Queue, number: u64) -> Result<(), StoreError> {
    let now = draft.time();
    draft.delete(queues::message(account, number));
    report(draft, account, &queue.name, |activity| {
        activity.expired = activity.expired + 1;
        activity.last_expired = Some(now);
    })
}

fn find(draft: &Draft<'_>, account: AccountId, queue: &Queue, receipt: Receipt) -> Result<Option<Message>, StoreError> {
    let message = draft.get(&queues::message(account, receipt.number))?;
    Ok(message.filter(|message| (message.place.queue, message.id) == (queue.id, receipt.id)))
}
