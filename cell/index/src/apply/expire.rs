//! Deletes what lifecycle rules have found to be due, and records the progress of the passes.
//!
//! A pass reads a state that may be old. So each item names the version it was decided for, and the command the revision of the rules: whatever was
//! changed since stays.

use super::{
    Decision, Stop,
    draft::Draft,
    uploads, usage,
    write::{self, At, Limit, Replicate},
};
use crate::{
    bookkeeping::{BucketState, LifecyclePass, LifecycleReport},
    command::{Done, Expired, ExpiredItem, Refusal},
    history::{self, Found},
    keys,
    lifecycle::{Lifecycle, Subject},
    record::{BucketId, Object},
    restrictions::{ItemKind, is_paused_in},
    version::{VersionId, VersionName},
};
use bulkhead_cell_limits::DELETE_COMMAND_KEYS_MAX;
use std::collections::BTreeSet;

pub(super) fn run(draft: &mut Draft<'_>, bucket: BucketId, revision: u64, items: Vec<Expired>) -> Decision {
    let count = items.len();
    let max = DELETE_COMMAND_KEYS_MAX;
    if count > max {
        return Err(Refusal::TooManyDeletes { keys: count as u64, max: max as u64 }.into());
    }
    let uploads = items.iter().filter(|item| matches!(item, Expired::Upload { .. })).count() as u64;
    if uploads > 1 {
        // Each may have ten thousand parts to release.
        return Err(Refusal::TooManyDeletes { keys: uploads, max: 1 }.into());
    }
    let rules = draft.get(&keys::buckets::lifecycle(bucket))?.filter(|rules| rules.revision == revision);
    let Some(rules) = rules else { return Ok(Done::Expired(vec![ExpiredItem::Changed; count])) };

    // A recovery may have brought back a tag that the tenant had removed in order to keep the object.
    let are_tags_paused = is_paused_in(draft.view(), bucket, ItemKind::ObjectTags)?;
    let by_tag = rules.rules.iter().filter(|rule| are_tags_paused && !rule.filter.tags.is_empty());
    let waiting = Lifecycle { rules: by_tag.cloned().collect(), paused: BTreeSet::new(), ..rules };

    let mut outcomes = Vec::with_capacity(count);
    for item in items {
        outcomes.push(match expire(draft, bucket, &rules, &waiting, &item) {
            Ok(Some(freed)) => ExpiredItem::Done { freed },
            Ok(None) | Err(Stop::Refused(Refusal::NoSuchUpload)) => ExpiredItem::Changed,
            Err(Stop::Refused(Refusal::Locked { .. })) => ExpiredItem::Locked,
            Err(other) => return Err(other),
        });
    }
    Ok(Done::Expired(outcomes))
}

/// Deletes an item. Returns the bytes that this frees; `None` when the item is no longer what the rule was applied to,
/// or one of the `waiting` rules selects it.
fn expire(
    draft: &mut Draft<'_>,
    bucket: BucketId,
    rules: &Lifecycle,
    waiting: &Lifecycle,
    item: &Expired,
) -> Decision<Option<u64>> {
    let selects = |key: &str, object: &Object, is_current| {
        let subject = Subject { key, len: object.len, tags: &object.marks.tags };
        // As in S3, a version stays until it is replicated.
        rules.still_selects(&subject, is_current)
            && !waiting.still_selects(&subject, is_current)
            && !object.replication.is_some_and(|status| status.waits())
    };
    let state = usage::bucket(draft, bucket)?;
    match item {
        Expired::Current { key, version } => {
            let current = draft.get(&keys::objects::row(bucket, key))?;
            let is_due = |object: &Object| object.version().id == *version && selects(key, object, true);
            if !current.as_ref().is_some_and(is_due) {
                return Ok(None);
            }
            write::batch(draft, (bucket, state), Limit::Quota, |writer| {
                // As in S3, what lifecycle rules do is not replicated.
                writer.delete(key, Replicate::Never, |_| Ok(()))?;
                Ok(Some(writer.freed()))
            })
        }
        Expired::Noncurrent { key, version } => {
            let at = At { bucket, key };
            match history::old(draft, bucket, key, *version)? {
                Some(Found::Old(object)) if selects(key, &object, false) => {
                    remove(draft, state, at, object.version().name())
                }
                Some(Found::Marker(marker)) if !is_newest(draft, at, *version)? => {
                    remove(draft, state, at, marker.name())
                }
                Some(_) | None => Ok(None),
            }
        }
        Expired::Marker { key, version } => {
            let Some(Found::Marker(marker)) = history::old(draft, bucket, key, *version)? else { return Ok(None) };
            let at = At { bucket, key };
            if !is_newest(draft, at, *version)? || has_older(draft, at, *version)? {
                return Ok(None);
            }
            remove(draft, state, at, marker.name())
        }
        Expired::Upload { key, upload } => {
            let at = uploads::At { bucket, key, upload: *upload };
            let freed = uploads::parts(draft, at)?.values().map(|part| part.len).sum();
            uploads::abort(draft, at)?;
            Ok(Some(freed))
        }
    }
}

fn remove(draft: &mut Draft<'_>, state: BucketState, at: At<'_>, name: VersionName) -> Decision<Option<u64>> {
    write::batch(draft, (at.bucket, state), Limit::Quota, |writer| {
        writer.remove(at.key, name, false, |_| Ok(()))?;
        Ok(Some(writer.freed()))
    })
}

/// Whether a delete marker is the newest version of its key.
fn is_newest(draft: &Draft<'_>, at: At<'_>, marker: VersionId) -> Decision<bool> {
    if draft.get(&keys::objects::row(at.bucket, at.key))?.is_some() {
        return Ok(false);
    }
    let of_key = keys::versions::versions_of(at.bucket, at.key);
    let newest = draft.first(keys::versions::FAMILY, &of_key, &of_key)?;
    Ok(newest == Some(keys::versions::marker(at.bucket, at.key, marker).key))
}

fn has_older(draft: &Draft<'_>, at: At<'_>, version: VersionId) -> Decision<bool> {
    let of_key = keys::versions::versions_of(at.bucket, at.key);
    let older = keys::versions::older_than(at.bucket, at.key, version);
    Ok(draft.first(keys::versions::FAMILY, &older, &of_key)?.is_some())
}

/// Saves the progress of a pass, and the report of a bucket that still has the same rules. Does nothing while another node makes the pass.
pub(super) fn report(
    draft: &mut Draft<'_>,
    pass: &LifecyclePass,
    done: Option<(BucketId, LifecycleReport)>,
) -> Decision {
    let known = draft.get(&keys::meta::lifecycle())?.unwrap_or_default();
    if known.is_held(pass.node, draft.time()) {
        return Ok(Done::Ok);
    }
    draft.put(keys::meta::lifecycle(), &LifecyclePass { reported: draft.time(), ..pass.clone() });
    if let Some((bucket, report)) = done
        && draft.get(&keys::buckets::lifecycle(bucket))?.is_some_and(|rules| rules.revision == report.revision)
    {
        draft.put(keys::buckets::report(bucket), &report);
    }
    Ok(Done::Ok)
}
