//! Adds, changes and deletes the object versions of a bucket. All such writes go through this module.
//!
//! Tenants' requests, lifecycle rules, replication, rewinds, restores and imports all use [`run_batch`] and
//! [`change_attributes`]. The checks and side effects are private to this module, so no caller can omit one: object
//! lock, default retention, the account's encryption key, quota and capacity, usage, references to blobs, the
//! replication status, events, and postponing the deletion of a KMS key. Undo records and change feeds are derived
//! later from the rows that a command wrote.

mod attributes;
mod foreign_versions;
mod named_keys;
mod page_import;
pub(super) mod transitions;
pub(super) mod unsent;
mod versions;

use super::{
    ApplyError, ApplyResult, blobs, condition,
    encryption::check_account_key,
    ref_counts, restrictions, sharing,
    transaction::Transaction,
    usage::{self, UsageChange},
};
use crate::{
    bookkeeping::BucketState,
    command::{CommandResponse, DeleteResult, Rejection, WriteCondition},
    format::{V15, V16},
    keys::{self, objects},
    notification::{Kind, ObjectEvent},
    record::{BucketId, Object, Usage},
    replication::{ReplicationCandidate, ReplicationConfig, ReplicationStatus},
    sharing::BlobReferences,
    version::{ClientVersionId, DefaultRetention, Version, VersionAttributes, VersionName, Versioning},
    version_lookup::{self, StoredVersion},
};
pub(crate) use attributes::LegalHoldPolicy;
pub(super) use attributes::{change_attributes, row_and_object, update_replica};
use bulkhead_model::{Timestamp, clock::is_far_ahead};
use bulkhead_raft_store::StoreError;
use bytes::Bytes;
pub(super) use page_import::decode_error_to_rejection;
use versions::NewVersion;
pub(super) use versions::newest_delete_marker;

/// Identifies an object by its bucket and key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ObjectRef<'c> {
    pub bucket: BucketId,
    pub key: &'c str,
}

/// The limits that the usage must stay within after a batch of writes.
#[derive(Debug, Clone, Copy)]
pub(super) enum UsageLimit {
    /// The quotas of the bucket and the account, and the cell's capacity.
    QuotaAndCapacity,
    /// The account's quota and the cell's capacity. Used for deletions, which may add delete markers, and for restores
    /// from a backup.
    AccountQuotaAndCapacity,
    /// Only the cell's capacity. Used to restore objects that the account had before.
    CapacityOnly,
}

/// Where the bytes of a new version come from.
pub(super) enum ContentSource<'c> {
    /// New blobs, or this inline body.
    New(Option<Bytes>),
    /// The parts of an upload that this write completes. `part_bytes` is the total size of all its parts.
    Upload { part_bytes: u64 },
    /// Existing blobs of the account, and possibly new packs (blobs of deduplicated data).
    Shared(&'c BlobReferences),
    /// The blobs of an undo record.
    FromUndoRecord,
    /// The blobs of a version that had not reached the standby before a failover. This write moves it out of the hidden
    /// bucket in which it was saved.
    Unsent,
}

/// Whether the bucket's replication rules apply to a delete marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeleteMarkerReplication {
    FollowBucketRules,
    Never,
}

/// Writes to one bucket. Exists only inside [`run_batch`].
pub(super) struct BucketWriter<'w, 'd> {
    transaction: &'w mut Transaction<'d>,
    bucket: BucketId,
    bucket_state: BucketState,
    limit: UsageLimit,
    usage_change: UsageChange,
    /// The rules for delete markers, which are decoded only once for all keys of the batch.
    replication_rules: Option<Option<ReplicationConfig>>,
}

/// Runs a batch of writes to a bucket, and counts their usage. Rejects the command if together they exceed `limit`.
pub(super) fn run_batch<T>(
    transaction: &mut Transaction<'_>,
    (bucket, state): (BucketId, BucketState),
    limit: UsageLimit,
    write: impl FnOnce(&mut BucketWriter<'_, '_>) -> ApplyResult<T>,
) -> ApplyResult<T> {
    let mut writer = BucketWriter {
        transaction,
        bucket,
        bucket_state: state,
        limit,
        usage_change: UsageChange::default(),
        replication_rules: None,
    };
    let response = write(&mut writer)?;
    writer.check_limit(writer.usage_change)?;
    usage::apply_unchecked(writer.transaction, bucket, &writer.bucket_state, writer.usage_change)?;
    Ok(response)
}

