//! Stores and merges unsent writes: versions that a cell acknowledged but had not copied to the standby before a
//! failover. They are stored in a hidden bucket of the account, and later merged into their original buckets.
//!
//! The account had these versions before the failover, so its quota does not apply. A merge moves a version in one
//! command, without copying its bytes.

use super::{
    BucketWriter, ContentSource, ObjectRef, UsageLimit, change_attributes, newest_delete_marker, replication_status,
    run_batch, versions, with_default_retention,
};
use crate::{
    apply::{
        ApplyResult, blobs, buckets, ref_counts, restrictions, scheduled_deletions, transaction::Transaction, usage,
    },
    bookkeeping::{BlobState, BucketState},
    bucket_import,
    command::{BucketChange, ObjectChange, Rejection, WriteCondition},
    encryption::BucketEncryption,
    format::V15,
    keys::{self, objects},
    lifecycle::{Expiration, LifecycleRule, TransitionMinSize},
    record::{Bucket, BucketId, Object, Usage},
    replication::ReplicationCandidate,
    restrictions::{lost_periods_before, replication_history::ReplicationHistory},
    unsent::{self, UnsentMetadata, UnsentVersion, VersionLocks},
    version::{BucketMode, ObjectLockConfig, Version, VersionId, VersionName, Versioning},
    version_lookup,
};
use bulkhead_cell_limits::moves::UNSENT_RETENTION_DAYS;
use bulkhead_model::{AccountId, ClaimId, Timestamp};
use bytes::Bytes;
use std::ops::RangeInclusive;

/// Creates the account's hidden bucket, unless it has one.
pub(in crate::apply) fn create_hidden_bucket(transaction: &mut Transaction<'_>, owner: AccountId) -> ApplyResult<()> {
    if unsent::hidden_bucket(transaction.view_before_command(), owner)?.is_some() {
        return Ok(());
    }

    let created_at = transaction.time();
    let encryption = BucketEncryption::default();
    // Enable object lock, because the purge of an account and the destruction of KMS keys look for locked versions only
    // in buckets that have it.
    let mode = BucketMode { object_lock: Some(ObjectLockConfig::default()), ..BucketMode::default() };
    let bucket = Bucket { id: BucketId(0), owner, created_at, claim_id: ClaimId(0), location: None, mode, encryption };
    let id = buckets::insert_with_new_id(
        transaction,
        unsent::new_hidden_bucket_name(owner, created_at, transaction.cell_state.last_bucket_id),
        bucket,
    )?;

    let rule = LifecycleRule {
        expiration: Some(Expiration::Days(UNSENT_RETENTION_DAYS)),
        ..LifecycleRule::new("unsent".into())
    };

    let change = BucketChange::Lifecycle { rules: vec![rule], transition_min_size: TransitionMinSize::default() };
    buckets::change(transaction, id, change).map(drop)
}

