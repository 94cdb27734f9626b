//! Marks new versions for replication, keeps the queues of those that wait, and stores versions that come from other buckets and from backups.

use super::{
    Decision, blobs,
    draft::Draft,
    encryption::check_key,
    locks, marks, named_keys,
    objects::with_default_retention,
    usage::{self, Change},
    versions::{self, At, Place},
};
use crate::meta::{
    bookkeeping::BucketState,
    command::{Done, Refusal},
    format::{self, FORMAT_OF_REPLICAS},
    history::{self, Found},
    keys::{self, Row, objects, queues, versions::Kind},
    record::{BucketId, Object, Usage},
    replication::{self, Received, ReplicaCommand, Selected, Settlement, Status},
    version::{Marker, Marks, Version, VersionId, VersionName, Versioning},
};
use bulkhead_model::Timestamp;
use bulkhead_replica::{Family, StoreError};
use bytes::Bytes;

pub(super) fn run(draft: &mut Draft<'_>, command: ReplicaCommand) -> Decision {
    // Bytes of another cell that cannot be read are refused. They must not stop this cell, as its own would.
    let read = |object: Bytes| format::decode::<Object>(&object).map_err(|_| Refusal::NotImported);
    match command {
        ReplicaCommand::Receive { bucket, key, version } => {
            let (at, state) = (At { bucket, key: &key }, usage::bucket(draft, bucket)?);
            match version {
                Received::Replica { object, body } => replica(draft, (at, &state), read(object)?, body)?,
                Received::Marker(id) => marker(draft, (at, &state), id)?,
                Received::Restored { object, body, began } => restored(draft, (at, state), read(object)?, body, began)?,
            }
        }
        ReplicaCommand::Settle { bucket, versions } => {
            versions.iter().try_for_each(|settlement| settle(draft, bucket, settlement))?;
        }
    }
    Ok(Done::Ok)
}

/// The status of a version that is new or has changed: pending, if a rule selects it.
pub(super) fn status(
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

/// Whether a version of this id is newer than all of its key. Makes sure that later writes here get higher ids.
fn place(draft: &mut Draft<'_>, (at, state): (At<'_>, &BucketState), id: VersionId, change: Change) -> Decision<bool> {
    if state.mode.versioning != Versioning::Enabled {
        return Err(Refusal::NotImported.into());
    }
    if draft.time() < id.written() {
        return Err(Refusal::ClockBehind.into());
    }
    let newest = match draft.get(&objects::row(at.bucket, at.key))? {
        Some(current) => Some(current.version().id),
        None => marks::newest_marker(draft, at)?.map(|marker| marker.id),
    };
    let state = BucketState { last_version: state.last_version.max(id.number()), ..state.clone() };
    usage::charge(draft, at.bucket, &state, change)?;
    Ok(newest.is_none_or(|newest| newest < id))
}

fn replica(
    draft: &mut Draft<'_>,
    (at, state): (At<'_>, &BucketState),
    object: Object,
    body: Option<Bytes>,
) -> Decision<()> {
    let Some(Version { id, is_null: false }) = object.version else { return Err(Refusal::NotImported.into()) };
    let marks = with_default_retention(state, object.marks.clone(), object.modified)?;
    if let Some(found) = history::find(draft, at.bucket, at.key, VersionName::Id(id))? {
        let (row, mut known) = with_row(at, found).ok_or(Refusal::NotImported)?;
        if (known.replication, known.etag) != (Some(Status::Replica), object.etag) {
            return Err(Refusal::NotImported.into());
        }
        // A lock of the replica is never shortened.
        let may_change = locks::check_change(known.marks.retention, marks.retention, draft.time(), false).is_ok();
        let retention = if may_change { marks.retention } else { known.marks.retention };
        known.marks = Marks { retention, acl: known.marks.acl, ..marks };
        named_keys::keep_for(draft, state.owner, &known)?;
        draft.put(row, &known);
        return Ok(());
    }
    check_key(draft, state.owner, object.encryption.as_ref())?;
    let object = Object { marks, replication: Some(Status::Replica), ..object };
    let added = Usage { bytes: object.len, objects: 1 };
    let is_newest = place(draft, (at, state), id, Change { added, ..Change::default() })?;
    blobs::keep(draft, at, &object, body)?;
    named_keys::keep_for(draft, state.owner, &object)?;
    if is_newest {
        retire_current(draft, at)?;
        draft.put(objects::row(at.bucket, at.key), &object);
    } else {
        versions::keep(draft, at, &object);
    }
    Ok(())
}

fn marker(draft: &mut Draft<'_>, (at, state): (At<'_>, &BucketState), id: VersionId) -> Decision<()> {
    if history::find(draft, at.bucket, at.key, VersionName::Id(id))?.is_some() {
        return Ok(());
    }
    let added = Usage { bytes: 0, objects: 1 };
    if place(draft, (at, state), id, Change { added, ..Change::default() })? {
        retire_current(draft, at)?;
    }
    draft.put(keys::versions::marker(at.bucket, at.key, id), &Marker::default());
    Ok(())
}