impl BucketWriter<'_, '_> {
    fn replicates_delete_marker(&mut self, key: &str) -> Result<bool, StoreError> {
        if self.replication_rules.is_none() {
            self.replication_rules = Some(replication_rules(self.transaction, (self.bucket, &self.bucket_state))?);
        }
        let rules = self.replication_rules.as_ref().and_then(Option::as_ref);
        Ok(rules.is_some_and(|rules| !rules.destinations(ReplicationCandidate::DeleteMarker { key }).is_empty()))
    }

    /// Makes an object the current version of its key. Sets its modification time, version and replication status, and
    /// returns it as stored.
    pub fn put(
        &mut self,
        key: &str,
        condition: &WriteCondition,
        object: Object,
        content: ContentSource<'_>,
    ) -> ApplyResult<Object> {
        let object_ref = ObjectRef { bucket: self.bucket, key };
        let row = objects::row(self.bucket, key);
        let now = self.transaction.time();
        match content {
            ContentSource::New(_) => {
                check_account_key(self.transaction, self.bucket_state.owner, object.encryption.as_ref())?
            }
            ContentSource::Unsent => {}
            ContentSource::Upload { part_bytes } => {
                self.usage_change.remove(Usage { bytes: part_bytes, objects: 0 });
                self.usage_change.uploads_removed += 1;
            }
            // The references are added before the current object is released, because it may have the same blobs.
            ContentSource::FromUndoRecord => {
                ref_counts::add_restored_row_references(self.transaction, self.bucket, &object)?
            }
            ContentSource::Shared(references) => {
                check_account_key(self.transaction, self.bucket_state.owner, object.encryption.as_ref())?;
                sharing::add_object_references(
                    self.transaction,
                    (self.bucket_state.owner, object_ref),
                    &object,
                    references,
                )?;
            }
        }

        let current = self.transaction.get(&row)?;
        condition::check(condition, current.as_ref().map(|current| current.etag))?;
        if let Some(origin) = self.transaction.version_origin.take() {
            return self.put_imported(key, object, content, origin);
        }

        let provisional_retention = provisional_default(self.transaction, &self.bucket_state, &object, now);
        let attributes = with_default_retention(&self.bucket_state, object.attributes, now)?;
        let NewVersion { version, removed_usage } =
            versions::prepare_new_version(self.transaction, &mut self.bucket_state, object_ref, current.as_ref())?;
        self.usage_change.remove(removed_usage);

        let mut object = Object { modified_at: now, version, attributes, provisional_retention, ..object };
        if let Some(current) = current.as_ref().filter(|_| !matches!(content, ContentSource::Unsent)) {
            restrictions::objects::track_overwrite(
                self.transaction,
                self.bucket,
                &self.bucket_state,
                current,
                &object,
            )?;
        }

        object.replication_status = replication_status(
            self.transaction,
            (self.bucket, &self.bucket_state),
            ReplicationCandidate::object(key, &object),
        )?;

        self.on_new_object(object_ref, &object, content)?;
        self.transaction.put(row, &object);
        Ok(object)
    }

    /// Runs a write for a rewind or restore without destroying a noncurrent `null` version. If versioning is suspended
    /// and the key has such a version, the write is made as if versioning were enabled.
    pub fn write_preserving_null_version<T>(
        &mut self,
        key: &str,
        write: impl FnOnce(&mut Self) -> ApplyResult<T>,
    ) -> ApplyResult<T> {
        let versioning = self.bucket_state.mode.versioning;
        if versioning == Versioning::Suspended
            && self.transaction.cell_format >= V15
            && let Some(StoredVersion::Noncurrent(_)) =
                version_lookup::find_version(self.transaction, self.bucket, key, ClientVersionId::Null)?
        {
            self.bucket_state.mode.versioning = Versioning::Enabled;
        }

        let result = write(self);
        self.bucket_state.mode.versioning = versioning;
        result
    }

    /// Adds a version from another bucket. It keeps its id and modification time, which determine its position in the
    /// key's history.
    pub fn put_replica(
        &mut self,
        key: &str,
        object: Object,
        body: Option<Bytes>,
        legal_hold_policy: LegalHoldPolicy,
    ) -> ApplyResult<()> {
        let object_ref = ObjectRef { bucket: self.bucket, key };
        let provisional_retention = provisional_replica_retention(self.transaction, &self.bucket_state, &object);
        let attributes = with_default_retention(&self.bucket_state, object.attributes, object.modified_at)?;
        let object = Object {
            replication_status: Some(legal_hold_policy.replica_status(attributes.has_legal_hold)),
            attributes,
            provisional_retention,
            ..object
        };
        check_account_key(self.transaction, self.bucket_state.owner, object.encryption.as_ref())?;

        let is_newest = versions::prepare_version_with_given_id(
            self.transaction,
            &mut self.bucket_state,
            object_ref,
            object.version().id,
        )?;
        super::dates::track_date(self.transaction, self.bucket_state.owner, object.modified_at)?;
        self.on_new_object(object_ref, &object, ContentSource::New(body))?;
        if is_newest {
            self.transaction.put(objects::row(self.bucket, key), &object);
        } else {
            versions::store_noncurrent(self.transaction, object_ref, &object);
        }

        Ok(())
    }

