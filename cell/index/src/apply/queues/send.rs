//! Adds messages and bucket event notifications to queues. A client's messages are rejected once the quota for queued
//! messages is reached. An event must not fail the S3 request that caused it, so events have a higher limit, above
//! which they are dropped and counted.

use super::{enqueue, update_activity};
use crate::{
    apply::{ApplyResult, restrictions, transaction::Transaction},
    command::{CommandResponse, Rejection},
    encryption::AccountKeyId,
    format::V15,
    keys::{self, queues},
    notification::BucketEvent,
    queue::{
        Message, MessageBody, MessageDestination, MessageId, MessagePlacement, Queue, add_seconds, blocked_sources,
        command::{NewMessage, QueueRejection},
        read,
        topic::{Subscription, TopicOrigin},
    },
    restrictions::{ConfigItem, ConfigItemKind},
    version::Tags,
};
use bulkhead_cell_limits::queues::EVENT_QUOTA_FACTOR;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StoreError;
use xxhash_rust::xxh3::xxh3_128_with_seed;

pub(super) fn send(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    (destination, created_at): (&MessageDestination, Timestamp),
    account_key_id: AccountKeyId,
    messages: Vec<NewMessage>,
) -> ApplyResult {
    let (_, targets) = resolve_destination(transaction, account, None, destination)?
        .filter(|(actual_created_at, _)| *actual_created_at == created_at)
        .ok_or(match destination {
            MessageDestination::Queue(_) => QueueRejection::NoSuchQueue,
            MessageDestination::Topic(_) => QueueRejection::NoSuchTopic,
        })?;

    if transaction
        .get(&keys::encryption::account_key(account))?
        .is_none_or(|account_key| account_key.id != account_key_id)
    {
        return Err(Rejection::EncryptionKeysChanged.into());
    }

    check_quota(transaction, account, 1)??;
    for NewMessage { id, delay_seconds, encrypted_body } in messages {
        for target in &targets {
            enqueue_for_target(
                transaction,
                account,
                target,
                (id, delay_seconds),
                MessageBody::Encrypted(encrypted_body.clone()),
            )?;
        }
    }

    Ok(CommandResponse::Ok)
}

/// Stores a message that the account's previous cell acknowledged but had not copied to this cell before a failover. No
/// quota applies. The message's retention period restarts, and any delay or visibility timeout continues.
pub(super) fn store_unsent_message(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: &Queue,
    account_key_id: Option<AccountKeyId>,
    (number, message): (u64, Message),
) -> ApplyResult {
    if account_key_id.is_some()
        && transaction.get(&keys::encryption::account_key(account))?.map(|account_key| account_key.id) != account_key_id
    {
        return Err(Rejection::EncryptionKeysChanged.into());
    }

    let now = transaction.time();
    let number = match transaction.get(&queues::message(account, number))? {
        Some(existing) if !existing.is_same_message(&message) => {
            transaction.cell_state.queues.allocate_message_number(now)
        }
        Some(existing) if existing.placement.queue == queue.id => return Ok(CommandResponse::Ok),
        Some(_) | None => number,
    };

    // Store the message as not yet received. Otherwise the change feed would show it as received, and after another
    // failover the search for messages that had not reached the standby would skip it.
    let message_placement =
        MessagePlacement { queue: queue.id, visible_at: message.placement.visible_at.max(now), is_received: false };
    let sent_at = message.sent_at;
    enqueue(
        transaction,
        account,
        queue,
        number,
        &Message { placement: message_placement, enqueued_at: now, ..message },
    )?;

    if transaction.cell_format >= V15 {
        restrictions::inherit_denials(
            transaction,
            account,
            ConfigItem::new(ConfigItemKind::Queue, &queue.name),
            queue.created_at,
            sent_at,
        )?;
    }

    Ok(CommandResponse::Ok)
}

/// Adds an event to a queue, or to the queues subscribed to a topic. An event that cannot be added is counted as
/// dropped, and the command still succeeds.
pub(in crate::apply) fn enqueue_event(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    destination: &MessageDestination,
    event: &BucketEvent,
) -> Result<(), StoreError> {
    let source = blocked_sources::entry_for_bucket(&event.bucket);
    let Some((_, targets)) = resolve_destination(transaction, account, Some(&source), destination)? else {
        return count_dropped_message(transaction, account, None);
    };
    let is_within_quota = check_quota(transaction, account, EVENT_QUOTA_FACTOR)?.is_ok();
    let now = transaction.time();
    let number = transaction.cell_state.queues.allocate_message_number(now);
    let id = derive_message_id(transaction, &account.value().to_be_bytes(), number);

    for target in &targets {
        if is_within_quota {
            enqueue_for_target(transaction, account, target, (id, None), MessageBody::Event(Box::new(event.clone())))?;
        } else {
            count_dropped_message(transaction, account, target.queue.as_ref())?;
        }
    }

    Ok(())
}

/// A queue that gets a copy of a message.
struct DeliveryTarget {
    /// `None` if a subscription's queue was deleted.
    queue: Option<Queue>,
    /// For a message that is delivered through a topic, the topic's name and the subscription.
    subscribed_via: Option<(String, Subscription)>,
}

