//! Adds messages to queues. A sender is refused at the quota. An event cannot be refused, so it gets more room, and is counted if it has to be dropped.

use super::{enter, report};
use crate::{
    apply::{Decision, draft::Draft, restrictions},
    command::{Done, Refusal},
    encryption::AccountKeyId,
    format::V15,
    keys::{self, queues},
    notification::Event,
    queue::{
        Body, Destination, Message, MessageId, Place, Queue, after, blocked,
        command::{NewMessage, QueueRefusal},
        read,
        topic::{Published, Subscription},
    },
    restrictions::{Item, ItemKind},
    version::Tags,
};
use bulkhead_cell_limits::queues::EVENT_QUOTA_FACTOR;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::StoreError;
use xxhash_rust::xxh3::xxh3_128_with_seed;

pub(super) fn send(
    draft: &mut Draft<'_>,
    account: AccountId,
    (to, created): (&Destination, Timestamp),
    key: AccountKeyId,
    messages: Vec<NewMessage>,
) -> Decision {
    let (_, targets) = resolve(draft, account, None, to)?.filter(|(known, _)| *known == created).ok_or(match to {
        Destination::Queue(_) => QueueRefusal::NoSuchQueue,
        Destination::Topic(_) => QueueRefusal::NoSuchTopic,
    })?;
    if draft.get(&keys::encryption::account_key(account))?.is_none_or(|stored| stored.id != key) {
        return Err(Refusal::KeysChanged.into());
    }
    check_room(draft, account, 1)??;
    for NewMessage { id, delay_seconds, sealed } in messages {
        for target in &targets {
            add(draft, account, target, (id, delay_seconds), Body::Sealed(sealed.clone()))?;
        }
    }
    Ok(Done::Ok)
}

/// The message was acknowledged before a failover, so no quota applies. Its retention starts again, and a delay or visibility timeout continues.
pub(super) fn rescue(
    draft: &mut Draft<'_>,
    account: AccountId,
    queue: &Queue,
    key: Option<AccountKeyId>,
    (number, message): (u64, Message),
) -> Decision {
    if key.is_some() && draft.get(&keys::encryption::account_key(account))?.map(|stored| stored.id) != key {
        return Err(Refusal::KeysChanged.into());
    }
    let now = draft.time();
    let number = match draft.get(&queues::message(account, number))? {
        Some(known) if !known.is_same(&message) => draft.cell.queues.next_number(now),
        Some(known) if known.place.queue == queue.id => return Ok(Done::Ok),
        Some(_) | None => number,
    };
    // The rescue after another failover ignores received messages in the feed.
    let place = Place { queue: queue.id, visible: message.place.visible.max(now), is_received: false };
    let sent = message.sent;
    enter(draft, account, queue, number, &Message { place, entered: now, ..message })?;
    if draft.cell_format >= V15 {
        restrictions::inherit_denials(draft, account, Item::new(ItemKind::Queue, &queue.name), queue.created, sent)?;
    }
    Ok(Done::Ok)
}

/// Adds an event to a queue, or to the queues of a topic. Never refuses the command.
pub(in crate::apply) fn notify(
    draft: &mut Draft<'_>,
    account: AccountId,
    to: &Destination,
    event: &Event,
) -> Result<(), StoreError> {
    let source = blocked::bucket(&event.bucket);
    let Some((_, targets)) = resolve(draft, account, Some(&source), to)? else {
        return count_dropped(draft, account, None);
    };
    let has_room = check_room(draft, account, EVENT_QUOTA_FACTOR)?.is_ok();
    let now = draft.time();
    let id = derived_id(&account.value().to_be_bytes(), draft.cell.queues.next_number(now));
    for target in &targets {
        if has_room {
            add(draft, account, target, (id, None), Body::Event(Box::new(event.clone())))?;
        } else {
            count_dropped(draft, account, target.queue.as_ref())?;
        }
    }
    Ok(())
}

/// A queue that gets a copy of a message.
struct Target {
    /// `None` if a subscription's queue was deleted.
    queue: Option<Queue>,
    /// The topic's name and the subscription.
    via: Option<(String, Subscription)>,
}

