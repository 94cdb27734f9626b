//! Changes the tags, locks and ACL of a version, for its owner or for the source of a replica. Usage does not change.

use super::{At, named_keys, newest_marker, status, versioned, with_default_retention};
use crate::{
    apply::{Decision, draft::Draft, locks, restrictions, usage},
    bookkeeping::BucketState,
    command::{Done, ObjectChange, Refusal},
    format::V15,
    history::{self, Found},
    keys::{Row, objects, versions},
    notification::{Kind, ObjectEvent},
    record::Object,
    replication::{Selected, Status, tags_digest},
    restrictions::ItemKind,
    unsent::Locks,
    version::{Marks, VersionName},
};
use bulkhead_model::Timestamp;

/// How the legal hold of a replica follows its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::apply) enum Holds {
    /// The source can remove only a hold that it has placed itself.
    ByOrigin,
    /// The source's value replaces the replica's. Commands of format 13 mean this.
    Overwritten,
}

impl Holds {
    /// The status of a replica whose legal hold is that of its source.
    pub(super) fn status(self, legal_hold: bool) -> Status {
        if self == Self::ByOrigin && legal_hold { Status::HeldReplica } else { Status::Replica }
    }
}

/// Makes a change that the bucket's owner has requested.
pub(in crate::apply) fn change_marks(
    draft: &mut Draft<'_>,
    at: At<'_>,
    name: Option<VersionName>,
    change: ObjectChange,
) -> Decision {
    let state = usage::bucket(draft, at.bucket)?;
    if state.mode.object_lock.is_none() && matches!(change, ObjectChange::Retention { .. } | ObjectChange::LegalHold(_))
    {
        return Err(Refusal::NoObjectLock.into());
    }
    let found = match name {
        None => match draft.get(&objects::row(at.bucket, at.key))? {
            Some(object) => Found::Current(object),
            None => Found::Marker(newest_marker(draft, at)?.ok_or(Refusal::NoSuchKey)?),
        },
        Some(name) => history::find(draft, at.bucket, at.key, name)?.ok_or(Refusal::NoSuchVersion)?,
    };
    let version = found.version();
    let (row, mut object) = with_row(at, found).ok_or(Refusal::IsMarker { version, is_current: false })?;
    if change == ObjectChange::Restore {
        for kind in [Kind::RestoreRequested, Kind::RestoreCompleted] {
            draft.note(at.bucket, || ObjectEvent::of_object(kind, at.key, &object));
        }
        return Ok(versioned(state.mode.versioning, &object, Done::Ok));
    }
    // ACLs are not replicated, nor are objects from before the rules.
    let is_replicated =
        !matches!(change, ObjectChange::Acl(_)) && object.replication.is_some_and(|status| !status.is_replica());
    if let Some(status) = object.replication.as_mut().filter(|status| status.is_replica()) {
        // The hold or the tags are the owner's from now on.
        let takes_over_hold = status.is_held_by_source() && change == ObjectChange::LegalHold(true);
        restrictions::objects::track(draft, &state, takes_over_hold.then_some(ItemKind::ObjectProtection))?;
        let is_held_by_source = status.is_held_by_source() && !matches!(change, ObjectChange::LegalHold(_));
        let is_retagged = matches!(change, ObjectChange::Tags(_)) && draft.cell_format >= V15;
        let source_tags = status.source_tags().or(is_retagged.then(|| tags_digest(&object.marks.tags)));
        *status = Status::of_replica(is_held_by_source, source_tags);
    }
    let before = object.marks.clone();
    restrictions::objects::track_unseen(draft, &state, &change)?;
    set(&mut object.marks, change, draft.time())?;
    if is_replicated {
        object.replication =
            status(draft, (at.bucket, &state), Selected::object(at.key, &object))?.or(object.replication);
        // If a recovery lost this hold, replicating the version's tags would remove the replica's hold as well.
        let is_newly_held = object.marks.legal_hold && !before.legal_hold;
        restrictions::objects::track(draft, &state, is_newly_held.then_some(ItemKind::ObjectTags))?;
    }
    store(draft, (at, &state), row, &object, &before)?;
    Ok(versioned(state.mode.versioning, &object, Done::Ok))
}

