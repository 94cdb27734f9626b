//! Keeps the undelivered messages of a webhook if the cell learns only after a recovery that the tenant had removed the
//! webhook. An operator then decides whether to delete them or to subscribe the webhook again.
//!
//! Until then, the webhook's queue is paused, and its subscription is stored in an attribute of the queue.

use super::update;
use crate::{
    apply::transaction::Transaction,
    format,
    keys::queues,
    move_state,
    queue::{read, topic::Subscription},
    restrictions::{ConfigItem, REMOVED_SUBSCRIPTION_ATTRIBUTE, grants},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::AccountPresence;
use bytes::Bytes;

/// If the item is a webhook with queued messages and the cell was already serving the account before this command,
/// returns the value to store in its queue's row instead of deleting the row.
pub fn queue_row_to_keep(
    transaction: &Transaction<'_>,
    account: AccountId,
    item: &ConfigItem,
) -> Result<Option<Bytes>, StoreError> {
    if !item.is_webhook()
        || !matches!(
            move_state::load(transaction.view_before_command(), account)?.presence,
            AccountPresence::Serving { .. }
        )
    {
        return Ok(None);
    }

    let Some(mut queue) = transaction.get(&queues::queue(account, &String::from_utf8_lossy(&item.name)))? else {
        return Ok(None);
    };
    if transaction.get(&queues::backlog(account, queue.id))?.is_none_or(|backlog| backlog.messages == 0) {
        return Ok(None);
    }

    for topic in read::topics(transaction.view_before_command(), account)? {
        if let Some(subscription) = topic.subscriptions.iter().find(|subscription| subscription.queue == queue.name) {
            let text =
                serde_json::to_string(&(&topic.name, subscription)).expect("a subscription can always be serialized");
            queue.attributes.push((REMOVED_SUBSCRIPTION_ATTRIBUTE.into(), text));
        }
    }
    Ok(Some(format::encode(&queue).into()))
}

/// Applies the operator's decision to a removed webhook that was kept for its messages: subscribes it again if
/// `restores_withdrawn_access` is true, and deletes it otherwise.
pub fn resubscribe_or_delete(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    item: &ConfigItem,
    restores_withdrawn_access: bool,
) -> Result<(), StoreError> {
    let row = queues::queue(account, &String::from_utf8_lossy(&item.name));
    let Some(mut queue) = row.get(transaction.view_before_command())? else { return Ok(()) };
    let Some((_, text)) = queue.attributes.pop_if(|(name, _)| name == REMOVED_SUBSCRIPTION_ATTRIBUTE) else {
        return Ok(());
    };
    let (topic_name, subscription): (String, Subscription) = serde_json::from_str(&text)
        .map_err(|error| StoreError::Corrupt { subject: "a removed subscription", reason: error.to_string() })?;

    let topic_row = queues::topic(account, &topic_name);
    let Some(mut topic) = transaction.get(&topic_row)?.filter(|_| restores_withdrawn_access) else {
        transaction.delete(row);
        return Ok(());
    };

    if topic.subscriptions.iter().all(|other| other.id != subscription.id) {
        topic.subscriptions.push(subscription);
    }

    transaction.put(topic_row, &topic);
    transaction.put(row, &queue);
    update(transaction, account, |account_restrictions| account_restrictions.lift(grants::webhook_restriction(item)))
}
