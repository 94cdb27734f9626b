//! Stores the object versions that arrive through S3 replication, from a backup or from the previous cell after a
//! failover. Also updates the replication status of source versions.

use super::{
    ApplyResult, restrictions,
    transaction::Transaction,
    usage,
    write::{self, Content, LegalHoldPolicy, Limit, ObjectRef, with_row},
};
use crate::{
    bookkeeping::BucketState,
    command::{CommandResponse, Condition, Rejection},
    format::{self, REPLICAS_MIN_FORMAT, V15},
    history,
    keys::{self, Row, objects, versions::Kind},
    notification::{Kind::ReplicationFailed, ObjectEvent},
    record::{BucketId, Object},
    replication::{
        self, IncomingVersion, LatestReplicationJob, ReplicationCandidate, ReplicationCommand, Status, StatusUpdate,
    },
    resend::Resend,
    restrictions::ConfigItemKind,
    unsent::Locks,
    version::{ClientVersionId, DeleteMarker, Version, VersionAttributes, VersionId},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{Family, StoreError};
use bytes::Bytes;

pub(super) fn run(transaction: &mut Transaction<'_>, command: ReplicationCommand) -> ApplyResult {
    // If a record from another cell cannot be decoded, only reject the command. A storage error would stop this cell,
    // as if its own data were corrupt.
    let decode_object = |object: Bytes| format::decode::<Object>(&object).map_err(|_| Rejection::InvalidImport);
    match command {
        ReplicationCommand::Receive { bucket, key, version } => {
            let target = (ObjectRef { bucket, key: &key }, usage::bucket(transaction, bucket)?);
            match version {
                IncomingVersion::ReplicaKeepingHold { object, body } => {
                    store_replica(transaction, target, decode_object(object)?, body, LegalHoldPolicy::ByOrigin)?
                }
                IncomingVersion::Replica { object, body } => {
                    store_replica(transaction, target, decode_object(object)?, body, LegalHoldPolicy::Overwritten)?
                }
                IncomingVersion::Unsent { object, body } => {
                    write::unsent::store_unsent(transaction, target, decode_object(object)?, body)?
                }
                IncomingVersion::Marker(id) => store_marker(transaction, target, id)?,
                IncomingVersion::Restored { object, body, started_at } => {
                    store_restored(
                        transaction,
                        target,
                        decode_object(object)?,
                        Content::New(body),
                        Locks::default(),
                        started_at,
                    )?;
                }
                IncomingVersion::RestoredShared { object, references, started_at } => {
                    store_restored(
                        transaction,
                        target,
                        decode_object(object)?,
                        Content::Shared(&references),
                        Locks::default(),
                        started_at,
                    )?;
                }
                IncomingVersion::RestoredWithLocks { object, body, references, started_at } => {
                    let object = decode_object(object)?;
                    let content = references.as_ref().map_or(Content::New(body), Content::Shared);
                    let locks = Locks::from_attributes(&object.attributes, transaction.time());
                    store_restored(transaction, target, object, content, locks, started_at)?;
                }
            }
        }
        ReplicationCommand::UpdateStatus { bucket, versions } => {
            versions.iter().try_for_each(|update| update_status(transaction, bucket, update))?;
        }
        ReplicationCommand::CreateUnsentBucket { account } => {
            write::unsent::create_hidden_bucket(transaction, account)?
        }
        ReplicationCommand::MergeUnsent { bucket, id } => write::unsent::merge(transaction, bucket, &id)?,
        ReplicationCommand::StartJob { account } => {
            let row = keys::meta::replication_job(account);
            let LatestReplicationJob(latest_job) = transaction.get(&row)?.unwrap_or_default();
            transaction.put(row, &LatestReplicationJob(latest_job + 1));
        }
    }

    Ok(CommandResponse::Ok)
}

fn store_replica(
    transaction: &mut Transaction<'_>,
    (object_ref, state): (ObjectRef<'_>, BucketState),
    object: Object,
    body: Option<Bytes>,
    hold_policy: LegalHoldPolicy,
) -> ApplyResult<()> {
    let Some(Version { id, is_null: false }) = object.version else { return Err(Rejection::InvalidImport.into()) };
    match history::find(transaction, object_ref.bucket, object_ref.key, ClientVersionId::Id(id))? {
        Some(stored_version) => {
            write::update_replica(transaction, (object_ref, &state), stored_version, object, hold_policy)
        }
        None => write::batch(transaction, (object_ref.bucket, state), Limit::Quota, |writer| {
            writer.put_replica(object_ref.key, object, body, hold_policy)
        }),
    }
}

fn store_marker(
    transaction: &mut Transaction<'_>,
    (object_ref, state): (ObjectRef<'_>, BucketState),
    id: VersionId,
) -> ApplyResult<()> {
    if history::find(transaction, object_ref.bucket, object_ref.key, ClientVersionId::Id(id))?.is_some() {
        return Ok(());
    }
    write::batch(transaction, (object_ref.bucket, state), Limit::Quota, |writer| {
        writer.put_replica_marker(object_ref.key, id)
    })
}

fn store_restored(
    transaction: &mut Transaction<'_>,
    (object_ref, state): (ObjectRef<'_>, BucketState),
    object: Object,
    content: Content<'_>,
    Locks { retention, legal_hold }: Locks,
    started_at: Timestamp,
) -> ApplyResult<()> {
    let current = transaction.get(&objects::row(object_ref.bucket, object_ref.key))?;
    let last_written_at = match &current {
        Some(current) => Some(current.modified),
        None => write::newest_marker(transaction, object_ref)?.map(|marker| marker.id.written_at()),
    };

    if last_written_at >= Some(started_at) {
        return Ok(());
    }

    restrictions::objects::inherit_from_earlier_bucket(transaction, &state.name, object.modified)?;
    super::timers::pause_key_deletion_for_object(transaction, state.owner, &object)?;
    let kinds = [ConfigItemKind::ObjectTags, ConfigItemKind::ObjectProtection];
    restrictions::objects::restrict_restored(transaction, state.owner, &state.name, &kinds, object.modified)?;

    let object = Object {
        attributes: VersionAttributes {
            tags: object.attributes.tags,
            retention,
            legal_hold,
            ..VersionAttributes::default()
        },
        ..object
    };

    write::batch(transaction, (object_ref.bucket, state), Limit::Quota, |writer| {
        writer
            .preserving_history(object_ref.key, |writer| {
                writer.put(object_ref.key, &Condition::default(), object, content)
            })
            .map(drop)
    })?;

    super::timers::pause_noncurrent_expiry(transaction, object_ref.bucket)
}

fn update_status(transaction: &mut Transaction<'_>, bucket: BucketId, update: &StatusUpdate) -> ApplyResult<()> {
    let StatusUpdate { key, version, revision, status } = update;
    let Some(stored_version) = history::find(transaction, bucket, key, ClientVersionId::Id(*version))? else {
        return Ok(());
    };
    let should_record_delivery = *status == Some(Status::Completed) && transaction.cell_format >= V15;

    // Failed replication is retried. Emit an event only for the first failure.
    let is_new_failure = |old_status| *status == Some(Status::Failed) && old_status != *status;
    let Some((row, object)) = with_row(ObjectRef { bucket, key }, stored_version) else {
        let row = keys::versions::marker(bucket, key, *version);
        if let old_status @ Some(_) =
            transaction.get(&row)?.and_then(|marker| marker.replication).filter(|status| status.awaits_replication())
        {
            if is_new_failure(old_status) {
                transaction.record_event(bucket, || {
                    ObjectEvent::for_version(ReplicationFailed, key, Some(ClientVersionId::Id(*version)))
                });
            }

            if should_record_delivery {
                record_delivery(transaction, bucket, ReplicationCandidate::Marker { key }, *version)?;
            }

            transaction.put(
                row,
                &DeleteMarker {
                    is_null: false,
                    replication: status.filter(|status| status.awaits_replication() || should_record_delivery),
                },
            );
        }

        return Ok(());
    };

    if object.replication.is_some_and(Status::awaits_replication)
        && replication::revision(&object.attributes) == *revision
    {
        if is_new_failure(object.replication) {
            transaction.record_event(bucket, || ObjectEvent::for_object(ReplicationFailed, key, &object));
        }
        if should_record_delivery {
            record_delivery(transaction, bucket, ReplicationCandidate::object(key, &object), *version)?;
        }
        transaction.put(row, &Object { replication: *status, ..object });
    }

    Ok(())
}

fn record_delivery(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    candidate: ReplicationCandidate<'_>,
    id: VersionId,
) -> ApplyResult<()> {
    let Some(rules) = transaction.get(&keys::buckets::replication(bucket))? else { return Ok(()) };
    let owner = usage::bucket(transaction, bucket)?.owner;
    for destination in rules.destinations(candidate) {
        let row = keys::restrictions::deliveries(owner, &destination.bucket);
        let mut deliveries = transaction.get(&row)?.unwrap_or_default();
        deliveries.add(id.written_at(), transaction.time());
        transaction.put(row, &deliveries);
    }

    Ok(())
}

pub(super) fn resend(transaction: &mut Transaction<'_>, account: AccountId, command: Resend) -> ApplyResult {
    transaction.get(&keys::accounts::record(account))?.ok_or(Rejection::NoSuchAccount)?;
    for (bucket, key, version) in command.versions {
        usage::bucket(transaction, bucket)?;
        let stored_version = history::find(transaction, bucket, &key, ClientVersionId::Id(version))?;
        if let Some((row, object)) =
            stored_version.and_then(|stored_version| with_row(ObjectRef { bucket, key: &key }, stored_version))
            && object.replication == Some(Status::Completed)
        {
            transaction.put(row, &Object { replication: Some(Status::Pending), ..object });
        }

        let row = keys::versions::marker(bucket, &key, version);
        if let Some(marker) = transaction.get(&row)?.filter(|marker| marker.replication == Some(Status::Completed)) {
            transaction.put(row, &DeleteMarker { replication: Some(Status::Pending), ..marker });
        }
    }

    if let Some(until) = command.resent_until {
        let row = keys::restrictions::deliveries(account, &command.destination);
        let mut deliveries = transaction.get(&row)?.unwrap_or_default();
        deliveries.resent_until = deliveries.resent_until.max(until);
        transaction.put(row, &deliveries);
    }
    Ok(CommandResponse::Ok)
}

/// Returns the replication queue entry for a version row with this value, or `None` if the version does not await
/// replication.
pub(super) fn queue_entry(family: Family, row_key: &[u8], value: &[u8]) -> Result<Option<Row<()>>, StoreError> {
    if value.first() < Some(&REPLICAS_MIN_FORMAT) {
        return Ok(None);
    }

    let (bucket, key, kind) = keys::parse_version_row(family, row_key)?;
    let (id, status) = match kind {
        Some(Kind::Null) => return Ok(None),
        Some(Kind::Marker(id)) => (id, format::decode::<DeleteMarker>(value)?.replication),
        Some(Kind::Object(_)) | None => {
            let object: Object = format::decode(value)?;
            (object.version().id, object.replication)
        }
    };

    Ok(status
        .filter(|status| status.awaits_replication())
        .map(|status| keys::replication::row(bucket, status == Status::Failed, &key, id)))
}