/// Stores a version in the hidden bucket. Its expiry period starts now, but the bucket's lifecycle rule is paused until
/// an operator confirms it.
pub(in crate::apply) fn store_unsent(
    transaction: &mut Transaction<'_>,
    (object_ref, state): (ObjectRef<'_>, BucketState),
    object: Object,
    body: Option<Bytes>,
) -> ApplyResult<()> {
    if !unsent::is_hidden_bucket(&state.name) || UnsentVersion::parse(object_ref.key).is_none() {
        return Err(Rejection::InvalidImport.into());
    }

    scheduled_deletions::pause_key_deletion_for_object(transaction, state.owner, &object)?;
    match transaction.get(&objects::row(object_ref.bucket, object_ref.key))? {
        Some(existing) if existing.etag == object.etag => add_locks(transaction, object_ref, &existing, &object),
        Some(_) => Err(Rejection::InvalidImport.into()),
        None => run_batch(transaction, (object_ref.bucket, state), UsageLimit::CapacityOnly, |writer| {
            writer.put(object_ref.key, &WriteCondition::default(), object, ContentSource::New(body)).map(drop)
        }),
    }?;

    scheduled_deletions::pause_selected_lifecycle_rules(transaction, object_ref.bucket, |_| true)
}

/// Moves a version from the hidden bucket into its original bucket. Does nothing if the hidden bucket no longer has it.
pub(in crate::apply) fn merge(
    transaction: &mut Transaction<'_>,
    hidden_bucket: BucketId,
    unsent_key: &str,
) -> ApplyResult<()> {
    let state =
        transaction.get(&keys::buckets::state(hidden_bucket))?.filter(|state| unsent::is_hidden_bucket(&state.name));
    let Some((state, mut object)) = state.zip(transaction.get(&objects::row(hidden_bucket, unsent_key))?) else {
        return Ok(());
    };
    let UnsentVersion { bucket, key, metadata: unsent_metadata } =
        UnsentVersion::parse(unsent_key).ok_or(Rejection::InvalidImport)?;

    // The bucket name may belong to another account by now.
    let original_bucket = transaction
        .get(&keys::buckets::by_name(&bucket))?
        .filter(|original_bucket| original_bucket.owner == state.owner);
    let original_bucket = original_bucket.ok_or(Rejection::NoSuchBucket)?;
    // The importer would delete a version that its source does not have.
    if bucket_import::is_open(transaction.view_before_command(), original_bucket.id)? {
        return Err(Rejection::BucketImportInProgress.into());
    }

    restrictions::objects::inherit_earlier_bucket_denials(transaction, &bucket, unsent_metadata.modified_at)?;
    scheduled_deletions::pause_key_deletion_for_object(transaction, state.owner, &object)?;

    let object_ref = ObjectRef { bucket: original_bucket.id, key: &key };
    let hidden_bucket_name = state.name.clone();
    let is_last_version = state.usage.objects == 1;
    run_batch(transaction, (hidden_bucket, state), UsageLimit::CapacityOnly, |writer| {
        writer.usage_change.remove(Usage { bytes: object.len, objects: 1 });
        writer.transaction.delete(objects::row(hidden_bucket, unsent_key));
        Ok(())
    })?;

    let existing = if transaction.cell_format >= V15 {
        unsent::find_same_version(&*transaction, object_ref.bucket, &key, &unsent_metadata)?
    } else {
        unsent::find_version(&*transaction, object_ref.bucket, &key, unsent_metadata.version.id)?
    };
    if let Some(existing) = existing.filter(|existing| existing.etag == object.etag) {
        // Keep the version in the hidden bucket if its KMS key was lost, because it may be the only copy that can still
        // be decrypted.
        if unsent_metadata.has_lost_kms_key && transaction.cell_format >= V15 && existing.named_key_id().is_some() {
            return Err(Rejection::InvalidImport.into());
        }

        // The bucket already has this version, so only copy the locks that it may be missing.
        add_locks(transaction, object_ref, &existing, &object)?;
        if transaction.cell_format >= V15
            && unsent_metadata.overrides_source_legal_hold(object.attributes.has_legal_hold, &existing)
        {
            change_attributes(
                transaction,
                object_ref,
                Some(existing.version().client_version_id()),
                ObjectChange::LegalHold(true),
            )?;
        }

        blobs::drop_references(transaction, &object.layout)?;
    } else {
        reassign_blobs(transaction, object_ref, &object)?;
        let state = usage::load_bucket_state(transaction, object_ref.bucket)?;
        restrictions::objects::remove_blocked_public_grants(
            transaction,
            &state,
            &mut object.attributes,
            unsent_metadata.modified_at,
        )?;

        let access_kinds = Vec::from_iter(restrictions::objects::possibly_withdrawn_access_kinds(&object.attributes));
        let failed_over_at = unsent_metadata.failed_over_at.unwrap_or(unsent_metadata.modified_at);
        let lost_periods = lost_periods_before(transaction.view_before_command(), state.owner, failed_over_at)?;
        let changes_lost_since = lost_periods.iter().map(|period| *period.start()).fold(failed_over_at, Timestamp::min);
        restrictions::objects::pause_restored_object_access(
            transaction,
            state.owner,
            &bucket,
            &access_kinds,
            changes_lost_since,
        )?;
        run_batch(transaction, (object_ref.bucket, state), UsageLimit::CapacityOnly, |writer| {
            match writer.bucket_state.mode.versioning {
                Versioning::Enabled => insert_into_history(writer, object_ref, unsent_metadata, object),
                Versioning::Never | Versioning::Suspended => {
                    overwrite_if_older(writer, object_ref, unsent_metadata, object, &lost_periods)
                }
            }
        })?;

        // Pause the bucket's lifecycle rules. They were set or confirmed while this version was missing, and could
        // expire it immediately.
        scheduled_deletions::pause_selected_lifecycle_rules(transaction, object_ref.bucket, |_| true)?;
    }

    if is_last_version {
        buckets::delete(transaction, hidden_bucket, &hidden_bucket_name)?;
    }
    Ok(())
}

/// Inserts a version at its original position in the key's history, so that a newer write stays current. A `null`
/// version becomes an ordinary version with a version id.
fn insert_into_history(
    writer: &mut BucketWriter<'_, '_>,
    object_ref: ObjectRef<'_>,
    unsent_metadata: UnsentMetadata,
    object: Object,
) -> ApplyResult<()> {
    let UnsentMetadata { modified_at, replica_status, .. } = unsent_metadata;
    let version = merged_version(writer, object_ref, unsent_metadata.version)?;
    let id = version.id;

    // The bucket's default retention does not apply to imported versions.
    let accepted_at = bucket_import::replication_time(writer.transaction.view_before_command(), object_ref.bucket, id)?;
    let is_imported = version.name.is_foreign() || accepted_at > id.written_at();
    let original_retention = object.attributes.retention;
    let mut attributes = with_default_retention(&writer.bucket_state, object.attributes, modified_at)?;
    if is_imported {
        attributes.retention = original_retention;
    }

    let mut object = Object { modified_at, version: Some(version), attributes, ..object };
    let replication_candidate = ReplicationCandidate::object(object_ref.key, &object);
    let mut pending_status =
        replication_status(writer.transaction, (object_ref.bucket, &writer.bucket_state), replication_candidate)?;
    if pending_status.is_some() && !had_replication_destination(writer, replication_candidate, accepted_at)? {
        pending_status = None;
    }

    object.replication_status = replica_status.or(pending_status);
    let is_newest =
        versions::prepare_version_with_given_id(writer.transaction, &mut writer.bucket_state, object_ref, id)?;
    writer.on_new_object(object_ref, &object, ContentSource::Unsent)?;
    if is_newest {
        writer.transaction.put(objects::row(object_ref.bucket, object_ref.key), &object);
    } else {
        versions::store_noncurrent(writer.transaction, object_ref, &object);
    }

    Ok(())
}

/// Returns the version that an unsent write gets in its bucket. Rejects it if clients already see another version of
/// the key under the same id.
fn merged_version(writer: &BucketWriter<'_, '_>, object_ref: ObjectRef<'_>, version: Version) -> ApplyResult<Version> {
    let ObjectRef { bucket, key } = object_ref;
    let rows = &*writer.transaction;
    let version = if version.is_null() { Version { name: VersionName::Own, ..version } } else { version };
    if rows.cell_format >= V15
        && version_lookup::find_version(rows, bucket, key, version.client_version_id())?.is_some()
    {
        return Err(Rejection::InvalidImport.into());
    }

    let has_object = unsent::find_version(rows, bucket, key, version.id)?.is_some();
    if !version.name.is_foreign() {
        return if has_object { Err(Rejection::InvalidImport.into()) } else { Ok(version) };
    }

    // Both cells may have given the same internal id to different imported versions with the same date.
    let is_id_taken = has_object || version_lookup::find_noncurrent(rows, bucket, key, version.id)?.is_some();
    let new_id = VersionId::new(version.id.written_at(), writer.bucket_state.version_counter + 1);
    Ok(if is_id_taken { Version { id: new_id, ..version } } else { version })
}

/// Whether one of the bucket's current replication destinations already applied when the version was written.
fn had_replication_destination(
    writer: &BucketWriter<'_, '_>,
    candidate: ReplicationCandidate<'_>,
    written_at: Timestamp,
) -> ApplyResult<bool> {
    let Some(rules) = writer.transaction.get(&keys::buckets::replication(writer.bucket))? else { return Ok(false) };
    let account_restrictions =
        crate::restrictions::load(writer.transaction.view_before_command(), writer.bucket_state.owner)?;
    Ok(!ReplicationHistory::new(&account_restrictions, &writer.bucket_state.name, rules)
        .original_destinations(candidate, written_at)
        .is_empty())
}

/// Repeats an unsent PUT in a bucket without versioning or with suspended versioning. Rejects it unless the object that
/// it replaces is certainly older and was known to the cell that accepted the PUT. `lost_periods` are the periods whose
/// writes that cell was missing because of earlier failovers or recoveries.
fn overwrite_if_older(
    writer: &mut BucketWriter<'_, '_>,
    object_ref: ObjectRef<'_>,
    unsent_metadata: UnsentMetadata,
    object: Object,
    lost_periods: &[RangeInclusive<Timestamp>],
) -> ApplyResult<()> {
    if !unsent_metadata.version.is_null() {
        return Err(Rejection::NoSuchVersion.into());
    }

    let newest_written_at = match writer.transaction.get(&objects::row(object_ref.bucket, object_ref.key))? {
        Some(current) => Some(current.modified_at),
        None => newest_delete_marker(writer.transaction, object_ref)?.map(|marker| marker.id.written_at()),
    };

    let is_in_lost_period = |written_at| lost_periods.iter().any(|period| period.contains(&written_at));
    if newest_written_at.is_some_and(|newest_written_at| {
        newest_written_at > unsent_metadata.modified_at
            || Some(newest_written_at) >= unsent_metadata.failed_over_at
            || is_in_lost_period(newest_written_at)
    }) {
        return Err(Rejection::PreconditionFailed.into());
    }

    let stored_object = writer.put(object_ref.key, &WriteCondition::default(), object, ContentSource::Unsent)?;
    // Keep the original modification time. It identifies the object, and lets a newer unsent write replace it.
    if stored_object.version.is_none() || writer.transaction.cell_format >= V15 {
        writer.transaction.put(
            objects::row(object_ref.bucket, object_ref.key),
            &Object { modified_at: unsent_metadata.modified_at, ..stored_object },
        );
    }

    Ok(())
}

/// Adds the retention and legal hold of `unsent_object` to the stored version `existing`.
fn add_locks(
    transaction: &mut Transaction<'_>,
    object_ref: ObjectRef<'_>,
    existing: &Object,
    unsent_object: &Object,
) -> ApplyResult<()> {
    let [existing_locks, other_locks] = [existing, unsent_object]
        .map(|object| VersionLocks::from_attributes(&object.attributes, transaction.expiry_time()));
    let combined_locks = existing_locks
        .union(other_locks)
        .ok_or(Rejection::ObjectLocked { until: existing_locks.retention.map(|retention| retention.until) })?;
    let version_id = Some(existing.version().client_version_id());

    if combined_locks.retention != existing_locks.retention {
        // Bypassing governance is needed only to change from governance to compliance mode. It is safe, because the
        // combined retention is at least as strict as the old one.
        change_attributes(
            transaction,
            object_ref,
            version_id,
            ObjectChange::Retention { retention: combined_locks.retention, bypass_governance: true },
        )?;
    }

    if combined_locks.has_legal_hold != existing_locks.has_legal_hold {
        change_attributes(transaction, object_ref, version_id, ObjectChange::LegalHold(true))?;
    }
    Ok(())
}

/// Points the object's blob rows at its new bucket and key, from which the repair of chunks finds the account and S3
/// key of a blob.
fn reassign_blobs(transaction: &mut Transaction<'_>, object_ref: ObjectRef<'_>, object: &Object) -> ApplyResult<()> {
    for (blob, _) in ref_counts::blob_refs(&object.layout) {
        let row = keys::blobs::row(blob);
        if let Some(BlobState::Referenced { len, chunk_bytes, .. }) = transaction.get(&row)? {
            transaction.put(
                row,
                &BlobState::Referenced { bucket: object_ref.bucket, key: object_ref.key.to_owned(), len, chunk_bytes },
            );
        }
    }

    Ok(())
}
