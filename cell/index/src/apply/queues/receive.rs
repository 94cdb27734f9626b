//! Receives, deletes and expires the messages of SQS-style queues.

use super::{enqueue, for_each_visible_message, requeued_message, set_retention_start, update_activity};
use crate::{
    apply::{ApplyResult, transaction::Transaction},
    command::CommandResponse,
    keys::queues,
    queue::{
        Message, MessagePlacement, Queue, QueueId, add_seconds,
        command::{QueueRejection, Receipt},
    },
};
use bulkhead_cell_limits::queues::RECEIVED_BYTES_MAX;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;

/// Returns the first visible messages and hides them for the visibility timeout. Also moves messages that were received
/// too often to the dead-letter queue, and deletes the expired messages that it encounters.
pub(super) fn receive(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: &Queue,
    max_messages: u32,
    visibility_seconds: Option<u32>,
) -> Result<Vec<(Receipt, Message)>, StoreError> {
    let now = transaction.time();
    let visible_at = add_seconds(now, visibility_seconds.unwrap_or(queue.visibility_seconds));
    let mut messages = Vec::new();
    let mut received_bytes = 0;
    for_each_visible_message(transaction, (account, queue.id), now, |transaction, number, mut message, bytes| {
        let row = queues::message(account, number);
        if let Some(policy) =
            queue.redrive_policy.as_ref().filter(|policy| message.receive_count >= policy.receives_max)
            && let Some(dead_letter_queue) = transaction.get(&queues::queue(account, &policy.dead_letter_queue))?
        {
            let message = Message {
                source_queue: Some(queue.name.clone()),
                ..requeued_message(message, &dead_letter_queue, now)
            };
            enqueue(transaction, account, &dead_letter_queue, number, &message)?;
        } else if queue.has_expired(message.enqueued_at, transaction.expiry_time()) {
            expire_message(transaction, account, queue, number)?;
        } else {
            message.placement = MessagePlacement { queue: queue.id, visible_at, is_received: true };
            message.receive_count = message.receive_count.saturating_add(1);
            message.first_received_at.get_or_insert(now);
            transaction.put(row, &message);
            messages.push((
                Receipt { message_number: number, message_id: message.id, receive_count: message.receive_count },
                message,
            ));
            received_bytes += bytes;
        }

        Ok(messages.len() < max_messages as usize && received_bytes < RECEIVED_BYTES_MAX)
    })?;

    Ok(messages)
}

pub(super) fn delete(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: &Queue,
    receipts: &[Receipt],
) -> ApplyResult {
    for receipt in receipts {
        if find_message(transaction, account, queue, *receipt)?.is_some() {
            transaction.delete(queues::message(account, receipt.message_number));
        }
    }
    Ok(CommandResponse::Ok)
}

pub(super) fn change_visibility(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: &Queue,
    receipt: Receipt,
    seconds: u32,
) -> Result<Result<(), QueueRejection>, StoreError> {
    let Some(mut message) = find_message(transaction, account, queue, receipt)?
        .filter(|message| message.receive_count == receipt.receive_count)
    else {
        return Ok(Err(QueueRejection::StaleReceipt));
    };

    if !message.placement.is_received || message.placement.visible_at <= transaction.time() {
        return Ok(Err(QueueRejection::NotInFlight));
    }

    message.placement.visible_at = add_seconds(transaction.time(), seconds);
    transaction.put(queues::message(account, receipt.message_number), &message);
    Ok(Ok(()))
}

/// Deletes the expired messages of a queue, or all messages of a queue that was deleted or emptied with PurgeQueue.
/// Messages are scanned in the order in which they become visible and not by age, so a message that a client has
/// already received can be deleted up to one retention period late. It is not delivered in the meantime.
pub(super) fn delete_expired_or_orphaned(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    id: QueueId,
) -> ApplyResult {
    let now = transaction.time();
    match transaction.get(&queues::backlog(account, id))?.and_then(|backlog| backlog.queue_name) {
        None => {
            for_each_visible_message(transaction, (account, id), Timestamp(u64::MAX), |transaction, number, _, _| {
                transaction.delete(queues::message(account, number));
                Ok(true)
            })?
        }
        Some(name) => {
            let queue = transaction.get(&queues::queue(account, &name))?.ok_or(QueueRejection::NoSuchQueue)?;
            if queue.retention_started_at == Queue::RETENTION_SUSPENDED && !transaction.may_have_stale_time {
                set_retention_start(transaction, account, queue, now)?;
                return Ok(CommandResponse::Ok);
            }

            for_each_visible_message(transaction, (account, id), now, |transaction, number, message, _| {
                let has_expired = queue.has_expired(message.enqueued_at, transaction.expiry_time());
                if has_expired {
                    expire_message(transaction, account, &queue, number)?;
                }
                Ok(has_expired)
            })?
        }
    };
    Ok(CommandResponse::Ok)
}

fn expire_message(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: &Queue,
    number: u64,
) -> Result<(), StoreError> {
    let now = transaction.time();
    transaction.delete(queues::message(account, number));
    update_activity(transaction, account, &queue.name, |activity| {
        activity.expired_count += 1;
        activity.last_expired_at = Some(now);
    })
}

fn find_message(
    transaction: &Transaction<'_>,
    account: AccountId,
    queue: &Queue,
    receipt: Receipt,
) -> Result<Option<Message>, StoreError> {
    let message = transaction.get(&queues::message(account, receipt.message_number))?;
    Ok(message.filter(|message| (message.placement.queue, message.id) == (queue.id, receipt.message_id)))
}
