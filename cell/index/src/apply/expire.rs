//! Deletes the object versions, delete markers and multipart uploads that have expired under lifecycle rules, and
//! records the progress of lifecycle passes (the scans that find them).
//!
//! A pass may read a stale state. Each item to delete therefore specifies the version that was evaluated, and the
//! command specifies the revision of the rules. An item is not deleted if its version or the rules have changed since.

use super::{
    ApplyError, ApplyResult,
    transaction::Transaction,
    uploads, usage,
    write::{self, DeleteMarkerReplication, ObjectRef, UsageLimit},
};
use crate::{
    bookkeeping::{BucketState, LifecyclePass, LifecycleReport},
    command::{CommandResponse, ExpirationTarget, LifecycleActionOutcome, Rejection},
    keys,
    lifecycle::{FilterInput, Lifecycle},
    record::{BucketId, Object},
    restrictions::{ConfigItemKind, is_bucket_config_paused},
    version::{ClientVersionId, VersionId},
    version_lookup::{self, StoredVersion},
};
use bulkhead_cell_limits::DELETE_COMMAND_KEYS_MAX;
use std::collections::BTreeSet;

pub(super) fn run(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    rules_revision: u64,
    items: Vec<ExpirationTarget>,
) -> ApplyResult {
    let count = items.len();
    let max = DELETE_COMMAND_KEYS_MAX;
    if count > max {
        return Err(Rejection::TooManyKeysInBatch { keys: count as u64, max: max as u64 }.into());
    }

    let upload_count = items.iter().filter(|item| matches!(item, ExpirationTarget::Upload { .. })).count() as u64;
    if upload_count > 1 {
        // Only one upload is allowed per command, because each may have ten thousand parts to release.
        return Err(Rejection::TooManyKeysInBatch { keys: upload_count, max: 1 }.into());
    }

    let lifecycle =
        transaction.get(&keys::buckets::lifecycle(bucket))?.filter(|lifecycle| lifecycle.revision == rules_revision);
    let Some(lifecycle) = lifecycle else {
        return Ok(CommandResponse::LifecycleActionsApplied(vec![LifecycleActionOutcome::ChangedConcurrently; count]));
    };

    // Rules that filter by object tags are paused after the account was restored to an earlier state, because that may
    // have brought back a tag that the tenant had removed in order to keep the object.
    let are_tag_rules_paused =
        is_bucket_config_paused(transaction.view_before_command(), bucket, ConfigItemKind::ObjectTags)?;
    let paused_tag_rules = lifecycle.rules.iter().filter(|rule| are_tag_rules_paused && !rule.filter.tags.is_empty());
    let paused_rules =
        Lifecycle { rules: paused_tag_rules.cloned().collect(), paused_rule_ids: BTreeSet::new(), ..lifecycle };

    let mut outcomes = Vec::with_capacity(count);
    for item in items {
        outcomes.push(match expire(transaction, bucket, &lifecycle, &paused_rules, &item) {
            Ok(Some(freed_bytes)) => LifecycleActionOutcome::Applied { freed_bytes },
            Ok(None) | Err(ApplyError::Rejected(Rejection::NoSuchUpload)) => {
                LifecycleActionOutcome::ChangedConcurrently
            }
            Err(ApplyError::Rejected(Rejection::ObjectLocked { .. })) => LifecycleActionOutcome::Locked,
            Err(error) => return Err(error),
        });
    }

    Ok(CommandResponse::LifecycleActionsApplied(outcomes))
}

