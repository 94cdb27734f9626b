//! Adds versions of a key, and deletes them.
//!
//! The current object is in the family `objects`, so that a GET is one lookup and a listing never meets old versions. All other versions are in the
//! family `versions`. A key without a current object has a delete marker as its newest version, or no versions at all.

use super::At;
use crate::{
    apply::{Decision, blobs, draft::Draft, locks},
    bookkeeping::BucketState,
    command::{Deleted, Refusal},
    history::{self, Found},
    keys::{
        objects,
        versions::{self, Kind},
    },
    record::{Object, Usage},
    restrictions::{ItemKind, is_paused_in},
    version::{Marker, Version, VersionId, VersionName, Versioning},
};

/// The place that a new version takes.
pub(super) struct Place {
    /// `None` in a bucket without versioning.
    pub version: Option<Version>,
    /// Usage of the version that was deleted to make way.
    pub removed: Usage,
}

/// Makes way for a new current version: the one until now is kept, or deleted if it has the same name. Its row in `objects` stays and must be
/// overwritten or deleted.
pub(super) fn make_way(
    draft: &mut Draft<'_>,
    state: &mut BucketState,
    at: At<'_>,
    current: Option<&Object>,
) -> Decision<Place> {
    let versioning = state.mode.versioning;
    let removed = match current {
        Some(current) if versioning == Versioning::Never => {
            return Ok(Place { version: None, removed: release(draft, current, false)? });
        }
        None if versioning == Versioning::Never => return Ok(Place { version: None, removed: Usage::default() }),
        Some(current) if versioning == Versioning::Suspended && current.version().is_null => {
            release(draft, current, false)?
        }
        other => {
            if let Some(current) = other {
                keep(draft, at, current);
            }
            if versioning == Versioning::Suspended { remove_null(draft, at)? } else { Usage::default() }
        }
    };
    state.last_version += 1;
    let id = VersionId::new(draft.time(), state.last_version);
    Ok(Place { version: Some(Version { id, is_null: versioning == Versioning::Suspended }), removed })
}

/// Makes way for a replica with this id, and ensures that later writes get higher ids. Returns whether it is the newest version of its key. If so, the
/// current object has become an old version.
pub(super) fn make_way_for_replica(
    draft: &mut Draft<'_>,
    state: &mut BucketState,
    at: At<'_>,
    id: VersionId,
) -> Decision<bool> {
    if state.mode.versioning != Versioning::Enabled {
        return Err(Refusal::NotImported.into());
    }
    if draft.time() < id.written() {
        return Err(Refusal::ClockBehind.into());
    }
    state.last_version = state.last_version.max(id.number());
    let row = objects::row(at.bucket, at.key);
    let Some(current) = draft.get(&row)? else {
        return Ok(newest_marker(draft, at)?.is_none_or(|marker| marker.id < id));
    };
    let is_newest = current.version().id < id;
    if is_newest {
        keep(draft, at, &current);
        draft.delete(row);
    }
    Ok(is_newest)
}

/// The delete marker of a key without a current object; `None` when the key has no versions.
pub(in crate::apply) fn newest_marker(draft: &Draft<'_>, at: At<'_>) -> Decision<Option<Version>> {
    let of_key = versions::versions_of(at.bucket, at.key);
    let Some(row) = draft.first(versions::FAMILY, &of_key, &of_key)? else { return Ok(None) };
    let Kind::Marker(id) = versions::parse(&row)?.1 else { return Ok(None) };
    let is_null = draft.get(&versions::marker(at.bucket, at.key, id))?.is_some_and(|marker| marker.is_null);
    Ok(Some(Version { id, is_null }))
}

/// Deletes as a DELETE without a version does: the object itself in a bucket without versioning, else by a delete marker. Also returns how many
/// markers were added, and what was removed.
pub(super) fn delete(
    draft: &mut Draft<'_>,
    state: &mut BucketState,
    at: At<'_>,
    current: Option<&Object>,
) -> Decision<(Deleted, u64, Usage)> {
    let Place { version, removed } = make_way(draft, state, at, current)?;
    if current.is_some() {
        draft.delete(objects::row(at.bucket, at.key));
    }
    let Some(version) = version else { return Ok((Deleted::default(), 0, removed)) };
    draft.put(versions::marker(at.bucket, at.key, version.id), &Marker { is_null: version.is_null, replication: None });
    if version.is_null {
        draft.put(versions::null(at.bucket, at.key), &version.id);
    }
    Ok((Deleted { version: Some(version.name()), is_marker: true }, 1, removed))
}

