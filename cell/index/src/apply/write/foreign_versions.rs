//! Adds the versions of a [bucket import](crate::bucket_import), which keep the id and the date that another service
//! gave them.

use super::{BucketWriter, ContentSource, ObjectRef, replication_status, versions};
use crate::{
    apply::ApplyResult,
    bucket_import::VersionOrigin,
    command::{BucketModeConflict, DeleteResult, Rejection},
    keys::objects,
    record::{Object, Usage},
    replication::{ReplicationCandidate, ReplicationStatus},
    version::{ClientVersionId, Version, VersionId, VersionName, Versioning},
    version_lookup,
};

/// A foreign id with a greater number cannot become a version's own id, because the bucket's counter could overflow.
const VERSION_NUMBER_MAX: u64 = 1 << 48;

impl BucketWriter<'_, '_> {
    /// Makes an imported object the current version of its key. The bucket's default retention does not apply.
    pub(super) fn put_imported(
        &mut self,
        key: &str,
        object: Object,
        content: ContentSource<'_>,
        origin: VersionOrigin,
    ) -> ApplyResult<Object> {
        let has_lock = object.attributes.retention.is_some() || object.attributes.has_legal_hold;
        if has_lock && self.bucket_state.mode.object_lock.is_none() {
            return Err(Rejection::ObjectLockNotEnabled.into());
        }

        let version = self.prepare_imported_version(key, origin)?;
        let etag = origin.etag.unwrap_or(object.etag);
        let mut object =
            Object { modified_at: origin.modified_at, etag, version, provisional_retention: None, ..object };
        object.replication_status =
            self.imported_replication_status(object.version(), ReplicationCandidate::object(key, &object))?;

        self.on_new_object(ObjectRef { bucket: self.bucket, key }, &object, content)?;
        self.transaction.put(objects::row(self.bucket, key), &object);
        Ok(object)
    }

    /// Makes an imported delete marker the newest version of its key.
    pub fn put_imported_delete_marker(&mut self, key: &str, origin: VersionOrigin) -> ApplyResult<DeleteResult> {
        let version = self.prepare_imported_version(key, origin)?;
        let version = version.ok_or(Rejection::BucketModeConflict(BucketModeConflict::ImportWithoutVersioning))?;
        let status = self.imported_replication_status(version, ReplicationCandidate::DeleteMarker { key })?;

        versions::store_delete_marker(self.transaction, ObjectRef { bucket: self.bucket, key }, version, status);
        self.usage_change.add(Usage { bytes: 0, objects: 1 });
        Ok(DeleteResult { version: Some(version.client_version_id()), is_delete_marker: true })
    }

    /// Deletes a version that has the same id, and makes the current object noncurrent. Returns the new version, or
    /// `None` in a bucket without versioning.
    fn prepare_imported_version(&mut self, key: &str, origin: VersionOrigin) -> ApplyResult<Option<Version>> {
        let object_ref = ObjectRef { bucket: self.bucket, key };
        let is_versioned = self.bucket_state.mode.versioning != Versioning::Never;
        if !is_versioned && origin.version_id != ClientVersionId::Null {
            return Err(Rejection::BucketModeConflict(BucketModeConflict::ImportWithoutVersioning).into());
        }
        if origin.modified_at > self.transaction.time() {
            return Err(Rejection::ClockBehind.into());
        }

        let existing = version_lookup::find_version(self.transaction, self.bucket, key, origin.version_id)?;
        if existing.is_some_and(|existing| existing.version().client_version_id() == origin.version_id) {
            self.delete_version(key, origin.version_id, false, |_| Ok(()))?;
        }
        if !is_versioned {
            return Ok(None);
        }

        let current_row = objects::row(self.bucket, key);
        let newest_version = match self.transaction.get(&current_row)? {
            Some(current) => {
                versions::store_noncurrent(self.transaction, object_ref, &current);
                self.transaction.delete(current_row);
                Some(current.version())
            }
            None => versions::newest_delete_marker(self.transaction, object_ref)?,
        };

        let version = self.choose_version(origin, newest_version.map_or(VersionId(0), |version| version.id));
        self.bucket_state.version_counter = self.bucket_state.version_counter.max(version.id.number());
        Ok(Some(version))
    }

    /// Chooses an internal id that sorts after `newest_id`, and before the ids of all later writes. An id from another
    /// Bulkhead is usually such an id. It is then used as it is, so that it cannot be confused with a different
    /// version's internal id.
    fn choose_version(&self, origin: VersionOrigin, newest_id: VersionId) -> Version {
        if let ClientVersionId::Id(id) = origin.version_id
            && id > newest_id
            && id.number() <= VERSION_NUMBER_MAX
            && id.written_at() <= self.transaction.time()
            && id.written_at().unix_seconds() == origin.modified_at.unix_seconds()
        {
            return Version { id, name: VersionName::Own };
        }

        let written_at = origin.modified_at.max(newest_id.written_at());
        let id = VersionId::new(written_at, self.bucket_state.version_counter + 1);
        Version { id, name: origin.version_id.to_name() }
    }

    /// Queues the version for replication, which starts when the import is finished.
    fn imported_replication_status(
        &self,
        version: Version,
        candidate: ReplicationCandidate<'_>,
    ) -> ApplyResult<Option<ReplicationStatus>> {
        let status = replication_status(self.transaction, (self.bucket, &self.bucket_state), candidate)?;
        Ok(status.filter(|_| !version.is_null()))
    }
}
