//! Changes the storage class of versions that a lifecycle pass has found to be due.
//!
//! A version keeps its id, date and bytes, so locks do not prevent a transition and usage does not change. As in S3, a
//! transition is not replicated. It has no undo record, because a rewind would then rewrite intact objects.

use super::{At, with_row};
use crate::{
    apply::{Decision, draft::Draft},
    command::{Done, ExpiredItem, Refusal},
    history::{self, Found},
    keys,
    lifecycle::{Lifecycle, Subject},
    notification::{Kind, ObjectEvent},
    record::{BucketId, Object},
    transition::DueTransition,
};
use bulkhead_cell_limits::EXPIRED_PER_PAGE;

pub(in crate::apply) fn run(
    draft: &mut Draft<'_>,
    bucket: BucketId,
    revision: u64,
    items: &[DueTransition],
) -> Decision {
    if items.len() > EXPIRED_PER_PAGE {
        return Err(Refusal::TooManyDeletes { keys: items.len() as u64, max: EXPIRED_PER_PAGE as u64 }.into());
    }
    let rules = draft.get(&keys::buckets::lifecycle(bucket))?.filter(|rules| rules.revision == revision);
    let Some(rules) = rules else { return Ok(Done::Expired(vec![ExpiredItem::Changed; items.len()])) };
    // A failover must not take these versions for unsent writes.
    draft.is_relocation = true;
    let outcomes = items.iter().map(|item| transition(draft, bucket, &rules, item));
    Ok(Done::Expired(outcomes.collect::<Decision<Vec<_>>>()?))
}

fn transition(
    draft: &mut Draft<'_>,
    bucket: BucketId,
    rules: &Lifecycle,
    item: &DueTransition,
) -> Decision<ExpiredItem> {
    let key = item.key.as_str();
    let found = if item.is_current {
        draft.get(&keys::objects::row(bucket, key))?.map(Found::Current)
    } else {
        history::old(&*draft, bucket, key, item.version)?
    };
    let found = found.and_then(|found| with_row(At { bucket, key }, found));
    let Some((row, object)) = found.filter(|(_, object)| is_still_due(rules, item, object)) else {
        return Ok(ExpiredItem::Changed);
    };
    let object = Object { headers: object.headers.with_class(item.class), ..object };
    draft.put(row, &object);
    draft.note(bucket, || ObjectEvent::of_object(Kind::Transitioned, key, &object));
    Ok(ExpiredItem::Done { freed: 0 })
}

/// The pass may have read an old state. As in S3, a version also keeps its class until it is replicated.
fn is_still_due(rules: &Lifecycle, item: &DueTransition, object: &Object) -> bool {
    let subject = Subject { key: &item.key, len: object.len, tags: &object.marks.tags };
    let eligible = rules.transitions(&subject, object.headers.class());
    object.version().id == item.version
        && !object.replication.is_some_and(|status| status.waits())
        && eligible.iter().any(|(rule, transition)| (*rule, transition.class) == (item.rule, item.class))
}
