//! The one path by which versions are added to a bucket, changed and deleted.
//!
//! Tenants' requests, lifecycle rules, replication, rewinds, restores and imports all use [`batch`] and [`change_marks`]. The guards and side effects are private to this
//! module, so no caller can leave one out: object lock, default retention, the account's key, quota and capacity, usage, references to blobs, the
//! replication status, events, and the delay of a named key's deletion. Undo records and change feeds are derived later from the rows that a command wrote.

mod marks;
mod mirror;
mod named_keys;
pub(super) mod transitions;
pub(super) mod unsent;
mod versions;

use super::{
    Decision, Stop, blobs, condition,
    draft::Draft,
    encryption::check_key,
    restrictions, shares, sharing,
    usage::{self, Change},
};
use crate::{
    bookkeeping::BucketState,
    command::{Condition, Deleted, Done, Refusal},
    format::V15,
    history::{self, Found},
    keys::{self, objects},
    notification::{Kind, ObjectEvent},
    record::{BucketId, Object, Usage},
    replication::{Selected, Status},
    sharing::References,
    version::{Marker, Marks, VersionId, VersionName, Versioning},
};
use bulkhead_model::Timestamp;
use bulkhead_replica::StoreError;
use bytes::Bytes;
pub(super) use marks::{Holds, change_marks, update_replica, with_row};
pub(super) use mirror::unreadable;
use versions::Place;
pub(super) use versions::newest_marker;

/// A key of a bucket.
#[derive(Debug, Clone, Copy)]
pub(super) struct At<'c> {
    pub bucket: BucketId,
    pub key: &'c str,
}

/// The bound that a batch must stay within.
#[derive(Debug, Clone, Copy)]
pub(super) enum Limit {
    /// The account's quota and the cell's capacity.
    Quota,
    /// Only the cell's capacity, for objects that the account has held before.
    Capacity,
}

/// Where the bytes of a new version come from.
pub(super) enum Content<'c> {
    /// New blobs, or this inline body.
    New(Option<Bytes>),
    /// The parts of an upload that ends with this write. All its parts together have this size.
    Upload { part_bytes: u64 },
    /// Existing blobs of the account, and perhaps new packs.
    Shared(&'c References),
    /// The blobs of an undo record.
    Recorded,
    /// The blobs of a version that leaves the account's hidden bucket with this write.
    Kept,
}

/// Whether the bucket's replication rules apply to a delete marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replicate {
    ByRules,
    Never,
}

/// Writes to one bucket. Exists only inside [`batch`].
pub(super) struct Writer<'w, 'd> {
    draft: &'w mut Draft<'d>,
    bucket: BucketId,
    state: BucketState,
    limit: Limit,
    change: Change,
}

/// Runs some writes to a bucket, and counts their usage. Refused if together they exceed `limit`.
pub(super) fn batch<T>(
    draft: &mut Draft<'_>,
    (bucket, state): (BucketId, BucketState),
    limit: Limit,
    write: impl FnOnce(&mut Writer<'_, '_>) -> Decision<T>,
) -> Decision<T> {
    let mut writer = Writer { draft, bucket, state, limit, change: Change::default() };
    let done = write(&mut writer)?;
    writer.check_room(writer.change)?;
    usage::count(writer.draft, bucket, &writer.state, writer.change)?;
    Ok(done)
}

