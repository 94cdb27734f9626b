//! Keeps the versions that a failover left behind in the account's hidden bucket, and merges them into their own buckets.
//!
//! The account held these versions before the failover, so its quota does not apply. A merge moves a version in one command, without copying its bytes.

use super::{At, Content, Limit, Writer, batch, change_marks, newest_marker, status, versions, with_default_retention};
use crate::{
    apply::{Decision, blobs, buckets, draft::Draft, restrictions, shares, timers, usage},
    bookkeeping::{BlobState, BucketState},
    command::{BucketChange, Condition, ObjectChange, Refusal},
    encryption::BucketEncryption,
    format::V15,
    keys::{self, objects},
    lifecycle::{Expiration, Filter, Rule, TransitionMinimum},
    record::{Bucket, BucketId, Object, Usage},
    replication::Selected,
    restrictions::{gaps_before, replication_history::History},
    unsent::{self, Kept, Locks, Origin},
    version::{BucketMode, ObjectLock, Version, Versioning},
};
use bulkhead_cell_limits::moves::UNSENT_KEPT_DAYS;
use bulkhead_model::{AccountId, ClaimId, Timestamp};
use bytes::Bytes;
use std::ops::RangeInclusive;

/// Creates the account's hidden bucket, unless it has one.
pub(in crate::apply) fn open(draft: &mut Draft<'_>, owner: AccountId) -> Decision<()> {
    if unsent::bucket(draft.view(), owner)?.is_some() {
        return Ok(());
    }
    let created = draft.time();
    let encryption = BucketEncryption::default();
    // Purges and the destruction of KMS keys look for locked versions only in buckets with object lock.
    let mode = BucketMode { object_lock: Some(ObjectLock::default()), ..BucketMode::default() };
    let bucket = Bucket { id: BucketId(0), owner, created, claim: ClaimId(0), location: None, mode, encryption };
    let id = buckets::add(draft, unsent::bucket_name(owner, created, draft.cell.last_bucket), bucket)?;
    let rule = Rule {
        id: "unsent".into(),
        is_enabled: true,
        filter: Filter::default(),
        expiration: Some(Expiration::Days(UNSENT_KEPT_DAYS)),
        noncurrent: None,
        abort_uploads_days: None,
        transitions: Vec::new(),
    };
    let change = BucketChange::Lifecycle { rules: vec![rule], minimum: TransitionMinimum::default() };
    buckets::change(draft, id, change).map(drop)
}