/// Gives an existing replica the tags and locks of its source, as far as its own locks allow.
pub(in crate::apply) fn update_replica(
    draft: &mut Draft<'_>,
    (at, state): (At<'_>, &BucketState),
    found: Found,
    source: Object,
    holds: Holds,
) -> Decision<()> {
    let Marks { tags, retention, legal_hold, .. } = with_default_retention(state, source.marks, source.modified)?;
    let (row, mut replica) = with_row(at, found).ok_or(Refusal::NotImported)?;
    let Some(status) = replica.replication.filter(|status| status.is_replica() && replica.etag == source.etag) else {
        return Err(Refusal::NotImported.into());
    };
    let now = draft.time();
    let before = replica.marks.clone();
    let unchanged_tags = status.source_tags().filter(|digest| *digest == tags_digest(&tags));
    if unchanged_tags.is_none() {
        set(&mut replica.marks, ObjectChange::Tags(tags), now)?;
    }
    match set(&mut replica.marks, ObjectChange::Retention { retention, bypass: false }, now) {
        // The replica keeps a retention that the source's would shorten.
        Ok(()) | Err(Refusal::Locked { .. }) => {}
        Err(refusal) => return Err(refusal.into()),
    }
    let is_held_by_owner = replica.marks.legal_hold && !status.is_held_by_source();
    if !is_held_by_owner || holds == Holds::Overwritten {
        set(&mut replica.marks, ObjectChange::LegalHold(legal_hold), now)?;
    }
    let is_held_by_source = !is_held_by_owner && holds.status(legal_hold).is_held_by_source();
    replica.replication = Some(Status::of_replica(is_held_by_source, unchanged_tags));
    store(draft, (at, state), row, &replica, &before)
}

fn set(marks: &mut Marks, change: ObjectChange, now: Timestamp) -> Result<(), Refusal> {
    match change {
        ObjectChange::Tags(tags) => marks.tags = tags,
        ObjectChange::LegalHold(on) => marks.legal_hold = on,
        ObjectChange::Acl(grants) => marks.acl = grants,
        ObjectChange::Restore => {}
        ObjectChange::Retention { retention, bypass } => {
            locks::check_change(marks.retention, retention, now, bypass)?;
            marks.retention = retention;
        }
    }
    Ok(())
}

fn store(
    draft: &mut Draft<'_>,
    (at, state): (At<'_>, &BucketState),
    row: Row<Object>,
    object: &Object,
    before: &Marks,
) -> Decision<()> {
    named_keys::keep_for(draft, state.owner, object)?;
    restrictions::objects::track(draft, state, restrictions::objects::differences(before, &object.marks))?;
    if !Locks::of(before, draft.time()).covers(Locks::of(&object.marks, draft.time())) {
        restrictions::objects::track(draft, state, [ItemKind::ObjectProtection])?;
    }
    draft.put(row, object);
    let Marks { tags, retention, acl, .. } = &object.marks;
    for (has_changed, kind) in [
        (*tags != before.tags, if tags.is_empty() { Kind::TagsDeleted } else { Kind::TagsPut }),
        (*retention != before.retention, Kind::RetentionPut),
        (*acl != before.acl, Kind::AclPut),
    ] {
        if has_changed {
            draft.note(at.bucket, || ObjectEvent::of_object(kind, at.key, object));
        }
    }
    Ok(())
}

/// An object with the row that it is in; `None` for a delete marker.
pub(in crate::apply) fn with_row(at: At<'_>, found: Found) -> Option<(Row<Object>, Object)> {
    match found {
        Found::Current(object) => Some((objects::row(at.bucket, at.key), object)),
        Found::Old(object) => Some((versions::object(at.bucket, at.key, object.version().id), object)),
        Found::Marker(_) => None,
    }
}