/// Makes the current object an old version.
fn retire_current(draft: &mut Draft<'_>, at: At<'_>) -> Decision<()> {
    if let Some(current) = draft.get(&objects::row(at.bucket, at.key))? {
        versions::keep(draft, at, &current);
        draft.delete(objects::row(at.bucket, at.key));
    }
    Ok(())
}

fn restored(
    draft: &mut Draft<'_>,
    (at, mut state): (At<'_>, BucketState),
    object: Object,
    body: Option<Bytes>,
    began: Timestamp,
) -> Decision<()> {
    let row = objects::row(at.bucket, at.key);
    let current = draft.get(&row)?;
    let written = match &current {
        Some(current) => Some(current.modified),
        None => marks::newest_marker(draft, at)?.map(|marker| marker.id.written()),
    };
    if written >= Some(began) {
        return Ok(());
    }
    check_key(draft, state.owner, object.encryption.as_ref())?;
    let marks = Marks { tags: object.marks.tags.clone(), ..Marks::default() };
    let marks = with_default_retention(&state, marks, draft.time())?;
    let Place { version, removed } = versions::make_way(draft, &mut state, at, current.as_ref())?;
    let added = Usage { bytes: object.len, objects: 1 };
    usage::charge(draft, at.bucket, &state, Change { added, removed, ..Change::default() })?;
    let mut object = Object { modified: draft.time(), version, marks, ..object };
    object.replication = status(draft, (at.bucket, &state), Selected::object(at.key, &object))?;
    blobs::keep(draft, at, &object, body)?;
    named_keys::keep_for(draft, state.owner, &object)?;
    draft.put(row, &object);
    Ok(())
}

/// An object with the row that it is in; `None` for a delete marker.
fn with_row(at: At<'_>, found: Found) -> Option<(Row<Object>, Object)> {
    match found {
        Found::Current(object) => Some((objects::row(at.bucket, at.key), object)),
        Found::Old(object) => Some((keys::versions::object(at.bucket, at.key, object.version().id), object)),
        Found::Marker(_) => None,
    }
}

fn settle(draft: &mut Draft<'_>, bucket: BucketId, settlement: &Settlement) -> Decision<()> {
    let Settlement { key, version, revision, status } = settlement;
    let Some(found) = history::find(draft, bucket, key, VersionName::Id(*version))? else { return Ok(()) };
    let Some((row, object)) = with_row(At { bucket, key }, found) else {
        let row = keys::versions::marker(bucket, key, *version);
        if draft.get(&row)?.is_some_and(|marker| marker.replication.is_some()) {
            draft.put(row, &Marker { is_null: false, replication: status.filter(|status| status.waits()) });
        }
        return Ok(());
    };
    if object.replication.is_some_and(Status::waits) && replication::revision(&object.marks) == *revision {
        draft.put(row, &Object { replication: *status, ..object });
    }
    Ok(())
}

/// Brings the queues up to what the command has changed, whatever command that is. Costs no read in a cell that has never had a status.
pub(super) fn index(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    let (mut gone, mut new, mut is_used) = (Vec::new(), Vec::new(), draft.cell.replicates);
    for ((family, key), value) in draft.writes() {
        if *family != objects::FAMILY && *family != keys::versions::FAMILY {
            continue;
        }
        if let Some(row) = queued(*family, key, value.as_deref())? {
            new.push(row);
            is_used = true;
        }
        if draft.cell.replicates {
            gone.extend(queued(*family, key, draft.stored(*family, key)?.as_deref())?);
        }
    }
    draft.cell.replicates = is_used;
    gone.into_iter().for_each(|row| draft.delete(row));
    new.into_iter().for_each(|row| draft.put(row, &()));
    Ok(())
}

/// The row in a queue that a version with this value has.
fn queued(family: Family, row: &[u8], value: Option<&[u8]>) -> Result<Option<Row<()>>, StoreError> {
    let Some(value) = value.filter(|value| value.first() >= Some(&FORMAT_OF_REPLICAS)) else { return Ok(None) };
    let (bucket, key, kind) = keys::version_row(family, row)?;
    let (id, status) = match kind {
        Some(Kind::Null) => return Ok(None),
        Some(Kind::Marker(id)) => (id, format::decode::<Marker>(value)?.replication),
        Some(Kind::Object(_)) | None => {
            let object: Object = format::decode(value)?;
            (object.version().id, object.replication)
        }
    };
    Ok(status.filter(|status| status.waits()).map(|status| queues::row(bucket, status == Status::Failed, &key, id)))
}
