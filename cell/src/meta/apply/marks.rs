//! Changes the tags, locks and ACL of a version. Nothing else of it changes, and no usage.

use super::{Decision, draft::Draft, locks, named_keys, replicas, usage, versions::At};
use crate::meta::{
    bookkeeping::BucketState,
    command::{Done, ObjectChange, Refusal},
    history::{self, Found},
    keys::{objects, versions},
    record::Object,
    replication::{Selected, Status},
    version::{Marks, Version, VersionName, Versioning},
};
use bulkhead_model::Timestamp;

pub(super) fn change(draft: &mut Draft<'_>, at: At<'_>, name: Option<VersionName>, change: ObjectChange) -> Decision {
    let state = usage::bucket(draft, at.bucket)?;
    let BucketState { mode, owner, .. } = state;
    if mode.object_lock.is_none() && matches!(change, ObjectChange::Retention { .. } | ObjectChange::LegalHold(_)) {
        return Err(Refusal::NoObjectLock.into());
    }
    let current = objects::row(at.bucket, at.key);
    let (row, mut object) = match name {
        None => match draft.get(&current)? {
            Some(object) => (current, object),
            None => {
                let marker = newest_marker(draft, at)?.ok_or(Refusal::NoSuchKey)?;
                return Err(Refusal::IsMarker { version: marker, is_current: false }.into());
            }
        },
        Some(name) => match history::find(draft, at.bucket, at.key, name)?.ok_or(Refusal::NoSuchVersion)? {
            Found::Current(object) => (current, object),
            Found::Old(object) => (versions::object(at.bucket, at.key, object.version().id), object),
            Found::Marker(version) => return Err(Refusal::IsMarker { version, is_current: false }.into()),
        },
    };
    // ACLs are not replicated, nor are objects from before the rules.
    let is_replicated =
        !matches!(change, ObjectChange::Acl(_)) && object.replication.is_some_and(|status| status != Status::Replica);
    set(&mut object.marks, change, draft.time())?;
    if is_replicated {
        object.replication =
            replicas::status(draft, (at.bucket, &state), Selected::object(at.key, &object))?.or(object.replication);
    }
    named_keys::keep_for(draft, owner, &object)?;
    draft.put(row, &object);
    Ok(versioned(mode.versioning, &object, Done::Ok))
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

fn set(marks: &mut Marks, change: ObjectChange, now: Timestamp) -> Result<(), Refusal> {
    match change {
        ObjectChange::Tags(tags) => marks.tags = tags,
        ObjectChange::LegalHold(on) => marks.legal_hold = on,
        ObjectChange::Acl(grants) => marks.acl = grants,
        ObjectChange::Retention { retention, bypass } => {
            locks::check_change(marks.retention, retention, now, bypass)?;
            marks.retention = retention;
        }
    }
    Ok(())
}

/// The delete marker of a key without a current object; `None` when the key has no versions.
pub(super) fn newest_marker(draft: &Draft<'_>, at: At<'_>) -> Decision<Option<Version>> {
    let of_key = versions::versions_of(at.bucket, at.key);
    let Some(row) = draft.first(versions::FAMILY, &of_key, &of_key)? else { return Ok(None) };
    let versions::Kind::Marker(id) = versions::parse(&row)?.1 else { return Ok(None) };
    let is_null = draft.get(&versions::marker(at.bucket, at.key, id))?.is_some_and(|marker| marker.is_null);
    Ok(Some(Version { id, is_null }))
}