/// Deletes a version for good, if `check` allows it. The next older version may become current. Deleting a version that does not exist succeeds.
pub(super) fn remove(
    draft: &mut Draft<'_>,
    at: At<'_>,
    name: VersionName,
    bypass: bool,
    check: impl FnOnce(Option<&Object>) -> Result<(), Refusal>,
) -> Decision<(Deleted, Usage)> {
    let deleted = |is_marker| Deleted { version: Some(name), is_marker };
    let found = history::find(draft, at.bucket, at.key, name)?;
    // A recovery may have lost the lock of any version in the bucket.
    if matches!(found, Some(Found::Current(_) | Found::Old(_)))
        && is_paused_in(draft.view(), at.bucket, ItemKind::ObjectLocks)?
    {
        return Err(Refusal::Locked { until: None }.into());
    }

    match found {
        None => {
            check(None)?;
            Ok((deleted(false), Usage::default()))
        }
        Some(Found::Current(object)) => {
            check(Some(&object))?;
            let removed = release(draft, &object, bypass)?;
            draft.delete(objects::row(at.bucket, at.key));
            promote(draft, at, &versions::older_than(at.bucket, at.key, object.version().id))?;
            Ok((deleted(false), removed))
        }
        Some(Found::Old(object)) => {
            check(Some(&object))?;
            let removed = release(draft, &object, bypass)?;
            draft.delete(versions::object(at.bucket, at.key, object.version().id));
            forget_null(draft, at, object.version());
            Ok((deleted(false), removed))
        }
        Some(Found::Marker(version)) => {
            check(None)?;
            remove_marker(draft, at, version)?;
            Ok((deleted(true), Usage { bytes: 0, objects: 1 }))
        }
    }
}

/// Deletes a marker. If it was the newest version, the one below becomes current.
fn remove_marker(draft: &mut Draft<'_>, at: At<'_>, version: Version) -> Decision<()> {
    draft.delete(versions::marker(at.bucket, at.key, version.id));
    forget_null(draft, at, version);
    if draft.get(&objects::row(at.bucket, at.key))?.is_none() {
        promote(draft, at, &versions::versions_of(at.bucket, at.key))?;
    }
    Ok(())
}

/// Makes the newest version from `from` on current, if it is an object.
fn promote(draft: &mut Draft<'_>, at: At<'_>, from: &[u8]) -> Decision<()> {
    let of_key = versions::versions_of(at.bucket, at.key);
    let Some(row) = draft.first(versions::FAMILY, from, &of_key)? else { return Ok(()) };
    let Kind::Object(id) = versions::parse(&row)?.1 else { return Ok(()) };
    let row = versions::object(at.bucket, at.key, id);
    if let Some(object) = draft.get(&row)? {
        draft.delete(row);
        forget_null(draft, at, object.version());
        draft.put(objects::row(at.bucket, at.key), &object);
    }
    Ok(())
}

/// Stores the current object among the old versions.
pub(super) fn keep(draft: &mut Draft<'_>, at: At<'_>, object: &Object) {
    let version = object.version();
    draft.put(versions::object(at.bucket, at.key, version.id), object);
    if version.is_null {
        draft.put(versions::null(at.bucket, at.key), &version.id);
    }
}

/// Deletes the `null` version if it is among the old versions.
fn remove_null(draft: &mut Draft<'_>, at: At<'_>) -> Decision<Usage> {
    let null = versions::null(at.bucket, at.key);
    let Some(id) = draft.get(&null)? else { return Ok(Usage::default()) };
    draft.delete(null);
    match history::old(draft, at.bucket, at.key, id)? {
        Some(Found::Old(object) | Found::Current(object)) => {
            let removed = release(draft, &object, false)?;
            draft.delete(versions::object(at.bucket, at.key, id));
            Ok(removed)
        }
        Some(Found::Marker(_)) => {
            draft.delete(versions::marker(at.bucket, at.key, id));
            Ok(Usage { bytes: 0, objects: 1 })
        }
        None => Ok(Usage::default()),
    }
}

fn forget_null(draft: &mut Draft<'_>, at: At<'_>, version: Version) {
    if version.is_null {
        draft.delete(versions::null(at.bucket, at.key));
    }
}

/// Releases the bytes of an object that is deleted for good. Every deletion comes here, so no lock is passed over. Returns what it used.
fn release(draft: &mut Draft<'_>, object: &Object, bypass: bool) -> Decision<Usage> {
    locks::check(&object.marks, draft.time(), bypass)?;
    blobs::release(draft, &object.layout)?;
    Ok(Usage { bytes: object.len, objects: 1 })
}