impl Writer<'_, '_> {
    /// Makes an object the current version of its key. Sets its date, version and replication status, and returns it as stored.
    pub fn put(&mut self, key: &str, condition: &Condition, object: Object, content: Content<'_>) -> Decision<Object> {
        let at = At { bucket: self.bucket, key };
        let row = objects::row(self.bucket, key);
        let now = self.draft.time();
        match content {
            Content::New(_) => check_key(self.draft, self.state.owner, object.encryption.as_ref())?,
            Content::Kept => {}
            Content::Upload { part_bytes } => {
                self.change.remove(Usage { bytes: part_bytes, objects: 0 });
                self.change.uploads_removed += 1;
            }
            // Before the current object is released, because it may have the same blobs.
            Content::Recorded => shares::add_row(self.draft, self.bucket, &object)?,
            Content::Shared(references) => {
                check_key(self.draft, self.state.owner, object.encryption.as_ref())?;
                sharing::reference_object(self.draft, (self.state.owner, at), &object, references)?;
            }
        }
        let current = self.draft.get(&row)?;
        condition::check(condition, current.as_ref().map(|current| current.etag))?;
        let marks = with_default_retention(&self.state, object.marks, now)?;
        let Place { version, removed } = versions::make_way(self.draft, &mut self.state, at, current.as_ref())?;
        self.change.remove(removed);
        let mut object = Object { modified: now, version, marks, ..object };
        if let Some(current) = current.as_ref().filter(|_| !matches!(content, Content::Kept)) {
            restrictions::objects::track_overwrite(self.draft, self.bucket, &self.state, current, &object)?;
        }
        object.replication = status(self.draft, (self.bucket, &self.state), Selected::object(key, &object))?;
        self.admit(at, &object, content)?;
        self.draft.put(row, &object);
        Ok(object)
    }

    /// Runs a write of a rewind or restore. With suspended versioning, it would replace a noncurrent `null` version,
    /// and gets a version id instead.
    pub fn keeping_history<T>(&mut self, key: &str, write: impl FnOnce(&mut Self) -> Decision<T>) -> Decision<T> {
        let versioning = self.state.mode.versioning;
        if versioning == Versioning::Suspended
            && self.draft.cell_format >= V15
            && let Some(Found::Old(_)) = history::find(self.draft, self.bucket, key, VersionName::Null)?
        {
            self.state.mode.versioning = Versioning::Enabled;
        }

        let result = write(self);
        self.state.mode.versioning = versioning;
        result
    }

    /// Adds a version of another bucket. It keeps its id and date, which decide its place in the key's history.
    pub fn put_replica(&mut self, key: &str, object: Object, body: Option<Bytes>, holds: Holds) -> Decision<()> {
        let at = At { bucket: self.bucket, key };
        let marks = with_default_retention(&self.state, object.marks, object.modified)?;
        let object = Object { replication: Some(holds.status(marks.legal_hold)), marks, ..object };
        check_key(self.draft, self.state.owner, object.encryption.as_ref())?;
        let is_newest = versions::make_way_for_replica(self.draft, &mut self.state, at, object.version().id)?;
        self.admit(at, &object, Content::New(body))?;
        if is_newest {
            self.draft.put(objects::row(self.bucket, key), &object);
        } else {
            versions::keep(self.draft, at, &object);
        }
        Ok(())
    }

    /// Adds a delete marker of another bucket, which keeps its id.
    pub fn put_replica_marker(&mut self, key: &str, id: VersionId) -> Decision<()> {
        versions::make_way_for_replica(self.draft, &mut self.state, At { bucket: self.bucket, key }, id)?;
        self.change.add(Usage { bytes: 0, objects: 1 });
        self.draft.put(keys::versions::marker(self.bucket, key, id), &Marker::default());
        self.draft.note(self.bucket, || ObjectEvent::of_version(Kind::MarkerCreated, key, Some(VersionName::Id(id))));
        Ok(())
    }

    /// Deletes like a DELETE without a version id, if `check` accepts the current object.
    pub fn delete(
        &mut self,
        key: &str,
        replicate: Replicate,
        check: impl FnOnce(Option<&Object>) -> Result<(), Refusal>,
    ) -> Decision<Deleted> {
        let at = At { bucket: self.bucket, key };
        let current = self.draft.get(&objects::row(self.bucket, key))?;
        check(current.as_ref())?;
        if current.is_none() && self.state.mode.versioning != Versioning::Never {
            let mut with_marker = self.change;
            with_marker.added.objects += 1;
            if let Err(Stop::Refused(refusal)) = self.check_room(with_marker) {
                // Without room, a repeated deletion returns the existing marker.
                let marker = newest_marker(self.draft, at)?.ok_or(refusal)?;
                return Ok(Deleted { version: Some(marker.name()), is_marker: true });
            }
        }
        let (deleted, markers, removed) = versions::delete(self.draft, &mut self.state, at, current.as_ref())?;
        if replicate == Replicate::ByRules
            && let Some(VersionName::Id(id)) = deleted.version
            && let replication @ Some(_) = status(self.draft, (self.bucket, &self.state), Selected::Marker { key })?
        {
            self.draft.put(keys::versions::marker(self.bucket, key, id), &Marker { is_null: false, replication });
        }
        self.change.remove(removed);
        self.change.added.objects += markers;
        if current.is_some() {
            self.change.hiding += markers;
        }
        if deleted.is_marker || current.is_some() {
            let kind = if deleted.is_marker { Kind::MarkerCreated } else { Kind::Deleted };
            self.draft.note(self.bucket, || ObjectEvent::of_version(kind, key, deleted.version));
        }
        Ok(deleted)
    }