    /// Adds a delete marker that is replicated from another bucket. The marker keeps its version id.
    pub fn put_replica_delete_marker(&mut self, key: &str, version: Version) -> ApplyResult<()> {
        let object_ref = ObjectRef { bucket: self.bucket, key };
        versions::prepare_version_with_given_id(self.transaction, &mut self.bucket_state, object_ref, version.id)?;

        self.usage_change.add(Usage { bytes: 0, objects: 1 });
        versions::store_delete_marker(self.transaction, object_ref, version, None);
        self.transaction.record_event(self.bucket, || {
            ObjectEvent::for_version(Kind::MarkerCreated, key, Some(version.client_version_id()))
        });
        Ok(())
    }

    /// Deletes like a DELETE without a version id, if `check_preconditions` accepts the current object.
    pub fn delete_current(
        &mut self,
        key: &str,
        marker_replication: DeleteMarkerReplication,
        check_preconditions: impl FnOnce(Option<&Object>) -> Result<(), Rejection>,
    ) -> ApplyResult<DeleteResult> {
        let object_ref = ObjectRef { bucket: self.bucket, key };
        let current = self.transaction.get(&objects::row(self.bucket, key))?;
        check_preconditions(current.as_ref())?;
        if current.is_none() && self.bucket_state.mode.versioning != Versioning::Never {
            let mut change_with_marker = self.usage_change;
            change_with_marker.added.objects += 1;
            if let Err(ApplyError::Rejected(rejection)) = self.check_limit(change_with_marker) {
                // The quota or capacity does not allow another marker. If the key already has one, return it instead of
                // failing.
                let marker = newest_delete_marker(self.transaction, object_ref)?.ok_or(rejection)?;
                return Ok(DeleteResult { version: Some(marker.client_version_id()), is_delete_marker: true });
            }
        }

        let (delete_result, markers_added, removed_usage) =
            versions::delete_current(self.transaction, &mut self.bucket_state, object_ref, current.as_ref())?;
        if marker_replication == DeleteMarkerReplication::FollowBucketRules
            && let Some(ClientVersionId::Id(id)) = delete_result.version
            && self.replicates_delete_marker(key)?
        {
            let version = Version { id, name: VersionName::Own };
            versions::store_delete_marker(self.transaction, object_ref, version, Some(ReplicationStatus::Pending));
        }

        self.usage_change.remove(removed_usage);
        self.usage_change.added.objects += markers_added;
        if current.is_some() {
            self.usage_change.exempt_delete_markers += markers_added;
        }

        if delete_result.is_delete_marker || current.is_some() {
            let kind = if delete_result.is_delete_marker { Kind::MarkerCreated } else { Kind::Deleted };
            self.transaction.record_event(self.bucket, || ObjectEvent::for_version(kind, key, delete_result.version));
        }
        Ok(delete_result)
    }

    /// Deletes a version permanently, if `check_preconditions` accepts it and no lock protects it. With
    /// `bypass_governance`, governance retention is ignored.
    pub fn delete_version(
        &mut self,
        key: &str,
        version_id: ClientVersionId,
        bypass_governance: bool,
        check_preconditions: impl FnOnce(Option<&Object>) -> Result<(), Rejection>,
    ) -> ApplyResult<DeleteResult> {
        let (delete_result, removed_usage) = versions::delete_version(
            self.transaction,
            ObjectRef { bucket: self.bucket, key },
            version_id,
            bypass_governance,
            check_preconditions,
        )?;

        if removed_usage.objects > 0 {
            let version = delete_result.version.filter(|_| self.bucket_state.mode.versioning != Versioning::Never);
            self.transaction.record_event(self.bucket, || ObjectEvent::for_version(Kind::Deleted, key, version));
        }

        self.usage_change.remove(removed_usage);
        Ok(delete_result)
    }

    /// The bytes that the batch has removed from the account's usage so far.
    pub fn freed_bytes(&self) -> u64 {
        self.usage_change.removed.bytes
    }

