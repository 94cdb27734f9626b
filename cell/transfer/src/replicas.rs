//! Bucket replication: exports pending versions and stores incoming replicas. [`bulkhead_cell_ops::replication`] checks
//! permissions.

use super::{
    TransferService, error::TransferError, objects::IncomingObject, receipts, replication_sources, secrets::MessageKind,
};
use bulkhead_cell_index::{
    bucket_import,
    command::{Command, Rejection},
    format::{self, Record},
    keys::{self, entry_with_prefix, replication as queues},
    ownership_gate::OwnershipGate,
    record::{BlobId, Bucket, BucketId, Layout, Object},
    replication::{
        self, IncomingVersion, ReplicationCandidate, ReplicationCommand, ReplicationDestination, ReplicationStatus,
        ReplicationStatusUpdate,
    },
    restrictions::{self, ConfigItemKind, replication_history::ReplicationHistory},
    version::{ClientVersionId, Version, VersionId, VersionName},
    version_lookup::{self, StoredVersion},
    view::IndexView,
};
use bulkhead_cell_limits::moves::{LISTED_QUEUES_MAX, QUEUED_BYTES_PER_CALL, QUEUED_VERSIONS_PER_CALL};
use bulkhead_cell_ops::replication::{self as permissions, ReplicationRole};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError, fields_added_later};
use bulkhead_transfer::{
    call::{Chunk, ImportReceipt, TransferFailure},
    replication::{
        QueuedVersion, ReplicationOutcome, ReplicationQueue, ReplicationSources, VersionReplicationOutcome, WithReceipt,
    },
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A version that is being replicated to one destination.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct ReplicatedVersion {
    role: ReplicationRole,
    destination: ReplicationDestination,
    key: String,
    version: VersionId,
    /// `None` for a delete marker.
    object: Option<OutgoingObject>,
    name: VersionName,
    /// The secret of the [receipt](receipts), encrypted for transit.
    receipt_secret: Option<Vec<u8>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct OutgoingObject {
    /// The encoded object record. Each blob is identified by its origin, the id under which it was encrypted.
    pub encoded_record: Bytes,
    pub source_blob_ids: Vec<BlobId>,
    pub inline_body: Option<Bytes>,
    /// The secret that decrypts the object's data, itself encrypted for transit.
    pub wrapped_secret: Option<Vec<u8>>,
}

impl Record for ReplicatedVersion {
    const TYPE_NAME: &'static str = "a replica";
    const NEWEST_FORMAT: u8 = format::V15;

    fields_added_later! { |replica| replica.destination.min_format(); name: format::V15, receipt_secret: format::V15 }
}

/// The bucket whose versions are replicated.
pub(super) struct SourceBucket {
    pub view: IndexView,
    name: String,
    pub bucket: Bucket,
    rule_history: Option<ReplicationHistory>,
}

/// A version in a queue of a [`SourceBucket`].
pub(super) struct SourceVersion {
    key: String,
    version: Version,
    /// `None` for a delete marker.
    object: Option<Object>,
    attributes_hash: u64,
    pub destinations: Vec<ReplicationDestination>,
}

impl SourceBucket {
    pub(super) fn load(view: IndexView, id: BucketId) -> Result<Option<Self>, StoreError> {
        let Some(state) = view.bucket_state(id)? else { return Ok(None) };
        let Some(bucket) = view.bucket(&state.name)?.filter(|bucket| bucket.id == id) else { return Ok(None) };

        let account_restrictions = restrictions::load(view.reader(), state.owner)?;
        let rules = keys::buckets::replication(id).get(view.reader())?;
        let rule_history = rules.map(|rules| ReplicationHistory::new(&account_restrictions, &state.name, rules));
        Ok(Some(Self { view, name: state.name, bucket, rule_history }))
    }

    pub(super) fn queued_version(&self, position: &[u8]) -> Result<SourceVersion, StoreError> {
        let (key, id) = queues::parse_version(position)?;
        let reader = self.view.reader();
        let stored_version = version_lookup::find_version(reader, self.bucket.id, &key, ClientVersionId::Id(id))?;
        let name = stored_version.as_ref().map(|stored_version| stored_version.version().name);
        let object = stored_version.and_then(StoredVersion::into_object);

        let candidate = object.as_ref().map_or(ReplicationCandidate::DeleteMarker { key: &key }, |object| {
            ReplicationCandidate::object(&key, object)
        });
        let written_at = bucket_import::replication_time(reader, self.bucket.id, id)?;
        let destinations = self.rule_history.iter().flat_map(|rules| rules.destinations(candidate, written_at));

        Ok(SourceVersion {
            destinations: destinations.cloned().collect(),
            attributes_hash: object.as_ref().map_or(0, |object| replication::attributes_hash(&object.attributes)),
            version: Version { id, name: name.unwrap_or_default() },
            key,
            object,
        })
    }
}

/// Returns the non-empty replication queues of all accounts that the cell serves.
pub fn all_replication_queues(view: &IndexView) -> Result<Vec<ReplicationQueue>, StoreError> {
    let mut cursor = view.reader().cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    let mut replication_queues = Vec::new();
    cursor.seek(&queues::PREFIX)?;
    while let Some((rest, _)) =
        entry_with_prefix(&*cursor, &queues::PREFIX).filter(|_| replication_queues.len() < LISTED_QUEUES_MAX)
    {
        let (bucket, is_failed_queue) = queues::parse_queue(rest)?;
        if let Some(state) = view.bucket_state(bucket)?
            && !view.is_fenced_or_copy(state.owner)?
        {
            replication_queues.push(ReplicationQueue { account: state.owner, bucket_id: bucket.0, is_failed_queue });
        }
        let Some(next) = keys::prefix_end(&queues::queue_prefix(bucket, is_failed_queue)) else { break };
        cursor.seek(&next)?;
    }

    Ok(replication_queues)
}

fn may_send_queued_versions(
    ownership_gate: &OwnershipGate,
    view: &IndexView,
    queue: ReplicationQueue,
) -> Result<bool, StoreError> {
    let Some(bucket) = view.bucket_state(BucketId(queue.bucket_id))? else { return Ok(false) };
    if bucket_import::is_open(view.reader(), BucketId(queue.bucket_id))? {
        return Ok(false);
    }

    // Pause replication while the bucket's replication rules, object tags or object ACLs may be outdated. Replicating
    // outdated tags or ACLs could grant access in the destination.
    for kind in [ConfigItemKind::Replication, ConfigItemKind::ObjectTags, ConfigItemKind::ObjectAcls] {
        if restrictions::is_paused(view.reader(), queue.account, kind, &bucket.name)? {
            return Ok(false);
        }
    }

    ownership_gate.may_act_on_account(view.reader(), queue.account)
}

fn queue_positions(view: &dyn StateReader, queue: ReplicationQueue, after: &[u8]) -> Result<Vec<Bytes>, StoreError> {
    let prefix = queues::queue_prefix(BucketId(queue.bucket_id), queue.is_failed_queue);
    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    let mut positions = Vec::new();
    cursor.seek(&[&prefix, after, &[0]].concat())?;
    while let Some((position, _)) =
        entry_with_prefix(&*cursor, &prefix).filter(|_| positions.len() < QUEUED_VERSIONS_PER_CALL)
    {
        positions.push(Bytes::copy_from_slice(position));
        cursor.advance()?;
    }
    Ok(positions)
}

impl TransferService {
    /// Lists the replication queues whose versions may be sent now. The special id [`AccountId::PROBE`] selects the
    /// queues of all accounts. Uses a local, possibly stale view: a transfer worker polls continuously, so the next
    /// poll finds any queue that was missed.
    pub(super) async fn list_replication_queues(
        &self,
        account: AccountId,
    ) -> Result<Vec<ReplicationQueue>, TransferError> {
        let view = self.node.index.local_view();
        if !keys::meta::cell_state().get(view.reader())?.is_some_and(|cell| cell.has_used_replication) {
            return Ok(Vec::new());
        }

        let ownership_gate = self.node.index.ownership_gate().clone();
        let list = move || {
            let candidate_queues = if account == AccountId::PROBE {
                all_replication_queues(&view)
            } else {
                replication_sources::account_queues(&view, account)
            };
            let mut sendable_queues = Vec::new();
            for queue in candidate_queues? {
                sendable_queues.extend(may_send_queued_versions(&ownership_gate, &view, queue)?.then_some(queue));
            }
            Ok::<_, StoreError>(sendable_queues)
        };

        Ok(self.node.env.tasks.run_blocking_work(list).await??)
    }

    pub(super) async fn start_replication_job(&self, account: AccountId) -> Result<u64, TransferError> {
        self.execute(Command::Replication(ReplicationCommand::StartJob { account })).await?;
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        Ok(keys::meta::latest_replication_job(account).get(view.reader())?.unwrap_or_default().0)
    }

    pub(super) async fn list_replication_sources(
        &self,
        after: Option<AccountId>,
    ) -> Result<ReplicationSources, TransferError> {
        Ok(self.run_linearizable_read(move |view| Ok(replication_sources::list_page(view, after)?)).await?.0)
    }

    pub(super) async fn list_queued_versions(
        &self,
        queue: ReplicationQueue,
        after: Bytes,
    ) -> Result<Vec<QueuedVersion>, TransferError> {
        let (queue_positions, view) =
            self.run_linearizable_read(move |view| Ok(queue_positions(view.reader(), queue, &after)?)).await?;
        let source = SourceBucket::load(view, BucketId(queue.bucket_id))?;
        let Some(source) = source.filter(|source| source.bucket.owner == queue.account) else { return Ok(Vec::new()) };
        if !may_send_queued_versions(self.node.index.ownership_gate(), &source.view, queue)? {
            return Ok(Vec::new());
        }

        let mut queued_versions = Vec::new();
        let mut bytes = 0;
        for position in queue_positions {
            let version = source.queued_version(&position)?;
            let attributes_hash = version.attributes_hash;
            let replicas = self.build_replicas(&source, &position, version).await.map_err(TransferFailure::from);
            bytes += replicas.iter().flatten().map(|(_, replica)| replica.len()).sum::<usize>();
            queued_versions.push(QueuedVersion { position, attributes_hash, replicas });
            if bytes >= QUEUED_BYTES_PER_CALL {
                break;
            }
        }

        Ok(queued_versions)
    }

    /// Builds the signed replica of a version for each of its destinations.
    async fn build_replicas(
        &self,
        source: &SourceBucket,
        position: &[u8],
        SourceVersion { key, version, object, attributes_hash, destinations }: SourceVersion,
    ) -> Result<Vec<(String, Bytes)>, TransferError> {
        let SourceBucket { view, name, bucket, rule_history } = source;
        let Some(rules) = rule_history.as_ref().filter(|_| !destinations.is_empty()) else { return Ok(Vec::new()) };
        let role = ReplicationRole::assume(&self.node, view, (name, bucket), &rules.current_config.role_arn)?;
        let mut outgoing_object = None;
        if let Some(mut object) = object {
            let caller = role.to_caller(&self.node, bucket.owner)?;
            let data_key =
                permissions::authorise_source_read(&self.node, &caller, (view, bucket), (name, &key), &object).await?;
            let wrapped_secret = data_key.map(|key| self.transfer_key.wrap_secret(&self.node.env.rng, key.secret()));
            // Do not replicate the object's ACL, which applies only in the source bucket.
            object.attributes.acl = Default::default();
            outgoing_object = Some(self.prepare_outgoing(view, object, wrapped_secret)?);
        }

        let receipt_key = self.receipt_key(source)?;
        let build_replica = |destination: &ReplicationDestination| {
            let secret = receipt_key.as_ref().map(|key| key.secret(position, attributes_hash, &destination.bucket));
            let replica = ReplicatedVersion {
                role: role.clone(),
                destination: destination.clone(),
                key: key.clone(),
                version: version.id,
                object: outgoing_object.clone(),
                name: version.name,
                receipt_secret: secret.map(|secret| self.transfer_key.wrap_secret(&self.node.env.rng, &secret)),
            };
            (destination.bucket.clone(), self.transfer_key.sign(MessageKind::Replica, format::encode(&replica)))
        };

        Ok(destinations.iter().map(build_replica).collect())
    }

    /// Prepares an object for transfer. An object with a manifest shares blobs with other objects, so it is flattened
    /// (given blobs of its own) and encrypted with a new key, and `wrapped_secret` is not sent.
    pub(super) fn prepare_outgoing(
        &self,
        view: &IndexView,
        object: Object,
        wrapped_secret: Option<Vec<u8>>,
    ) -> Result<OutgoingObject, StoreError> {
        if object.manifest.is_some() {
            return Ok(self.flatten(object));
        }
        replace_ids_with_origins(view, object, wrapped_secret)
            .inspect(|outgoing| self.record_exported_blobs(outgoing.source_blob_ids.iter().copied()))
    }

    pub(super) async fn read_flattened_replica_chunk(
        &self,
        replica: &[u8],
        chunk: (u128, u32),
    ) -> Result<Chunk, TransferError> {
        let ReplicatedVersion { role: ReplicationRole { account, source_bucket, .. }, key, version, object, .. } =
            format::decode(self.transfer_key.verify(MessageKind::Replica, replica)?)?;
        self.check_ticket_account(Some(account))?;

        let find_version = move |view: &IndexView| {
            let Some(bucket) = view.bucket(&source_bucket)?.filter(|bucket| bucket.owner == account) else {
                return Ok(None);
            };
            Ok(version_lookup::find_version(view.reader(), bucket.id, &key, ClientVersionId::Id(version))?
                .and_then(StoredVersion::into_object))
        };

        let (stored_object, view) = self.run_linearizable_read(find_version).await?;
        self.read_flattened_chunk((&view, account), stored_object, object.ok_or(Rejection::InvalidImport)?, chunk).await
    }

    pub(super) async fn store_replica(
        &self,
        account: AccountId,
        replica: &[u8],
    ) -> Result<WithReceipt<ImportReceipt>, TransferError> {
        let replica: ReplicatedVersion = format::decode(self.transfer_key.verify(MessageKind::Replica, replica)?)?;
        let secret = replica.receipt_secret.as_ref().map(|secret| self.transfer_key.unwrap_secret(secret));
        let replica_receipt = secret.transpose()?.as_ref().map(receipts::receipt_from);

        let response = Self { replica_receipt, ..self.clone() }.import_replica(account, replica).await?;
        let receipt = replica_receipt.filter(|_| matches!(response, ImportReceipt::Imported(_)));
        Ok(WithReceipt { response, receipt })
    }

    async fn import_replica(
        &self,
        account: AccountId,
        replica: ReplicatedVersion,
    ) -> Result<ImportReceipt, TransferError> {
        let ReplicatedVersion { role, destination, key, version: id, object: outgoing, name, .. } = replica;
        let version = Version { id, name };
        let view = self.view_if_account_is_served(account).await?;
        let role_caller = role.to_caller(&self.node, account)?;
        let object =
            outgoing.as_ref().map(|outgoing| format::decode::<Object>(&outgoing.encoded_record)).transpose()?;
        let bucket =
            permissions::authorise_destination_write((&view, &role_caller), (&destination, &key), object.as_ref())?;
        self.wait_for_clock_to_reach(id.written_at(), view.last_command_time()?).await?;

        let existing_version =
            version_lookup::find_version(view.reader(), bucket.id, &key, version.client_version_id())?;
        let make_version = |object, body| IncomingVersion::Replica { object, body };

        let incoming_version = match object.zip(outgoing) {
            None if name.is_foreign() => IncomingVersion::ImportedDeleteMarker(version),
            None => IncomingVersion::DeleteMarker(id),
            // The destination already has this version, so update only its tags and locks, and transfer no data.
            Some((object, _)) if existing_version.is_some() => {
                let object = Object { layout: Layout::Segments(Vec::new()), encryption: None, ..object };
                make_version(format::encode(&object).into(), None)
            }
            Some((object, OutgoingObject { source_blob_ids, inline_body: body, wrapped_secret: secret, .. })) => {
                let rekey = match permissions::data_key_for_replica(
                    &self.node,
                    (&view, &role_caller),
                    (&bucket, &destination, &key),
                    &object,
                )
                .await?
                {
                    Some(new_key) => {
                        Some((self.transfer_key.unwrap_secret(&secret.ok_or(Rejection::InvalidImport)?)?, new_key))
                    }
                    None => None,
                };

                let class = destination.storage_class.unwrap_or(object.headers.storage_class());
                let object = Object { headers: object.headers.with_storage_class(class), ..object };
                let incoming = IncomingObject { bucket: bucket.id, key, object, source_blob_ids, inline_body: body };
                return self.import_object(account, incoming, rekey, make_version).await;
            }
        };

        self.execute(Command::Replication(ReplicationCommand::StoreVersion {
            bucket: bucket.id,
            key,
            version: incoming_version,
        }))
        .await?;

        Ok(ImportReceipt::Imported(self.status(account).await?))
    }

    pub(super) async fn update_replication_statuses(
        &self,
        bucket: BucketId,
        versions: Vec<VersionReplicationOutcome>,
        receipts: BTreeSet<u128>,
    ) -> Result<(), TransferError> {
        let versions = self.proven_outcomes(bucket, versions, receipts).await?;
        let to_status_update = |VersionReplicationOutcome { position, attributes_hash, outcome }| {
            let status = match outcome {
                ReplicationOutcome::Completed => Some(ReplicationStatus::Completed),
                ReplicationOutcome::Failed => Some(ReplicationStatus::Failed),
                ReplicationOutcome::Dropped => None,
            };
            queues::parse_version(&position).map(|(key, version)| ReplicationStatusUpdate {
                key,
                version,
                attributes_hash,
                status,
            })
        };

        let versions = versions.into_iter().map(to_status_update).collect::<Result<_, _>>()?;
        self.execute(Command::Replication(ReplicationCommand::UpdateStatus { bucket, versions })).await
    }
}

fn replace_ids_with_origins(
    view: &IndexView,
    mut object: Object,
    wrapped_secret: Option<Vec<u8>>,
) -> Result<OutgoingObject, StoreError> {
    let origins = object
        .encryption
        .as_mut()
        .map(|encryption| std::mem::take(&mut encryption.origin_blob_ids))
        .unwrap_or_default();
    let replace_id = |blob: &mut BlobId| std::mem::replace(blob, origins.get(blob).copied().unwrap_or(*blob));
    let (source_blob_ids, body) = match &mut object.layout {
        Layout::Inline(blob) => (Vec::new(), Some(view.inline_body(replace_id(blob))?)),
        Layout::Segments(segments) => {
            (segments.iter_mut().map(|segment| replace_id(&mut segment.blob)).collect(), None)
        }
    };

    Ok(OutgoingObject {
        encoded_record: format::encode(&object).into(),
        source_blob_ids,
        inline_body: body,
        wrapped_secret,
    })
}