/// When the destination was created, and its queues. `None` if it does not exist, or blocks the `source`.
fn resolve(
    draft: &Draft<'_>,
    account: AccountId,
    source: Option<&str>,
    to: &Destination,
) -> Result<Option<(Timestamp, Vec<Target>)>, StoreError> {
    let admits = |attributes: &Tags, source: Option<&str>| {
        draft.cell_format < V15 || source.is_none_or(|source| !blocked::contains(attributes, source))
    };
    let find = |name: &str, source: Option<&str>| {
        draft.get(&queues::queue(account, name)).map(|queue| queue.filter(|queue| admits(&queue.attributes, source)))
    };
    let topic = match to {
        Destination::Queue(name) => {
            return Ok(find(name, source)?.map(|queue| (queue.created, vec![Target { queue: Some(queue), via: None }])));
        }
        Destination::Topic(name) => {
            draft.get(&queues::topic(account, name))?.filter(|topic| admits(&topic.attributes, source))
        }
    };
    let (Some(topic), mut targets) = (topic, Vec::new()) else { return Ok(None) };
    let source = blocked::topic(&topic.name);
    for subscription in topic.subscriptions.into_iter().filter(|subscription| subscription.is_confirmed) {
        let queue = match (find(&subscription.queue, Some(&source))?, &subscription.dead_letter_queue) {
            (None, Some(name)) => find(name, Some(&source))?,
            (queue, _) => queue,
        };
        targets.push(Target { queue, via: Some((topic.name.clone(), subscription)) });
    }
    Ok(Some((topic.created, targets)))
}

/// Compares the totals before this command with `factor` times the quotas. One command can therefore exceed them.
fn check_room(draft: &Draft<'_>, account: AccountId, factor: u64) -> Result<Result<(), QueueRefusal>, StoreError> {
    let used = draft.get(&queues::totals(account))?.map_or(0, |totals| totals.bytes);
    let max = read::quota(draft.view(), draft.capacity, account)? * factor;
    let cell_max = read::cell_quota(draft.capacity);
    // Other accounts cannot take this share.
    let is_guaranteed = used < cell_max / draft.capacity.accounts.max(1);
    Ok(if used >= max {
        Err(QueueRefusal::AccountFull { used, max })
    } else if draft.cell.queues.bytes >= cell_max * factor && !is_guaranteed {
        Err(QueueRefusal::CellFull)
    } else {
        Ok(())
    })
}

fn add(
    draft: &mut Draft<'_>,
    account: AccountId,
    target: &Target,
    (id, delay_seconds): (MessageId, Option<u32>),
    body: Body,
) -> Result<(), StoreError> {
    let Some(queue) = &target.queue else { return count_dropped(draft, account, None) };
    let now = draft.time();
    let number = draft.cell.queues.next_number(now);
    let published = target.via.as_ref().map(|(topic, subscription)| Published {
        topic: topic.clone(),
        subscription: subscription.id,
        id,
        is_raw: subscription.is_raw,
    });
    let message = Message {
        place: Place {
            queue: queue.id,
            visible: after(now, delay_seconds.unwrap_or(queue.delay_seconds)),
            is_received: false,
        },
        // Two copies can meet in a dead-letter queue, where clients expect different ids.
        id: if published.is_some() { derived_id(&id.0, number) } else { id },
        sent: now,
        entered: now,
        receives: 0,
        first_received: None,
        source: None,
        published,
        body,
    };
    enter(draft, account, queue, number, &message)
}

fn derived_id(from: &[u8], number: u64) -> MessageId {
    MessageId(xxh3_128_with_seed(from, number).to_be_bytes())
}

fn count_dropped(draft: &mut Draft<'_>, account: AccountId, queue: Option<&Queue>) -> Result<(), StoreError> {
    let now = draft.time();
    report(draft, account, queue.map_or("", |queue| &queue.name), |activity| {
        activity.dropped = activity.dropped + 1;
        activity.last_dropped = Some(now);
    })
}