    /// Applies the side effects that every new object has.
    fn on_new_object(
        &mut self,
        object_ref: ObjectRef<'_>,
        object: &Object,
        content: ContentSource<'_>,
    ) -> ApplyResult<()> {
        self.usage_change.add(Usage { bytes: object.len, objects: 1 });
        let kind = if matches!(content, ContentSource::Upload { .. }) { Kind::UploadCompleted } else { Kind::Put };
        self.transaction.record_event(object_ref.bucket, || ObjectEvent::for_object(kind, object_ref.key, object));
        if let ContentSource::New(body) = content
            && let Err(apply_error) = blobs::store_content(self.transaction, object_ref, object, body)
        {
            // If the quota or capacity is exceeded too, report that instead. Rejections are stored in the replicated
            // state, so all builds must choose the same rejection.
            return self.check_limit(self.usage_change).and(Err(apply_error));
        }

        named_keys::postpone_key_deletion_if_locked(self.transaction, self.bucket_state.owner, object)
    }

    fn check_limit(&self, change: UsageChange) -> ApplyResult<()> {
        match self.limit {
            UsageLimit::QuotaAndCapacity => {
                usage::check_limits(self.transaction, self.bucket, &self.bucket_state, change)
            }
            UsageLimit::AccountQuotaAndCapacity => {
                usage::check_account_quota_and_capacity(self.transaction, &self.bucket_state, change)
            }
            UsageLimit::CapacityOnly => usage::check_capacity(self.transaction, &self.bucket_state, change),
        }
    }
}

/// Adds the version id of the created or changed object to the response, if the bucket is versioned and the version is
/// not `null`.
pub(super) fn with_version_id(versioning: Versioning, object: &Object, response: CommandResponse) -> CommandResponse {
    match object.version().client_version_id() {
        ClientVersionId::Id(version) if versioning != Versioning::Never => {
            CommandResponse::Versioned { version, response: Box::new(response) }
        }
        version @ ClientVersionId::Foreign(_) if response == CommandResponse::Ok => {
            CommandResponse::ImportedVersionChanged(version)
        }
        ClientVersionId::Id(_) | ClientVersionId::Null | ClientVersionId::Foreign(_) => response,
    }
}

/// Returns the attributes of a new object, with the bucket's default retention if the request specifies none.
fn with_default_retention(
    state: &BucketState,
    attributes: VersionAttributes,
    now: Timestamp,
) -> Result<VersionAttributes, Rejection> {
    match state.mode.object_lock {
        None if attributes.retention.is_some() || attributes.has_legal_hold => Err(Rejection::ObjectLockNotEnabled),
        None => Ok(attributes),
        Some(lock) => Ok(VersionAttributes {
            retention: attributes.retention.or(lock.default_retention.map(|default| default.starting_at(now))),
            ..attributes
        }),
    }
}

/// Returns the bucket's default retention if it applies to an object and starts at a `date` that may be wrong.
fn provisional_default(
    transaction: &Transaction<'_>,
    state: &BucketState,
    object: &Object,
    date: Timestamp,
) -> Option<DefaultRetention> {
    let is_unconfirmed = transaction.cell_format >= V16 && is_far_ahead(date, transaction.expiry_time());
    state.mode.object_lock?.default_retention.filter(|_| is_unconfirmed && object.attributes.retention.is_none())
}

/// Returns the [`Object::provisional_retention`] of a replica, which may come from either bucket.
fn provisional_replica_retention(
    transaction: &Transaction<'_>,
    state: &BucketState,
    source: &Object,
) -> Option<DefaultRetention> {
    source.provisional_retention.or(provisional_default(transaction, state, source, source.modified_at))
}

/// Returns the replication status of a new or changed version: pending if a replication rule selects it, otherwise
/// `None`.
fn replication_status(
    transaction: &Transaction<'_>,
    bucket: (BucketId, &BucketState),
    candidate: ReplicationCandidate<'_>,
) -> Result<Option<ReplicationStatus>, StoreError> {
    let rules = replication_rules(transaction, bucket)?;
    Ok(rules.filter(|rules| !rules.destinations(candidate).is_empty()).map(|_| ReplicationStatus::Pending))
}

fn replication_rules(
    transaction: &Transaction<'_>,
    (bucket, state): (BucketId, &BucketState),
) -> Result<Option<ReplicationConfig>, StoreError> {
    if state.mode.versioning != Versioning::Enabled {
        return Ok(None);
    }
    transaction.get(&keys::buckets::replication(bucket))
}
