//! Stores versions that come from other buckets and from backups, and records the results of replication.

use super::{
    Decision,
    draft::Draft,
    restrictions, usage,
    write::{self, At, Content, Holds, Limit, with_row},
};
use crate::{
    bookkeeping::BucketState,
    command::{Condition, Done, Refusal},
    format::{self, FORMAT_OF_REPLICAS, V15},
    history,
    keys::{self, Row, objects, versions::Kind},
    notification::{Kind::ReplicationFailed, ObjectEvent},
    record::{BucketId, Object},
    replication::{self, LatestJob, Received, ReplicationCommand, Selected, Settlement, Status},
    resend::Resend,
    restrictions::ItemKind,
    unsent::Locks,
    version::{Marker, Marks, Version, VersionId, VersionName},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::{Family, StoreError};
use bytes::Bytes;

pub(super) fn run(draft: &mut Draft<'_>, command: ReplicationCommand) -> Decision {
    // Bytes of another cell that cannot be read are refused. They must not stop this cell, as its own would.
    let read = |object: Bytes| format::decode::<Object>(&object).map_err(|_| Refusal::NotImported);
    match command {
        ReplicationCommand::Receive { bucket, key, version } => {
            let to = (At { bucket, key: &key }, usage::bucket(draft, bucket)?);
            match version {
                Received::Version { object, body } => replica(draft, to, read(object)?, body, Holds::ByOrigin)?,
                Received::Replica { object, body } => replica(draft, to, read(object)?, body, Holds::Overwritten)?,
                Received::Unsent { object, body } => write::unsent::keep(draft, to, read(object)?, body)?,
                Received::Marker(id) => marker(draft, to, id)?,
                Received::Restored { object, body, began } => {
                    restored(draft, to, read(object)?, Content::New(body), Locks::default(), began)?;
                }
                Received::RestoredShared { object, references, began } => {
                    restored(draft, to, read(object)?, Content::Shared(&references), Locks::default(), began)?;
                }
                Received::RestoredWithLocks { object, body, references, began } => {
                    let object = read(object)?;
                    let content = references.as_ref().map_or(Content::New(body), Content::Shared);
                    let locks = Locks::of(&object.marks, draft.time());
                    restored(draft, to, object, content, locks, began)?;
                }
            }
        }
        ReplicationCommand::Settle { bucket, versions } => {
            versions.iter().try_for_each(|settlement| settle(draft, bucket, settlement))?;
        }
        ReplicationCommand::OpenUnsent { account } => write::unsent::open(draft, account)?,
        ReplicationCommand::MergeUnsent { bucket, id } => write::unsent::merge(draft, bucket, &id)?,
        ReplicationCommand::BeginJob { account } => {
            let row = keys::meta::replication_job(account);
            let LatestJob(latest) = draft.get(&row)?.unwrap_or_default();
            draft.put(row, &LatestJob(latest + 1));
        }
    }
    Ok(Done::Ok)
}

fn replica(
    draft: &mut Draft<'_>,
    (at, state): (At<'_>, BucketState),
    object: Object,
    body: Option<Bytes>,
    holds: Holds,
) -> Decision<()> {
    let Some(Version { id, is_null: false }) = object.version else { return Err(Refusal::NotImported.into()) };
    match history::find(draft, at.bucket, at.key, VersionName::Id(id))? {
        Some(found) => write::update_replica(draft, (at, &state), found, object, holds),
        None => write::batch(draft, (at.bucket, state), Limit::Quota, |writer| {
            writer.put_replica(at.key, object, body, holds)
        }),
    }
}

fn marker(draft: &mut Draft<'_>, (at, state): (At<'_>, BucketState), id: VersionId) -> Decision<()> {
    if history::find(draft, at.bucket, at.key, VersionName::Id(id))?.is_some() {
        return Ok(());
    }
    write::batch(draft, (at.bucket, state), Limit::Quota, |writer| writer.put_replica_marker(at.key, id))
}

fn restored(
    draft: &mut Draft<'_>,
    (at, state): (At<'_>, BucketState),
    object: Object,
    content: Content<'_>,
    Locks { retention, legal_hold }: Locks,
    began: Timestamp,
) -> Decision<()> {
    let current = draft.get(&objects::row(at.bucket, at.key))?;
    let written = match &current {
        Some(current) => Some(current.modified),
        None => write::newest_marker(draft, at)?.map(|marker| marker.id.written()),
    };
    if written >= Some(began) {
        return Ok(());
    }
    restrictions::objects::inherit_from_earlier_bucket(draft, &state.name, object.modified)?;
    super::timers::pause_deletion_of_key(draft, state.owner, &object)?;
    let kinds = [ItemKind::ObjectTags, ItemKind::ObjectProtection];
    restrictions::objects::restrict_revived(draft, state.owner, &state.name, &kinds, object.modified)?;
    let object =
        Object { marks: Marks { tags: object.marks.tags, retention, legal_hold, ..Marks::default() }, ..object };
    write::batch(draft, (at.bucket, state), Limit::Quota, |writer| {
        writer.keeping_history(at.key, |writer| writer.put(at.key, &Condition::default(), object, content)).map(drop)
    })?;
    super::timers::pause_expiry_of_history(draft, at.bucket)
}

fn settle(draft: &mut Draft<'_>, bucket: BucketId, settlement: &Settlement) -> Decision<()> {
    let Settlement { key, version, revision, status } = settlement;
    let Some(found) = history::find(draft, bucket, key, VersionName::Id(*version))? else { return Ok(()) };
    let is_recorded = *status == Some(Status::Completed) && draft.cell_format >= V15;
    // A failed version is retried, and only its first failure is an event.
    let is_new_failure = |before| *status == Some(Status::Failed) && before != *status;
    let Some((row, object)) = with_row(At { bucket, key }, found) else {
        let row = keys::versions::marker(bucket, key, *version);
        if let before @ Some(_) = draft.get(&row)?.and_then(|marker| marker.replication).filter(|status| status.waits())
        {
            if is_new_failure(before) {
                draft.note(bucket, || ObjectEvent::of_version(ReplicationFailed, key, Some(VersionName::Id(*version))));
            }
            if is_recorded {
                record_delivery(draft, bucket, Selected::Marker { key }, *version)?;
            }
            draft.put(
                row,
                &Marker { is_null: false, replication: status.filter(|status| status.waits() || is_recorded) },
            );
        }
        return Ok(());
    };
    if object.replication.is_some_and(Status::waits) && replication::revision(&object.marks) == *revision {
        if is_new_failure(object.replication) {
            draft.note(bucket, || ObjectEvent::of_object(ReplicationFailed, key, &object));
        }
        if is_recorded {
            record_delivery(draft, bucket, Selected::object(key, &object), *version)?;
        }
        draft.put(row, &Object { replication: *status, ..object });
    }
    Ok(())
}

fn record_delivery(draft: &mut Draft<'_>, bucket: BucketId, version: Selected<'_>, id: VersionId) -> Decision<()> {
    let Some(rules) = draft.get(&keys::buckets::replication(bucket))? else { return Ok(()) };
    let owner = usage::bucket(draft, bucket)?.owner;
    for destination in rules.destinations(version) {
        let row = keys::restrictions::deliveries(owner, &destination.bucket);
        let mut deliveries = draft.get(&row)?.unwrap_or_default();
        deliveries.add(id.written(), draft.time());
        draft.put(row, &deliveries);
    }
    Ok(())
}

pub(super) fn resend(draft: &mut Draft<'_>, account: AccountId, command: Resend) -> Decision {
    draft.get(&keys::accounts::record(account))?.ok_or(Refusal::NoSuchAccount)?;
    for (bucket, key, version) in command.versions {
        usage::bucket(draft, bucket)?;
        let found = history::find(draft, bucket, &key, VersionName::Id(version))?;
        if let Some((row, object)) = found.and_then(|found| with_row(At { bucket, key: &key }, found))
            && object.replication == Some(Status::Completed)
        {
            draft.put(row, &Object { replication: Some(Status::Pending), ..object });
        }

        let row = keys::versions::marker(bucket, &key, version);
        if let Some(marker) = draft.get(&row)?.filter(|marker| marker.replication == Some(Status::Completed)) {
            draft.put(row, &Marker { replication: Some(Status::Pending), ..marker });
        }
    }

    if let Some(until) = command.resent_until {
        let row = keys::restrictions::deliveries(account, &command.destination);
        let mut deliveries = draft.get(&row)?.unwrap_or_default();
        deliveries.resent_until = deliveries.resent_until.max(until);
        draft.put(row, &deliveries);
    }
    Ok(Done::Ok)
}

/// The entry in a replication queue that a version with this value has.
pub(super) fn queued(family: Family, row: &[u8], value: &[u8]) -> Result<Option<Row<()>>, StoreError> {
    if value.first() < Some(&FORMAT_OF_REPLICAS) {
        return Ok(None);
    }
    let (bucket, key, kind) = keys::version_row(family, row)?;
    let (id, status) = match kind {
        Some(Kind::Null) => return Ok(None),
        Some(Kind::Marker(id)) => (id, format::decode::<Marker>(value)?.replication),
        Some(Kind::Object(_)) | None => {
            let object: Object = format::decode(value)?;
            (object.version().id, object.replication)
        }
    };
    Ok(status
        .filter(|status| status.waits())
        .map(|status| keys::replication::row(bucket, status == Status::Failed, &key, id)))
}
