//! Implements SQS redrive, which moves the messages of a dead-letter queue back to their source queues or to another
//! queue.

use super::{enqueue, for_each_visible_message, requeued_message, update_activity};
use crate::{
    apply::{ApplyResult, transaction::Transaction},
    command::CommandResponse,
    keys::queues,
    queue::{Message, Queue, Redrive, RedriveState, command::QueueRejection, read},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;

pub(super) fn start(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: &Queue,
    (destination, allowed_queues): (Option<String>, Vec<String>),
    messages_per_second: Option<u32>,
) -> ApplyResult<Redrive> {
    if running_redrive(transaction, account, queue)?.is_some() {
        return Err(QueueRejection::RedriveInProgress.into());
    }

    let total_count = transaction.get(&queues::backlog(account, queue.id))?.map_or(0, |backlog| backlog.messages);
    let started_at = transaction.time();
    let state = RedriveState::Running;
    store(
        transaction,
        account,
        queue,
        Redrive { started_at, destination, allowed_queues, messages_per_second, total_count, moved_count: 0, state },
    )
}

pub(super) fn cancel(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: &Queue,
    started_at: Timestamp,
) -> ApplyResult<Redrive> {
    let redrive = running_redrive(transaction, account, queue)?.filter(|redrive| redrive.started_at == started_at);
    store(
        transaction,
        account,
        queue,
        Redrive { state: RedriveState::Cancelled, ..redrive.ok_or(QueueRejection::NoSuchRedrive)? },
    )
}

/// Cancels all running redrives of an account. Called after a failover or recovery, which may have lost a request of
/// the tenant to cancel them. Messages that were not moved yet stay in their queues.
pub(in crate::apply) fn cancel_all(transaction: &mut Transaction<'_>, account: AccountId) -> ApplyResult<()> {
    for queue in read::queues(transaction.view_before_command(), account)? {
        if let Some(redrive) = running_redrive(transaction, account, &queue)? {
            cancel(transaction, account, &queue, redrive.started_at)?;
        }
    }
    Ok(())
}

/// Moves the next batch of messages, skipping those in flight. A redrive moves at most as many messages as the queue
/// had when the redrive started, so it finishes even if they keep returning to the dead-letter queue.
pub(super) fn move_next_batch(transaction: &mut Transaction<'_>, account: AccountId, queue: &Queue) -> ApplyResult {
    let Some(mut redrive) = running_redrive(transaction, account, queue)? else { return Ok(CommandResponse::Ok) };
    let now = transaction.time();
    let moved_count_limit = redrive.moved_count_limit(now);
    let has_moved_all_visible =
        for_each_visible_message(transaction, (account, queue.id), now, |transaction, number, message, _| {
            if redrive.moved_count >= moved_count_limit {
                return Ok(false);
            }

            let destination = redrive.destination.clone().or_else(|| message.source_queue.clone());
            let allowed_destination = destination.as_ref().filter(|name| redrive.allowed_queues.contains(name));
            let Some(target_queue) =
                allowed_destination.map(|name| transaction.get(&queues::queue(account, name))).transpose()?.flatten()
            else {
                redrive.state = RedriveState::Failed { destination };
                return Ok(false);
            };

            let message = Message {
                receive_count: 0,
                first_received_at: None,
                source_queue: None,
                ..requeued_message(message, &target_queue, now)
            };

            enqueue(transaction, account, &target_queue, number, &message)?;
            redrive.moved_count += 1;
            Ok(true)
        })?;

    if has_moved_all_visible || redrive.moved_count >= redrive.total_count {
        redrive.state = RedriveState::Completed;
    }
    store(transaction, account, queue, redrive).map(|_| CommandResponse::Ok)
}

fn running_redrive(
    transaction: &Transaction<'_>,
    account: AccountId,
    queue: &Queue,
) -> Result<Option<Redrive>, StoreError> {
    let redrive = transaction.get(&queues::activity(account, &queue.name))?.and_then(|activity| activity.redrive);
    Ok(redrive.filter(|redrive| redrive.state == RedriveState::Running))
}

fn store(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: &Queue,
    redrive: Redrive,
) -> ApplyResult<Redrive> {
    update_activity(transaction, account, &queue.name, |activity| activity.redrive = Some(redrive.clone()))?;
    Ok(redrive)
}
