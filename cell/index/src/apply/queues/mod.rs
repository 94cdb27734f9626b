//! Applies the commands of SQS-style message queues. These functions write the message rows, and
//! [`super::pending_work`] then derives the message counts and sizes, and each queue's *schedule*: an index of its
//! messages, ordered by the time at which they become visible.

mod receive;
pub(super) mod redrive;
mod send;
pub(super) mod totals;

pub(super) use send::enqueue_event;

use super::{ApplyError, ApplyResult, identities, moves, transaction::Transaction};
use crate::{
    command::{CommandResponse, Rejection},
    format,
    keys::{accounts, queues, row_types::AccountRowType},
    move_state::UNSERVED_EPOCH,
    queue::{
        Message, MessagePlacement, Queue, QueueActivity, QueueId,
        command::{QueueCommand, QueueRef, QueueRejection, QueueResponse},
        read,
    },
};
use bulkhead_cell_limits::queues::{EXAMINED_BYTES_MAX, EXAMINED_MESSAGES_MAX};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;

impl From<QueueRejection> for ApplyError {
    fn from(rejection: QueueRejection) -> Self {
        Rejection::Queue(rejection).into()
    }
}

pub(super) fn run(transaction: &mut Transaction<'_>, account: AccountId, command: QueueCommand) -> ApplyResult {
    if moves::is_fenced_or_copy(transaction, account)? {
        return Err(Rejection::AccountMoved { current_epoch: UNSERVED_EPOCH }.into());
    }

    let view = transaction.view_before_command();
    let find_queue = |QueueRef { name, created_at }| -> ApplyResult<Queue> {
        let queue = queues::queue(account, &name).get(view)?;
        Ok(queue.filter(|queue| queue.created_at == created_at).ok_or(QueueRejection::NoSuchQueue)?)
    };

    let response = match command {
        QueueCommand::Send { destination, destination_created_at, account_key_id, messages } => {
            return send::send(transaction, account, (&destination, destination_created_at), account_key_id, messages);
        }
        QueueCommand::Delete { queue, receipts } => {
            return receive::delete(transaction, account, &find_queue(queue)?, &receipts);
        }
        QueueCommand::SaveUnsentMessage { queue, account_key_id, message_number, message } => {
            return send::store_unsent_message(
                transaction,
                account,
                &find_queue(queue)?,
                account_key_id,
                (message_number, *message),
            );
        }
        QueueCommand::CleanUpMessages { queue_id: id } => {
            return receive::delete_expired_or_orphaned(transaction, account, id);
        }
        QueueCommand::ContinueRedrive { queue } => {
            return redrive::move_next_batch(transaction, account, &find_queue(queue)?);
        }
        QueueCommand::Receive { queue, messages_max, visibility_seconds } => QueueResponse::Received(receive::receive(
            transaction,
            account,
            &find_queue(queue)?,
            messages_max,
            visibility_seconds,
        )?),
        QueueCommand::ChangeVisibility { queue, changes } => {
            let queue = find_queue(queue)?;
            let change_visibility =
                |(receipt, seconds)| receive::change_visibility(transaction, account, &queue, receipt, seconds);
            QueueResponse::VisibilityChanged(changes.into_iter().map(change_visibility).collect::<Result<_, _>>()?)
        }
        QueueCommand::StartRedrive { queue, destination, allowed_queues, messages_per_second } => {
            QueueResponse::Redrive(redrive::start(
                transaction,
                account,
                &find_queue(queue)?,
                (destination, allowed_queues),
                messages_per_second,
            )?)
        }
        QueueCommand::CancelRedrive { queue, started_at } => {
            QueueResponse::Redrive(redrive::cancel(transaction, account, &find_queue(queue)?, started_at)?)
        }
    };

    Ok(CommandResponse::Queue(response))
}

/// Stores a queue, or deletes it if `queue` is `None`. A background job later deletes the messages of a deleted queue.
pub(super) fn put_or_delete(transaction: &mut Transaction<'_>, account: AccountId, name: &str, queue: Option<Queue>) {
    match queue {
        Some(queue) => transaction.put(queues::queue(account, name), &queue),
        None => {
            transaction.delete(queues::queue(account, name));
            transaction.delete(queues::activity(account, name));
        }
    }
}