    /// Deletes a version permanently, if `check` accepts it and no lock protects it. With `bypass`, governance retention is ignored.
    pub fn remove(
        &mut self,
        key: &str,
        name: VersionName,
        bypass: bool,
        check: impl FnOnce(Option<&Object>) -> Result<(), Refusal>,
    ) -> Decision<Deleted> {
        let (deleted, removed) = versions::remove(self.draft, At { bucket: self.bucket, key }, name, bypass, check)?;
        if removed.objects > 0 {
            let version = deleted.version.filter(|_| self.state.mode.versioning != Versioning::Never);
            self.draft.note(self.bucket, || ObjectEvent::of_version(Kind::Deleted, key, version));
        }
        self.change.remove(removed);
        Ok(deleted)
    }

    /// The bytes that the batch has removed from the account's usage so far.
    pub fn freed(&self) -> u64 {
        self.change.removed.bytes
    }

    /// The side effects of every new object.
    fn admit(&mut self, at: At<'_>, object: &Object, content: Content<'_>) -> Decision<()> {
        self.change.add(Usage { bytes: object.len, objects: 1 });
        let kind = if matches!(content, Content::Upload { .. }) { Kind::UploadCompleted } else { Kind::Put };
        self.draft.note(at.bucket, || ObjectEvent::of_object(kind, at.key, object));
        if let Content::New(body) = content
            && let Err(stop) = blobs::keep(self.draft, at, object, body)
        {
            // A lack of room takes precedence. Refusals are recorded, so all builds must choose the same one.
            return self.check_room(self.change).and(Err(stop));
        }
        named_keys::keep_for(self.draft, self.state.owner, object)
    }

    fn check_room(&self, change: Change) -> Decision<()> {
        match self.limit {
            Limit::Quota => usage::check(self.draft, &self.state, change),
            Limit::Capacity => usage::within_capacity(self.draft, &self.state, change),
        }
    }
}

/// Adds the id of the version that a command made or changed, if its bucket shows version ids.
pub(super) fn versioned(versioning: Versioning, object: &Object, done: Done) -> Done {
    match object.version().name() {
        VersionName::Id(version) if versioning != Versioning::Never => {
            Done::Versioned { version, done: Box::new(done) }
        }
        VersionName::Id(_) | VersionName::Null => done,
    }
}

/// The marks of a new object, with the bucket's default retention if none is stated.
fn with_default_retention(state: &BucketState, marks: Marks, now: Timestamp) -> Result<Marks, Refusal> {
    match state.mode.object_lock {
        None if marks.retention.is_some() || marks.legal_hold => Err(Refusal::NoObjectLock),
        None => Ok(marks),
        Some(lock) => {
            Ok(Marks { retention: marks.retention.or(lock.default.map(|default| default.from(now))), ..marks })
        }
    }
}

/// The replication status of a version that is new or has changed: pending, if a rule selects it.
fn status(
    draft: &Draft<'_>,
    (bucket, state): (BucketId, &BucketState),
    version: Selected<'_>,
) -> Result<Option<Status>, StoreError> {
    if state.mode.versioning != Versioning::Enabled {
        return Ok(None);
    }
    let rules = draft.get(&keys::buckets::replication(bucket))?;
    Ok(rules.filter(|rules| !rules.destinations(version).is_empty()).map(|_| Status::Pending))
}
