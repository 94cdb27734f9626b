//! Keeps the messages that a webhook has accepted because its removal arrived late, until an operator decides.
//!
//! The subscription is moved into an attribute of the paused queue meanwhile.

use super::update;
use crate::{
    apply::draft::Draft,
    format,
    keys::queues,
    queue::{read, topic::Subscription},
    residence,
    restrictions::{Item, REMOVED_SUBSCRIPTION, grants},
};
use bulkhead_model::AccountId;
use bulkhead_moves::Presence;
use bulkhead_replica::StoreError;
use bytes::Bytes;

/// The row to keep, if the item is a webhook with messages and its account was in service before this command.
pub fn kept_row(draft: &Draft<'_>, account: AccountId, item: &Item) -> Result<Option<Bytes>, StoreError> {
    if !item.is_webhook() || !matches!(residence::of(draft.view(), account)?.presence, Presence::Serving { .. }) {
        return Ok(None);
    }
    let Some(mut queue) = draft.get(&queues::queue(account, &String::from_utf8_lossy(&item.name)))? else {
        return Ok(None);
    };
    if draft.get(&queues::backlog(account, queue.id))?.is_none_or(|backlog| backlog.messages == 0) {
        return Ok(None);
    }

    for topic in read::topics(draft.view(), account)? {
        if let Some(subscription) = topic.subscriptions.iter().find(|one| one.queue == queue.name) {
            let text = serde_json::to_string(&(&topic.name, subscription)).expect("plain data");
            queue.attributes.push((REMOVED_SUBSCRIPTION.into(), text));
        }
    }
    Ok(Some(format::encode(&queue).into()))
}

/// If the webhook was only kept for its messages, either deletes it or subscribes it again.
pub fn confirm(
    draft: &mut Draft<'_>,
    account: AccountId,
    item: &Item,
    restores_access: bool,
) -> Result<(), StoreError> {
    let row = queues::queue(account, &String::from_utf8_lossy(&item.name));
    let Some(mut queue) = row.get(draft.view())? else { return Ok(()) };
    let Some((_, text)) = queue.attributes.pop_if(|(name, _)| name == REMOVED_SUBSCRIPTION) else { return Ok(()) };
    let (name, subscription): (String, Subscription) = serde_json::from_str(&text)
        .map_err(|error| StoreError::Corrupt { what: "a removed subscription", why: error.to_string() })?;

    let topic_row = queues::topic(account, &name);
    let Some(mut topic) = draft.get(&topic_row)?.filter(|_| restores_access) else {
        draft.delete(row);
        return Ok(());
    };
    if topic.subscriptions.iter().all(|other| other.id != subscription.id) {
        topic.subscriptions.push(subscription);
    }
    draft.put(topic_row, &topic);
    draft.put(row, &queue);
    update(draft, account, |record| record.lift(grants::delivery(item)))
}
