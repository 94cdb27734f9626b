//! Stores the object versions that arrive through S3 replication, from a backup or from the previous cell after a
//! failover. Also updates the replication status of the versions that this cell replicates to other buckets.

use super::{
    ApplyResult, restrictions,
    transaction::Transaction,
    usage,
    write::{self, ContentSource, LegalHoldPolicy, ObjectRef, UsageLimit, row_and_object},
};
use crate::{
    bookkeeping::BucketState,
    command::{CommandResponse, Rejection, WriteCondition},
    format::{self, REPLICATION_MIN_FORMAT, V15},
    keys::{self, Row, objects, versions::VersionRowKind},
    notification::{Kind::ReplicationFailed, ObjectEvent},
    record::{BucketId, Object},
    replication::{
        self, IncomingVersion, LatestReplicationJob, ReplicationCandidate, ReplicationCommand, ReplicationStatus,
        ReplicationStatusUpdate,
    },
    resend::ResendVersions,
    restrictions::ConfigItemKind,
    unsent::{self, VersionLocks},
    version::{ClientVersionId, DeleteMarker, Version, VersionAttributes, VersionId, VersionName},
    version_lookup,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{StateColumnFamily, StoreError};
use bytes::Bytes;

/// Rejects the command if a record from another cell cannot be decoded. Returning a storage error would stop this cell,
/// as if its own data were corrupt.
fn decode_object(object: &[u8]) -> Result<Object, Rejection> {
    format::decode(object).map_err(|_| Rejection::InvalidImport)
}

pub(super) fn run(transaction: &mut Transaction<'_>, command: ReplicationCommand) -> ApplyResult {
    match command {
        ReplicationCommand::StoreVersion { bucket, key, version } => {
            let target = (ObjectRef { bucket, key: &key }, usage::load_bucket_state(transaction, bucket)?);
            match version {
                IncomingVersion::ReplicaV13(replica) => replica.apply(transaction, target)?,
                IncomingVersion::Replica { object, body } => {
                    store_replica(transaction, target, &object, body, LegalHoldPolicy::KeepReplicaOwnerHold)?
                }
                IncomingVersion::Unsent { object, body } => {
                    write::unsent::store_unsent(transaction, target, decode_object(&object)?, body)?
                }
                IncomingVersion::DeleteMarker(id) => {
                    store_delete_marker(transaction, target, Version { id, name: VersionName::Own })?
                }
                IncomingVersion::ImportedDeleteMarker(version) => store_delete_marker(transaction, target, version)?,
                IncomingVersion::Restored { object, body, started_at } => {
                    store_restored(
                        transaction,
                        target,
                        decode_object(&object)?,
                        ContentSource::New(body),
                        VersionLocks::default(),
                        started_at,
                    )?;
                }
                IncomingVersion::RestoredWithSharedBlobs { object, references, started_at } => {
                    store_restored(
                        transaction,
                        target,
                        decode_object(&object)?,
                        ContentSource::Shared(&references),
                        VersionLocks::default(),
                        started_at,
                    )?;
                }
                IncomingVersion::RestoredWithLocks { object, body, references, started_at } => {
                    let object = decode_object(&object)?;
                    let content = references.as_ref().map_or(ContentSource::New(body), ContentSource::Shared);
                    let locks = VersionLocks::from_attributes(&object.attributes, transaction.expiry_time());
                    store_restored(transaction, target, object, content, locks, started_at)?;
                }
            }
        }
        ReplicationCommand::UpdateStatus { bucket, versions } => {
            versions.iter().try_for_each(|update| update_replication_status(transaction, bucket, update))?;
        }
        ReplicationCommand::CreateUnsentWritesBucket { account } => {
            write::unsent::create_hidden_bucket(transaction, account)?
        }
        ReplicationCommand::MergeUnsentWrite { bucket, unsent_key } => {
            write::unsent::merge(transaction, bucket, &unsent_key)?
        }
        ReplicationCommand::StartJob { account } => {
            let row = keys::meta::latest_replication_job(account);
            let LatestReplicationJob(latest_job) = transaction.get(&row)?.unwrap_or_default();
            transaction.put(row, &LatestReplicationJob(latest_job + 1));
        }
    }

    Ok(CommandResponse::Ok)
}

pub(crate) fn store_replica(
    transaction: &mut Transaction<'_>,
    (object_ref, state): (ObjectRef<'_>, BucketState),
    object: &[u8],
    body: Option<Bytes>,
    legal_hold_policy: LegalHoldPolicy,
) -> ApplyResult<()> {
    let object = decode_object(object)?;
    let version = object.version.filter(|version| !version.is_null()).ok_or(Rejection::InvalidImport)?;
    match version_lookup::find_version(transaction, object_ref.bucket, object_ref.key, version.client_version_id())? {
        Some(stored_version) => {
            write::update_replica(transaction, (object_ref, &state), stored_version, object, legal_hold_policy)
        }
        None => {
            reject_if_internal_id_is_taken(transaction, object_ref, version)?;
            write::run_batch(transaction, (object_ref.bucket, state), UsageLimit::QuotaAndCapacity, |writer| {
                writer.put_replica(object_ref.key, object, body, legal_hold_policy)
            })
        }
    }
}

fn store_delete_marker(
    transaction: &mut Transaction<'_>,
    (object_ref, state): (ObjectRef<'_>, BucketState),
    version: Version,
) -> ApplyResult<()> {
    let version_id = version.client_version_id();
    if version_lookup::find_version(transaction, object_ref.bucket, object_ref.key, version_id)?.is_some() {
        return Ok(());
    }

    reject_if_internal_id_is_taken(transaction, object_ref, version)?;
    write::run_batch(transaction, (object_ref.bucket, state), UsageLimit::AccountQuotaAndCapacity, |writer| {
        writer.put_replica_delete_marker(object_ref.key, version)
    })
}

/// Two imports can give the same internal id to different versions of a key that have the same date.
fn reject_if_internal_id_is_taken(
    transaction: &Transaction<'_>,
    ObjectRef { bucket, key }: ObjectRef<'_>,
    version: Version,
) -> ApplyResult<()> {
    let is_taken = version.name.is_foreign()
        && (unsent::find_version(transaction, bucket, key, version.id)?.is_some()
            || version_lookup::find_noncurrent(transaction, bucket, key, version.id)?.is_some());
    if is_taken { Err(Rejection::InvalidImport.into()) } else { Ok(()) }
}

fn store_restored(
    transaction: &mut Transaction<'_>,
    (object_ref, state): (ObjectRef<'_>, BucketState),
    object: Object,
    content: ContentSource<'_>,
    VersionLocks { retention, has_legal_hold }: VersionLocks,
    restore_started_at: Timestamp,
) -> ApplyResult<()> {
    let current = transaction.get(&objects::row(object_ref.bucket, object_ref.key))?;
    let last_written_at = match &current {
        Some(current) => Some(current.modified_at),
        None => write::newest_delete_marker(transaction, object_ref)?.map(|marker| marker.id.written_at()),
    };

    // The id of a delete marker keeps a time from a wrong clock, which says nothing about when it was written.
    if last_written_at.filter(|time| !super::dates::is_from_wrong_clock(transaction, *time)) >= Some(restore_started_at)
    {
        return Ok(());
    }

    restrictions::objects::inherit_earlier_bucket_denials(transaction, &state.name, object.modified_at)?;
    super::scheduled_deletions::pause_key_deletion_for_object(transaction, state.owner, &object)?;
    let access_kinds = [ConfigItemKind::ObjectTags, ConfigItemKind::LostKeyOrLockChange];
    restrictions::objects::pause_restored_object_access(
        transaction,
        state.owner,
        &state.name,
        &access_kinds,
        object.modified_at,
    )?;

    let object = Object {
        attributes: VersionAttributes {
            tags: object.attributes.tags,
            retention,
            has_legal_hold,
            ..VersionAttributes::default()
        },
        ..object
    };

    write::run_batch(transaction, (object_ref.bucket, state), UsageLimit::AccountQuotaAndCapacity, |writer| {
        writer
            .write_preserving_null_version(object_ref.key, |writer| {
                writer.put(object_ref.key, &WriteCondition::default(), object, content)
            })
            .map(drop)
    })?;

    super::scheduled_deletions::pause_noncurrent_expiry(transaction, object_ref.bucket)
}

fn update_replication_status(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    update: &ReplicationStatusUpdate,
) -> ApplyResult<()> {
    let ReplicationStatusUpdate { key, version, attributes_hash, status } = update;
    let Some(stored_version) = version_lookup::find_version(transaction, bucket, key, ClientVersionId::Id(*version))?
    else {
        return Ok(());
    };
    let should_update_summary = *status == Some(ReplicationStatus::Completed) && transaction.cell_format >= V15;

    // Failed replication is retried. Emit an event only for the first failure.
    let is_new_failure = |old_status| *status == Some(ReplicationStatus::Failed) && old_status != *status;
    let found_version = stored_version.version();
    let Some((row, object)) = row_and_object(ObjectRef { bucket, key }, stored_version) else {
        let row = keys::versions::delete_marker(bucket, key, *version);
        if let Some(marker) = transaction.get(&row)?
            && marker.replication_status.is_some_and(ReplicationStatus::awaits_replication)
        {
            if is_new_failure(marker.replication_status) {
                transaction.record_event(bucket, || {
                    ObjectEvent::for_version(ReplicationFailed, key, Some(found_version.client_version_id()))
                });
            }

            if should_update_summary {
                update_replication_summaries(
                    transaction,
                    bucket,
                    ReplicationCandidate::DeleteMarker { key },
                    *version,
                )?;
            }

            transaction.put(
                row,
                &DeleteMarker {
                    replication_status: status.filter(|status| status.awaits_replication() || should_update_summary),
                    ..marker
                },
            );
        }

        return Ok(());
    };

    if object.replication_status.is_some_and(ReplicationStatus::awaits_replication)
        && replication::attributes_hash(&object.attributes) == *attributes_hash
    {
        if is_new_failure(object.replication_status) {
            transaction.record_event(bucket, || ObjectEvent::for_object(ReplicationFailed, key, &object));
        }
        if should_update_summary {
            update_replication_summaries(transaction, bucket, ReplicationCandidate::object(key, &object), *version)?;
        }
        transaction.put(row, &Object { replication_status: *status, ..object });
    }

    Ok(())
}

fn update_replication_summaries(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    candidate: ReplicationCandidate<'_>,
    id: VersionId,
) -> ApplyResult<()> {
    let Some(rules) = transaction.get(&keys::buckets::replication(bucket))? else { return Ok(()) };
    let owner = usage::load_bucket_state(transaction, bucket)?.owner;
    for destination in rules.destinations(candidate) {
        let row = keys::restrictions::replication_summary(owner, &destination.bucket);
        let mut replication_summary = transaction.get(&row)?.unwrap_or_default();
        replication_summary.record_delivery(id.written_at(), transaction.time());
        transaction.put(row, &replication_summary);
    }

    Ok(())
}

pub(super) fn mark_for_resending(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    command: ResendVersions,
) -> ApplyResult {
    transaction.get(&keys::accounts::record(account))?.ok_or(Rejection::NoSuchAccount)?;
    for (bucket, key, version) in command.versions {
        usage::load_bucket_state(transaction, bucket)?;
        let stored_version = version_lookup::find_version(transaction, bucket, &key, ClientVersionId::Id(version))?;
        if let Some((row, object)) =
            stored_version.and_then(|stored_version| row_and_object(ObjectRef { bucket, key: &key }, stored_version))
            && object.replication_status == Some(ReplicationStatus::Completed)
        {
            transaction.put(row, &Object { replication_status: Some(ReplicationStatus::Pending), ..object });
        }

        let row = keys::versions::delete_marker(bucket, &key, version);
        if let Some(marker) =
            transaction.get(&row)?.filter(|marker| marker.replication_status == Some(ReplicationStatus::Completed))
        {
            transaction.put(row, &DeleteMarker { replication_status: Some(ReplicationStatus::Pending), ..marker });
        }
    }

    if let Some(handled_loss_at) = command.last_handled_loss_at {
        let row = keys::restrictions::replication_summary(account, &command.destination);
        let mut replication_summary = transaction.get(&row)?.unwrap_or_default();
        replication_summary.last_handled_loss_at = replication_summary.last_handled_loss_at.max(handled_loss_at);
        transaction.put(row, &replication_summary);
    }
    Ok(CommandResponse::Ok)
}

/// Returns the replication queue entry for a version row with this value, or `None` if the version does not await
/// replication.
pub(super) fn replication_queue_entry(
    family: StateColumnFamily,
    row_key: &[u8],
    value: &[u8],
) -> Result<Option<Row<()>>, StoreError> {
    if value.first() < Some(&REPLICATION_MIN_FORMAT) {
        return Ok(None);
    }

    let (bucket, key, kind) = keys::parse_version_row(family, row_key)?;
    let (id, status) = match kind {
        Some(VersionRowKind::Pointer) => return Ok(None),
        Some(VersionRowKind::DeleteMarker(id)) => (id, format::decode::<DeleteMarker>(value)?.replication_status),
        Some(VersionRowKind::Object(_)) | None => {
            let object: Object = format::decode(value)?;
            (object.version().id, object.replication_status)
        }
    };

    Ok(status
        .filter(|status| status.awaits_replication())
        .map(|status| keys::replication::row(bucket, status == ReplicationStatus::Failed, &key, id)))
}