/// Deletes all queues, topics and messages of an account. This is not left to a background job, because the same
/// command may start to import a new copy of the account.
pub(super) fn delete_all(transaction: &mut Transaction<'_>, account: AccountId) -> Result<(), StoreError> {
    if let Some(totals) = transaction.get(&queues::totals(account))? {
        transaction.cell_state.queues.bytes = transaction.cell_state.queues.bytes.saturating_sub(totals.bytes);
        for row_type in AccountRowType::ALL.iter().filter(|row_type| row_type.is_queue_row()) {
            transaction.delete_prefix(accounts::FAMILY, accounts::row_type_prefix(*row_type, account));
        }
    }
    Ok(())
}

/// Restarts the retention period of all queued messages of an account.
pub(super) fn restart_retention(transaction: &mut Transaction<'_>, account: AccountId) -> Result<(), StoreError> {
    for queue in read::queues(transaction.view_before_command(), account)? {
        set_retention_start(transaction, account, queue, transaction.time())?;
    }
    Ok(())
}

fn set_retention_start(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: Queue,
    retention_start: Timestamp,
) -> Result<(), StoreError> {
    transaction.put(queues::queue(account, &queue.name), &Queue { retention_started_at: retention_start, ..queue });
    identities::increment_config_revision(transaction, account)
}

/// Stores a message that enters `queue`. If the node that proposed the command did not know the current time, also
/// suspends the expiry of the queue's messages. Otherwise the new message could expire as soon as the cell's clock
/// catches up.
fn enqueue(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: &Queue,
    message_number: u64,
    message: &Message,
) -> Result<(), StoreError> {
    if transaction.may_have_stale_time && queue.retention_started_at != Queue::RETENTION_SUSPENDED {
        set_retention_start(transaction, account, queue.clone(), Queue::RETENTION_SUSPENDED)?;
    }
    transaction.put(queues::message(account, message_number), message);
    Ok(())
}

/// Calls `visit` with the number, contents and size of each message that is visible at `until`, in the order in which
/// they became visible. Stops when `visit` returns false or the command reaches its work limit. `visit` must delete or
/// reschedule each message for which it returns true. Returns true if all visible messages were processed.
fn for_each_visible_message(
    transaction: &mut Transaction<'_>,
    (account, id): (AccountId, QueueId),
    until: Timestamp,
    mut visit: impl FnMut(&mut Transaction<'_>, u64, Message, usize) -> Result<bool, StoreError>,
) -> Result<bool, StoreError> {
    let Some(mut backlog) = transaction.get(&queues::backlog(account, id))?.filter(|backlog| backlog.messages > 0)
    else {
        return Ok(true);
    };

    let mut examined_messages = 0;
    let mut examined_bytes = 0;
    let mut stop_position = None;
    read::for_each_message_visible_between(
        transaction.view_before_command(),
        (account, id),
        backlog.schedule_start,
        until,
        |message_placement, number| {
            let missing_error = || StoreError::Corrupt {
                subject: "a queue's schedule",
                reason: format!("message {number} is missing"),
            };
            let encoded_message = transaction
                .get_raw_before_transaction(accounts::FAMILY, &queues::message(account, number).key)?
                .ok_or_else(missing_error)?;
            examined_messages += 1;
            examined_bytes += encoded_message.len();

            if !visit(transaction, number, format::decode(&encoded_message)?, encoded_message.len())?
                || examined_messages >= EXAMINED_MESSAGES_MAX
                || examined_bytes >= EXAMINED_BYTES_MAX
            {
                stop_position = Some((message_placement.visible_at, number));
            }

            Ok(stop_position.is_none())
        },
    )?;

    backlog.schedule_start = backlog.schedule_start.max(stop_position.unwrap_or((until, 0)));
    transaction.put(queues::backlog(account, id), &backlog);
    Ok(stop_position.is_none())
}

/// Returns the message as it is stored in the queue `to`: visible immediately, and with a new retention period.
fn requeued_message(message: Message, to: &Queue, now: Timestamp) -> Message {
    Message {
        placement: MessagePlacement { queue: to.id, visible_at: now, is_received: false },
        enqueued_at: now,
        ..message
    }
}

fn update_activity(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: &str,
    change: impl FnOnce(&mut QueueActivity),
) -> Result<(), StoreError> {
    let row = queues::activity(account, queue);
    let mut activity = transaction.get(&row)?.unwrap_or_default();
    change(&mut activity);
    transaction.put(row, &activity);
    Ok(())
}