/// Deletes an item and returns the bytes that this frees. Returns `None` if the item has changed since the rule was
/// evaluated, or if one of the `paused_rules` selects it.
fn expire(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    lifecycle: &Lifecycle,
    paused_rules: &Lifecycle,
    item: &ExpirationTarget,
) -> ApplyResult<Option<u64>> {
    let may_expire = |key: &str, object: &Object, is_current| {
        let filter_input = FilterInput { key, len: object.len, tags: &object.attributes.tags };
        // As in S3, a version that still awaits replication does not expire.
        lifecycle.has_matching_expiration(&filter_input, is_current)
            && !paused_rules.has_matching_expiration(&filter_input, is_current)
            && !object.replication_status.is_some_and(|status| status.awaits_replication())
    };

    let bucket_state = usage::load_bucket_state(transaction, bucket)?;
    match item {
        ExpirationTarget::Current { key, version } => {
            let current = transaction.get(&keys::objects::row(bucket, key))?;
            let should_expire = |object: &Object| object.version().id == *version && may_expire(key, object, true);
            if !current.as_ref().is_some_and(should_expire) {
                return Ok(None);
            }

            write::run_batch(transaction, (bucket, bucket_state), UsageLimit::AccountQuotaAndCapacity, |writer| {
                // As in S3, lifecycle deletions are not replicated.
                writer.delete_current(key, DeleteMarkerReplication::Never, |_| Ok(()))?;
                Ok(Some(writer.freed_bytes()))
            })
        }
        ExpirationTarget::Noncurrent { key, version } => {
            let target = ObjectRef { bucket, key };
            match version_lookup::find_noncurrent(transaction, bucket, key, *version)? {
                Some(StoredVersion::Noncurrent(object)) if may_expire(key, &object, false) => {
                    remove_version(transaction, bucket_state, target, object.version().client_version_id())
                }
                Some(StoredVersion::DeleteMarker(marker)) if !is_newest_version(transaction, target, *version)? => {
                    remove_version(transaction, bucket_state, target, marker.client_version_id())
                }
                Some(_) | None => Ok(None),
            }
        }
        ExpirationTarget::DeleteMarker { key, version } => {
            let Some(StoredVersion::DeleteMarker(marker)) =
                version_lookup::find_noncurrent(transaction, bucket, key, *version)?
            else {
                return Ok(None);
            };

            let target = ObjectRef { bucket, key };
            if !is_newest_version(transaction, target, *version)? || has_older_version(transaction, target, *version)? {
                return Ok(None);
            }
            remove_version(transaction, bucket_state, target, marker.client_version_id())
        }
        ExpirationTarget::Upload { key, upload_id } => {
            let target = uploads::UploadRef { bucket, key, upload_id: *upload_id };
            let freed_bytes = uploads::load_parts(transaction, target)?.values().map(|part| part.len).sum();
            uploads::abort(transaction, target)?;
            Ok(Some(freed_bytes))
        }
    }
}

fn remove_version(
    transaction: &mut Transaction<'_>,
    bucket_state: BucketState,
    target: ObjectRef<'_>,
    version_id: ClientVersionId,
) -> ApplyResult<Option<u64>> {
    write::run_batch(transaction, (target.bucket, bucket_state), UsageLimit::AccountQuotaAndCapacity, |writer| {
        writer.delete_version(target.key, version_id, false, |_| Ok(()))?;
        Ok(Some(writer.freed_bytes()))
    })
}

/// Whether a delete marker is the newest version of its key.
fn is_newest_version(transaction: &Transaction<'_>, target: ObjectRef<'_>, marker: VersionId) -> ApplyResult<bool> {
    if transaction.get(&keys::objects::row(target.bucket, target.key))?.is_some() {
        return Ok(false);
    }
    let key_prefix = keys::versions::versions_prefix(target.bucket, target.key);
    let newest = transaction.first_key(keys::versions::FAMILY, &key_prefix, &key_prefix)?;
    Ok(newest == Some(keys::versions::delete_marker(target.bucket, target.key, marker).key))
}

fn has_older_version(transaction: &Transaction<'_>, target: ObjectRef<'_>, version: VersionId) -> ApplyResult<bool> {
    let key_prefix = keys::versions::versions_prefix(target.bucket, target.key);
    let older_versions_start_key = keys::versions::seek_key_older_than(target.bucket, target.key, version);
    Ok(transaction.first_key(keys::versions::FAMILY, &older_versions_start_key, &key_prefix)?.is_some())
}

/// Saves the progress of a lifecycle pass. If the pass has finished a bucket, also saves the report of what it did in
/// that bucket, unless the bucket's rules have changed since. Does nothing while another node holds the lease for
/// running the pass.
pub(super) fn record_progress(
    transaction: &mut Transaction<'_>,
    pass: &LifecyclePass,
    finished_bucket: Option<(BucketId, LifecycleReport)>,
) -> ApplyResult {
    let stored_pass = transaction.get(&keys::meta::lifecycle_pass())?.unwrap_or_default();
    if stored_pass.is_leased_to_other_node(pass.node, transaction.time()) {
        return Ok(CommandResponse::Ok);
    }

    transaction.put(keys::meta::lifecycle_pass(), &LifecyclePass { reported_at: transaction.time(), ..pass.clone() });
    if let Some((bucket, report)) = finished_bucket
        && transaction
            .get(&keys::buckets::lifecycle(bucket))?
            .is_some_and(|lifecycle| lifecycle.revision == report.revision)
    {
        transaction.put(keys::buckets::lifecycle_report(bucket), &report);
    }

    Ok(CommandResponse::Ok)
}
