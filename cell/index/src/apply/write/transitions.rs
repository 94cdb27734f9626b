//! Changes the storage class of versions that a lifecycle pass (the daily scan that evaluates lifecycle rules) has
//! found to be due for a transition.
//!
//! A version keeps its id, modification time and bytes, so locks do not prevent a transition and usage does not change.
//! As in S3, a transition is not replicated. It has no undo record, because a rewind would then rewrite objects whose
//! contents have not changed.

use super::{ObjectRef, row_and_object};
use crate::{
    apply::{ApplyResult, transaction::Transaction},
    command::{CommandResponse, LifecycleActionOutcome, Rejection},
    keys,
    lifecycle::{FilterInput, Lifecycle},
    notification::{Kind, ObjectEvent},
    record::{BucketId, Object},
    transition::DueTransition,
    version_lookup::{self, StoredVersion},
};
use bulkhead_cell_limits::LIFECYCLE_ACTIONS_PER_PAGE;

pub(in crate::apply) fn run(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    revision: u64,
    items: &[DueTransition],
) -> ApplyResult {
    if items.len() > LIFECYCLE_ACTIONS_PER_PAGE {
        return Err(
            Rejection::TooManyKeysInBatch { keys: items.len() as u64, max: LIFECYCLE_ACTIONS_PER_PAGE as u64 }.into()
        );
    }

    let lifecycle =
        transaction.get(&keys::buckets::lifecycle(bucket))?.filter(|lifecycle| lifecycle.revision == revision);
    let Some(lifecycle) = lifecycle else {
        return Ok(CommandResponse::LifecycleActionsApplied(vec![
            LifecycleActionOutcome::ChangedConcurrently;
            items.len()
        ]));
    };
    // Mark the change feed entry as not containing tenant writes, so that a failover does not try to recover these
    // versions as unsent writes.
    transaction.is_storage_maintenance = true;

    let outcomes = items.iter().map(|item| transition(transaction, bucket, &lifecycle, item));
    Ok(CommandResponse::LifecycleActionsApplied(outcomes.collect::<ApplyResult<Vec<_>>>()?))
}

fn transition(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    lifecycle: &Lifecycle,
    item: &DueTransition,
) -> ApplyResult<LifecycleActionOutcome> {
    let key = item.key.as_str();
    let stored_version = if item.is_current {
        transaction.get(&keys::objects::row(bucket, key))?.map(StoredVersion::Current)
    } else {
        version_lookup::find_noncurrent(&*transaction, bucket, key, item.version)?
    };

    let stored_version =
        stored_version.and_then(|stored_version| row_and_object(ObjectRef { bucket, key }, stored_version));
    let Some((row, object)) = stored_version.filter(|(_, object)| is_still_due(lifecycle, item, object)) else {
        return Ok(LifecycleActionOutcome::ChangedConcurrently);
    };
    let object = Object { headers: object.headers.with_storage_class(item.storage_class), ..object };
    transaction.put(row, &object);
    transaction.record_event(bucket, || ObjectEvent {
        storage_class: Some(item.storage_class),
        ..ObjectEvent::for_object(Kind::Transitioned, key, &object)
    });
    Ok(LifecycleActionOutcome::Applied { freed_bytes: 0 })
}

/// Returns whether the transition still applies, since the lifecycle pass may have read an old state. As in S3, a
/// version is not transitioned while it awaits replication.
fn is_still_due(lifecycle: &Lifecycle, item: &DueTransition, object: &Object) -> bool {
    let filter_input = FilterInput { key: &item.key, len: object.len, tags: &object.attributes.tags };
    let eligible_transitions = lifecycle.transitions(&filter_input, object.headers.storage_class());
    object.version().id == item.version
        && !object.replication_status.is_some_and(|status| status.awaits_replication())
        && eligible_transitions
            .iter()
            .any(|(rule, transition)| (*rule, transition.storage_class) == (item.rule_index, item.storage_class))
}