/// Stores a version in the hidden bucket. Its days count from now, but nothing expires until an operator confirms.
pub(in crate::apply) fn keep(
    draft: &mut Draft<'_>,
    (at, state): (At<'_>, BucketState),
    object: Object,
    body: Option<Bytes>,
) -> Decision<()> {
    if !unsent::is_hidden(&state.name) || Kept::parse(at.key).is_none() {
        return Err(Refusal::NotImported.into());
    }
    timers::pause_deletion_of_key(draft, state.owner, &object)?;
    match draft.get(&objects::row(at.bucket, at.key))? {
        Some(known) if known.etag == object.etag => add_locks(draft, at, &known, &object),
        Some(_) => Err(Refusal::NotImported.into()),
        None => batch(draft, (at.bucket, state), Limit::Capacity, |writer| {
            writer.put(at.key, &Condition::default(), object, Content::New(body)).map(drop)
        }),
    }?;

    timers::pause_selected_rules(draft, at.bucket, |_| true)
}

/// Moves a version from the hidden bucket into its own. Does nothing if it is not kept any more.
pub(in crate::apply) fn merge(draft: &mut Draft<'_>, hidden: BucketId, id: &str) -> Decision<()> {
    let state = draft.get(&keys::buckets::state(hidden))?.filter(|state| unsent::is_hidden(&state.name));
    let Some((state, mut object)) = state.zip(draft.get(&objects::row(hidden, id))?) else { return Ok(()) };
    let Kept { bucket, key, origin } = Kept::parse(id).ok_or(Refusal::NotImported)?;
    // Another account may have the name by now.
    let own = draft.get(&keys::buckets::by_name(&bucket))?.filter(|own| own.owner == state.owner);
    let own = own.ok_or(Refusal::NoSuchBucket)?;
    restrictions::objects::inherit_from_earlier_bucket(draft, &bucket, origin.modified)?;
    timers::pause_deletion_of_key(draft, state.owner, &object)?;

    let at = At { bucket: own.id, key: &key };
    let name = state.name.clone();
    let is_last = state.usage.objects == 1;
    batch(draft, (hidden, state), Limit::Capacity, |writer| {
        writer.change.remove(Usage { bytes: object.len, objects: 1 });
        writer.draft.delete(objects::row(hidden, id));
        Ok(())
    })?;
    let known = unsent::version(&*draft, at.bucket, &key, origin.version.id)?;
    if let Some(known) = known.filter(|known| known.etag == object.etag) {
        // The saved version may be the only one that can still be decrypted.
        if origin.has_lost_key && draft.cell_format >= V15 && known.named_key().is_some() {
            return Err(Refusal::NotImported.into());
        }

        // Only a lock was not sent.
        add_locks(draft, at, &known, &object)?;
        if draft.cell_format >= V15 && origin.takes_over_hold(object.marks.legal_hold, &known) {
            change_marks(draft, at, Some(known.version().name()), ObjectChange::LegalHold(true))?;
        }
        blobs::release(draft, &object.layout)?;
    } else {
        hand_over_blobs(draft, at, &object)?;
        let state = usage::bucket(draft, at.bucket)?;
        restrictions::objects::remove_blocked_grants(draft, &state, &mut object.marks, origin.modified)?;
        let kinds = Vec::from_iter(restrictions::objects::possible_losses(&object.marks));
        let failed_over = origin.failed_over.unwrap_or(origin.modified);
        let unseen = gaps_before(draft.view(), state.owner, failed_over)?;
        let since = unseen.iter().map(|gap| *gap.start()).fold(failed_over, Timestamp::min);
        restrictions::objects::restrict_revived(draft, state.owner, &bucket, &kinds, since)?;
        batch(draft, (at.bucket, state), Limit::Capacity, |writer| match writer.state.mode.versioning {
            Versioning::Enabled => insert(writer, at, origin, object),
            Versioning::Never | Versioning::Suspended => overwrite(writer, at, origin, object, &unseen),
        })?;

        // The rules were set or confirmed without this version in mind, and it may already be overdue.
        timers::pause_selected_rules(draft, at.bucket, |_| true)?;
    }
    if is_last {
        buckets::delete(draft, hidden, &name)?;
    }
    Ok(())
}

/// Gives a version its place in the key's history, so that a newer write stays current. A `null` version gets an id.
fn insert(writer: &mut Writer<'_, '_>, at: At<'_>, origin: Origin, object: Object) -> Decision<()> {
    let Origin { version: Version { id, .. }, modified, replica, .. } = origin;
    if unsent::version(&*writer.draft, at.bucket, at.key, id)?.is_some() {
        return Err(Refusal::NotImported.into());
    }
    let marks = with_default_retention(&writer.state, object.marks, modified)?;
    let mut object = Object { modified, version: Some(Version { id, is_null: false }), marks, ..object };
    let selected = Selected::object(at.key, &object);
    let mut pending = status(writer.draft, (at.bucket, &writer.state), selected)?;
    if pending.is_some() && !had_destination(writer, selected, id.written())? {
        pending = None;
    }
    object.replication = replica.or(pending);
    let is_newest = versions::make_way_for_replica(writer.draft, &mut writer.state, at, id)?;
    writer.admit(at, &object, Content::Kept)?;
    if is_newest {
        writer.draft.put(objects::row(at.bucket, at.key), &object);
    } else {
        versions::keep(writer.draft, at, &object);
    }
    Ok(())
}

/// Whether the version was written for one of its bucket's present destinations.
fn had_destination(writer: &Writer<'_, '_>, version: Selected<'_>, written: Timestamp) -> Decision<bool> {
    let Some(rules) = writer.draft.get(&keys::buckets::replication(writer.bucket))? else { return Ok(false) };
    let record = crate::restrictions::of(writer.draft.view(), writer.state.owner)?;
    Ok(!History::new(&record, &writer.state.name, rules).original_destinations(version, written).is_empty())
}

/// Repeats a PUT in a bucket that keeps no history, if what it replaces is certainly older and was known to the cell
/// that accepted the PUT. That cell lacked the writes of the `unseen` periods.
fn overwrite(
    writer: &mut Writer<'_, '_>,
    at: At<'_>,
    origin: Origin,
    object: Object,
    unseen: &[RangeInclusive<Timestamp>],
) -> Decision<()> {
    if !origin.version.is_null {
        return Err(Refusal::NoSuchVersion.into());
    }
    let newest = match writer.draft.get(&objects::row(at.bucket, at.key))? {
        Some(current) => Some(current.modified),
        None => newest_marker(writer.draft, at)?.map(|marker| marker.id.written()),
    };
    let is_unseen = |written| unseen.iter().any(|gap| gap.contains(&written));
    if newest.is_some_and(|newest| newest > origin.modified || Some(newest) >= origin.failed_over || is_unseen(newest))
    {
        return Err(Refusal::PreconditionFailed.into());
    }
    let stored = writer.put(at.key, &Condition::default(), object, Content::Kept)?;
    // The date identifies the object, and lets a newer unsent write replace it.
    if stored.version.is_none() || writer.draft.cell_format >= V15 {
        writer.draft.put(objects::row(at.bucket, at.key), &Object { modified: origin.modified, ..stored });
    }
    Ok(())
}

/// Adds the locks of `other` to those of a stored version.
fn add_locks(draft: &mut Draft<'_>, at: At<'_>, known: &Object, other: &Object) -> Decision<()> {
    let [own, wanted] = [known, other].map(|object| Locks::of(&object.marks, draft.time()));
    let both = own.union(wanted).ok_or(Refusal::Locked { until: own.retention.map(|retention| retention.until) })?;
    let name = Some(known.version().name());
    if both.retention != own.retention {
        // Only for a change from governance to compliance: the new retention covers the old one.
        change_marks(draft, at, name, ObjectChange::Retention { retention: both.retention, bypass: true })?;
    }
    if both.legal_hold != own.legal_hold {
        change_marks(draft, at, name, ObjectChange::LegalHold(true))?;
    }
    Ok(())
}

/// Repair finds the account and the key of a blob by these rows.
fn hand_over_blobs(draft: &mut Draft<'_>, at: At<'_>, object: &Object) -> Decision<()> {
    for (blob, _) in shares::blobs(&object.layout) {
        let row = keys::blobs::row(blob);
        if let Some(BlobState::Named { len, chunk_bytes, .. }) = draft.get(&row)? {
            draft.put(row, &BlobState::Named { bucket: at.bucket, key: at.key.to_owned(), len, chunk_bytes });
        }
    }
    Ok(())
}