/// Returns the creation time of the destination, and the queues that receive its messages. Returns `None` if the
/// destination does not exist or blocks `source`, the bucket that sends an event.
fn resolve_destination(
    transaction: &Transaction<'_>,
    account: AccountId,
    source: Option<&str>,
    destination: &MessageDestination,
) -> Result<Option<(Timestamp, Vec<DeliveryTarget>)>, StoreError> {
    let accepts_source = |attributes: &Tags, source: Option<&str>| {
        transaction.cell_format < V15 || source.is_none_or(|source| !blocked_sources::contains(attributes, source))
    };
    let find_queue = |name: &str, source: Option<&str>| {
        transaction
            .get(&queues::queue(account, name))
            .map(|queue| queue.filter(|queue| accepts_source(&queue.attributes, source)))
    };

    let topic = match destination {
        MessageDestination::Queue(name) => {
            return Ok(find_queue(name, source)?
                .map(|queue| (queue.created_at, vec![DeliveryTarget { queue: Some(queue), subscribed_via: None }])));
        }
        MessageDestination::Topic(name) => {
            transaction.get(&queues::topic(account, name))?.filter(|topic| accepts_source(&topic.attributes, source))
        }
    };

    let (Some(topic), mut targets) = (topic, Vec::new()) else { return Ok(None) };
    let source = blocked_sources::entry_for_topic(&topic.name);
    for subscription in topic.subscriptions.into_iter().filter(|subscription| subscription.is_confirmed) {
        let queue = match (find_queue(&subscription.queue, Some(&source))?, &subscription.dead_letter_queue) {
            (None, Some(name)) => find_queue(name, Some(&source))?,
            (queue, _) => queue,
        };
        targets.push(DeliveryTarget { queue, subscribed_via: Some((topic.name.clone(), subscription)) });
    }

    Ok(Some((topic.created_at, targets)))
}

/// Checks the queue usage of the account and the cell against `quota_factor` times their quotas. The usage is that from
/// before this command, so one command can exceed a quota.
fn check_quota(
    transaction: &Transaction<'_>,
    account: AccountId,
    quota_factor: u64,
) -> Result<Result<(), QueueRejection>, StoreError> {
    let used_bytes = transaction.get(&queues::totals(account))?.map_or(0, |totals| totals.bytes);
    let max_bytes =
        read::account_message_quota(transaction.view_before_command(), transaction.capacity, account)? * quota_factor;
    let cell_max_bytes = read::cell_message_quota(transaction.capacity);

    // An account that uses less than an equal share of the cell's quota can still send when the cell's quota is
    // exhausted.
    let is_within_fair_share = used_bytes < cell_max_bytes / transaction.capacity.accounts.max(1);
    Ok(if used_bytes >= max_bytes {
        Err(QueueRejection::AccountQuotaExceeded { used: used_bytes, max: max_bytes })
    } else if transaction.cell_state.queues.bytes >= cell_max_bytes * quota_factor && !is_within_fair_share {
        Err(QueueRejection::CellFull)
    } else {
        Ok(())
    })
}

fn enqueue_for_target(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    target: &DeliveryTarget,
    (id, delay_seconds): (MessageId, Option<u32>),
    body: MessageBody,
) -> Result<(), StoreError> {
    let Some(queue) = &target.queue else { return count_dropped_message(transaction, account, None) };
    let now = transaction.time();
    let number = transaction.cell_state.queues.allocate_message_number(now);
    let topic_origin = target.subscribed_via.as_ref().map(|(topic, subscription)| TopicOrigin {
        topic: topic.clone(),
        subscription_id: subscription.id,
        sns_message_id: id,
        is_raw_delivery: subscription.is_raw_delivery,
    });

    let message = Message {
        placement: MessagePlacement {
            queue: queue.id,
            visible_at: add_seconds(now, delay_seconds.unwrap_or(queue.delay_seconds)),
            is_received: false,
        },
        // Give each subscription's copy its own id. Two copies can end up in the same dead-letter queue, where clients
        // expect different ids.
        id: if topic_origin.is_some() { derive_message_id(transaction, &id.0, number) } else { id },
        sent_at: now,
        enqueued_at: now,
        receive_count: 0,
        first_received_at: None,
        source_queue: None,
        topic_origin,
        body,
    };

    enqueue(transaction, account, queue, number, &message)
}

fn derive_message_id(transaction: &Transaction<'_>, seed: &[u8], number: u64) -> MessageId {
    let id = MessageId(xxh3_128_with_seed(seed, number).to_be_bytes());
    if transaction.cell_format >= V15 { id.with_uuid_bits() } else { id }
}

fn count_dropped_message(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    queue: Option<&Queue>,
) -> Result<(), StoreError> {
    let now = transaction.time();
    update_activity(transaction, account, queue.map_or("", |queue| &queue.name), |activity| {
        activity.dropped_count += 1;
        activity.last_dropped_at = Some(now);
    })
}
