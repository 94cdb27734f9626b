//! Turns the object changes that a command has recorded into event notifications, within the same command. A change and
//! its event are therefore committed atomically. An event goes to the destinations of the bucket's notification rules,
//! and to its *listeners*: running `ListenBucketNotification` requests, each of which has an internal queue.
//!
//! Objects that are imported from another cell produce no events. The source cell has already queued their
//! notifications, and the queued messages are transferred with the account.

use super::{queues::enqueue_event, transaction::Transaction};
use crate::{
    bookkeeping::BucketState,
    format::V15,
    keys,
    notification::{
        ALL_BUCKETS, BucketEvent, Kind, Listeners, NotificationRules, ObjectEvent, RequestVerb, listener_queue_name,
    },
    queue::MessageDestination,
    record::BucketId,
    unsent,
};
use bulkhead_raft_store::StoreError;

pub(super) fn publish(transaction: &mut Transaction<'_>, is_lifecycle_expiration: bool) -> Result<(), StoreError> {
    let verb = transaction.request_details.as_ref().map_or(RequestVerb::Other, |details| details.verb);
    for (bucket, changes) in transaction.take_events() {
        let bucket_state = transaction.get(&keys::buckets::state(bucket))?;
        let Some(bucket_state) = bucket_state.filter(|bucket_state| !unsent::is_hidden_bucket(&bucket_state.name))
        else {
            continue;
        };
        let NotificationRules(rules) = transaction.get(&keys::buckets::notifications(bucket))?.unwrap_or_default();
        let Listeners(mut listeners) = transaction
            .get(&keys::queues::event_listeners(bucket_state.owner, &bucket_state.name))?
            .unwrap_or_default();
        // A move can bring this row into a cell whose older nodes would ignore it.
        if transaction.cell_format >= V15 {
            let row = keys::queues::event_listeners(bucket_state.owner, ALL_BUCKETS);
            listeners.extend(transaction.get(&row)?.unwrap_or_default().0);
        }

        let rule_targets = rules.into_iter().map(|rule| (rule.filter, rule.id, rule.destination));
        let listener_targets = listeners.into_iter().map(|listener| {
            (listener.filter, String::new(), MessageDestination::Queue(listener_queue_name(listener.id)))
        });
        let targets: Vec<_> = rule_targets.chain(listener_targets).collect();

        for mut change in changes {
            change.kind = specific_event_kind(change.kind, verb, is_lifecycle_expiration);
            change.storage_class = change.storage_class.filter(|_| transaction.cell_format >= V15);
            let mut cached_event = None;
            for (_, rule_id, destination) in targets.iter().filter(|(filter, ..)| filter.selects(&change)) {
                let event =
                    cached_event.get_or_insert_with(|| new_event(transaction, &bucket_state, Some(change.clone())));
                event.rule_id.clone_from(rule_id);
                enqueue_event(transaction, bucket_state.owner, destination, event)?;
            }
        }
    }

    Ok(())
}

/// Replaces the notification rules of a bucket. If `should_send_test_event` is set, each destination gets one test
/// event.
pub(super) fn set_rules(
    transaction: &mut Transaction<'_>,
    (bucket, bucket_state): (BucketId, &BucketState),
    rules: &NotificationRules,
    should_send_test_event: bool,
) -> Result<(), StoreError> {
    let row = keys::buckets::notifications(bucket);
    if !rules.0.is_empty() {
        transaction.put(row, rules);
    } else if transaction.get(&row)?.is_some() {
        transaction.delete(row);
    }

    for (index, rule) in rules.0.iter().enumerate() {
        if should_send_test_event
            && rules.0[..index].iter().all(|earlier_rule| earlier_rule.destination != rule.destination)
        {
            let test_event = new_event(transaction, bucket_state, None);
            enqueue_event(transaction, bucket_state.owner, &rule.destination, &test_event)?;
        }
    }

    Ok(())
}

fn new_event(
    transaction: &mut Transaction<'_>,
    bucket_state: &BucketState,
    object_event: Option<ObjectEvent>,
) -> BucketEvent {
    let time = transaction.time();
    let sequencer = transaction.cell_state.queues.allocate_message_number(time);
    BucketEvent {
        time,
        sequencer,
        bucket: bucket_state.name.clone(),
        rule_id: String::new(),
        request_details: transaction.request_details.clone(),
        object: object_event,
    }
}

/// Returns the specific event type. The code that writes objects does not know which S3 operation it is serving, so it
/// records the type that a plain PUT or DELETE would have.
fn specific_event_kind(kind: Kind, verb: RequestVerb, is_lifecycle_expiration: bool) -> Kind {
    match (kind, verb) {
        (Kind::Put, RequestVerb::Post) => Kind::Post,
        (Kind::Put, RequestVerb::Copy) => Kind::Copy,
        (Kind::PartUploaded, RequestVerb::Copy) => Kind::PartCopied,
        (Kind::Deleted, _) if is_lifecycle_expiration => Kind::Expired,
        (Kind::MarkerCreated, _) if is_lifecycle_expiration => Kind::ExpiredByMarker,
        (kind, _) => kind,
    }
}
