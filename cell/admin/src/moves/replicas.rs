//! Bucket replication: exports pending versions and stores incoming replicas. [`bulkhead_cell_ops::replication`] checks permissions.

use super::{Moves, error::MoveError, objects::Incoming, secrets::Message, sources};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    format::{self, Record},
    gate::Gate,
    history::{self, Found},
    keys::{self, replication as queues, within},
    record::{BlobId, Bucket, BucketId, Layout, Object},
    replication::{self, Destination, Received, ReplicationCommand, Selected, Settlement, Status},
    restrictions::{self, ItemKind, replication_history::History},
    version::{VersionId, VersionName},
    view::IndexView,
};
use bulkhead_cell_limits::moves::{QUEUED_BYTES, QUEUED_MAX, QUEUES_MAX};
use bulkhead_cell_ops::replication::{self as rights, Role};
use bulkhead_model::AccountId;
use bulkhead_moves::{
    call::{Chunk, Failure, Receipt},
    replication::{Outcome, Queue, Queued, Settled, Sources},
};
use bulkhead_replica::{Reader, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A version on its way to one destination.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct ReplicatedVersion {
    role: Role,
    to: Destination,
    key: String,
    version: VersionId,
    /// `None` for a delete marker.
    object: Option<Sent>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Sent {
    /// The object record, with blobs identified by their origins.
    pub record: Bytes,
    pub sources: Vec<BlobId>,
    pub body: Option<Bytes>,
    /// The object's secret, encrypted for transit.
    pub secret: Option<Vec<u8>>,
}

impl Record for ReplicatedVersion {
    const WHAT: &'static str = "a replica";
    const NEWEST: u8 = format::V14;

    fn version(&self) -> u8 {
        self.to.format()
    }
}

/// A bucket whose versions are read.
struct Source {
    view: IndexView,
    name: String,
    bucket: Bucket,
    rules: Option<History>,
}

/// The queues of the accounts that the cell serves.
pub fn all_queues(view: &IndexView) -> Result<Vec<Queue>, StoreError> {
    let mut cursor = view.reader().cursor(keys::replays::FAMILY);
    let mut found = Vec::new();
    cursor.seek(&queues::ALL)?;
    while let Some((rest, _)) = within(&*cursor, &queues::ALL).filter(|_| found.len() < QUEUES_MAX) {
        let (bucket, has_failed) = queues::of(rest)?;
        if let Some(state) = view.bucket_state(bucket)?
            && !view.is_withheld(state.owner)?
        {
            found.push(Queue { account: state.owner, bucket: bucket.0, has_failed });
        }
        let Some(next) = keys::after_prefix(&queues::queue(bucket, has_failed)) else { break };
        cursor.seek(&next)?;
    }
    Ok(found)
}

fn may_send(gate: &Gate, view: &IndexView, queue: Queue) -> Result<bool, StoreError> {
    let Some(bucket) = view.bucket_state(BucketId(queue.bucket))? else { return Ok(false) };
    // Outdated tags and ACLs would grant access in the destination.
    for kind in [ItemKind::Replication, ItemKind::ObjectTags, ItemKind::ObjectAcls] {
        if restrictions::is_paused(view.reader(), queue.account, kind, &bucket.name)? {
            return Ok(false);
        }
    }
    gate.may_act(view.reader(), queue.account)
}

fn places(view: &dyn Reader, queue: Queue, after: &[u8]) -> Result<Vec<Bytes>, StoreError> {
    let prefix = queues::queue(BucketId(queue.bucket), queue.has_failed);
    let mut cursor = view.cursor(keys::replays::FAMILY);
    let mut found = Vec::new();
    cursor.seek(&[&prefix, after, &[0]].concat())?;
    while let Some((place, _)) = within(&*cursor, &prefix).filter(|_| found.len() < QUEUED_MAX) {
        found.push(Bytes::copy_from_slice(place));
        cursor.advance()?;
    }
    Ok(found)
}

impl Moves {
    /// Uses a local, possibly stale view. A worker polls continuously, so the next poll finds anything missed.
    pub(super) async fn queues(&self, account: AccountId) -> Result<Vec<Queue>, MoveError> {
        let view = self.cell.index.local();
        if !keys::meta::cell().get(view.reader())?.is_some_and(|cell| cell.replicates) {
            return Ok(Vec::new());
        }
        let gate = self.cell.index.gate().clone();
        let list = move || {
            let all = if account == AccountId::PROBE { all_queues(&view) } else { sources::queues_of(&view, account) };
            let mut open = Vec::new();
            for queue in all? {
                open.extend(may_send(&gate, &view, queue)?.then_some(queue));
            }
            Ok::<_, StoreError>(open)
        };
        Ok(self.cell.env.tasks.blocking(list).await??)
    }

    pub(super) async fn begin_replication(&self, account: AccountId) -> Result<u64, MoveError> {
        // After this linearizable read, the node knows the current format of its group.
        self.cell.index.read(self.deadline()).await?;
        if self.cell.index.replica().version() < format::V14 {
            return Ok(0);
        }
        self.execute(Command::Replica(ReplicationCommand::BeginJob { account })).await?;
        let view = self.cell.index.read(self.deadline()).await?;
        Ok(keys::meta::replication_job(account).get(view.reader())?.unwrap_or_default().0)
    }

    pub(super) async fn replication_sources(&self, after: Option<AccountId>) -> Result<Sources, MoveError> {
        Ok(self.read(move |view| Ok(sources::page(view, after)?)).await?.0)
    }

    pub(super) async fn queued(&self, queue: Queue, after: Bytes) -> Result<Vec<Queued>, MoveError> {
        let (places, view) = self.read(move |view| Ok(places(view.reader(), queue, &after)?)).await?;
        let id = BucketId(queue.bucket);
        let state = view.bucket_state(id)?.filter(|state| state.owner == queue.account);
        let bucket = state.as_ref().map(|state| view.bucket(&state.name)).transpose()?.flatten();
        let Some((state, bucket)) = state.zip(bucket) else { return Ok(Vec::new()) };
        if !may_send(self.cell.index.gate(), &view, queue)? {
            return Ok(Vec::new());
        }
        let record = restrictions::of(view.reader(), queue.account)?;
        let rules = keys::buckets::replication(id).get(view.reader())?;
        let rules = rules.map(|present| History::new(&record, &state.name, present));
        let source = Source { view, name: state.name, bucket, rules };
        let mut all = Vec::new();
        let mut bytes = 0;
        for place in places {
            let (key, version) = queues::version(&place)?;
            let object =
                history::find(source.view.reader(), id, &key, VersionName::Id(version))?.and_then(Found::object);
            let revision = object.as_ref().map_or(0, |object| replication::revision(&object.marks));
            let replicas = self.replicas(&source, (key, version), object).await.map_err(Failure::from);
            bytes += replicas.iter().flatten().map(|(_, replica)| replica.len()).sum::<usize>();
            all.push(Queued { place, revision, replicas });
            if bytes >= QUEUED_BYTES {
                break;
            }
        }
        Ok(all)
    }

    /// A version for each of its destinations.
    async fn replicas(
        &self,
        Source { view, name, bucket, rules }: &Source,
        (key, version): (String, VersionId),
        object: Option<Object>,
    ) -> Result<Vec<(String, Bytes)>, MoveError> {
        let selected = object.as_ref().map_or(Selected::Marker { key: &key }, |object| Selected::object(&key, object));
        let destinations =
            rules.as_ref().map(|rules| rules.destinations(selected, version.written())).unwrap_or_default();
        let Some(rules) = rules.as_ref().filter(|_| !destinations.is_empty()) else { return Ok(Vec::new()) };
        let role = Role::assume(&self.cell, view, (name, bucket), &rules.present.role)?;
        let mut sent = None;
        if let Some(mut object) = object {
            let caller = role.caller(&self.cell, bucket.owner)?;
            let data_key = rights::read(&self.cell, &caller, (view, bucket), (name, &key), &object).await?;
            let secret = data_key.map(|key| self.key.wrap(&self.cell.env.rng, key.secret()));
            // The ACL applies only to the source bucket.
            object.marks.acl = Default::default();
            sent = Some(self.outgoing(view, object, secret)?);
        }
        let one = |to: &Destination| {
            let replica = ReplicatedVersion {
                role: role.clone(),
                to: to.clone(),
                key: key.clone(),
                version,
                object: sent.clone(),
            };
            (to.bucket.clone(), self.key.sign(Message::Replica, format::encode(&replica)))
        };
        Ok(destinations.into_iter().map(one).collect())
    }

    /// Prepares an object for its transfer. `secret` is sent only if the object's blobs hold nothing but its own bytes.
    pub(super) fn outgoing(
        &self,
        view: &IndexView,
        object: Object,
        secret: Option<Vec<u8>>,
    ) -> Result<Sent, StoreError> {
        if object.manifest.is_some() {
            return Ok(self.flatten(object));
        }
        by_origins(view, object, secret).inspect(|sent| self.note_exported(sent.sources.iter().copied()))
    }

    pub(super) async fn read_replica(&self, replica: &[u8], chunk: (u128, u32)) -> Result<Chunk, MoveError> {
        let ReplicatedVersion { role: Role { account, source, .. }, key, version, object, .. } =
            format::decode(self.key.verify(Message::Replica, replica)?)?;
        self.check_owner(Some(account))?;
        let find = move |view: &IndexView| {
            let Some(bucket) = view.bucket(&source)?.filter(|bucket| bucket.owner == account) else { return Ok(None) };
            Ok(history::find(view.reader(), bucket.id, &key, VersionName::Id(version))?.and_then(Found::object))
        };
        let (stored, view) = self.read(find).await?;
        self.read_flattened((&view, account), stored, object.ok_or(Refusal::NotImported)?, chunk).await
    }

    pub(super) async fn deliver(&self, account: AccountId, replica: &[u8]) -> Result<Receipt, MoveError> {
        let ReplicatedVersion { role, to, key, version, object: sent } =
            format::decode(self.key.verify(Message::Replica, replica)?)?;
        let view = self.serving(account).await?;
        let role = role.caller(&self.cell, account)?;
        let object = sent.as_ref().map(|sent| format::decode::<Object>(&sent.record)).transpose()?;
        let bucket = rights::admit((&view, &role), (&to, &key), object.as_ref())?;
        self.await_time(version.written(), view.time()?).await?;
        let known = history::find(view.reader(), bucket.id, &key, VersionName::Id(version))?;
        let knows_holds = self.cell.index.replica().version() >= format::V14;
        let command = move |object, body| {
            if knows_holds { Received::Version { object, body } } else { Received::Replica { object, body } }
        };
        let received = match object.zip(sent) {
            None => Received::Marker(version),
            // Only the tags and locks need updating.
            Some((mut object, _)) if known.is_some() => {
                // Format 13 does not record who has placed a legal hold, so every hold stays.
                object.marks.legal_hold |=
                    !knows_holds && known.and_then(Found::object).is_some_and(|known| known.marks.legal_hold);
                let object = Object { layout: Layout::Segments(Vec::new()), encryption: None, ..object };
                command(format::encode(&object).into(), None)
            }
            Some((object, Sent { sources, body, secret, .. })) => {
                let keys =
                    match rights::key_of_replica(&self.cell, (&view, &role), (&bucket, &to, &key), &object).await? {
                        Some(new) => Some((self.key.open(&secret.ok_or(Refusal::NotImported)?)?, new)),
                        None => None,
                    };
                let class = to.class.unwrap_or(object.headers.class());
                let object = Object { headers: object.headers.with_class(class), ..object };
                let incoming = Incoming { bucket: bucket.id, key, object, sources, body };
                return self.take(account, incoming, keys, command).await;
            }
        };
        self.execute(Command::Replica(ReplicationCommand::Receive { bucket: bucket.id, key, version: received }))
            .await?;
        Ok(Receipt::Imported(self.status(account).await?))
    }

    pub(super) async fn settle(&self, bucket: BucketId, versions: Vec<Settled>) -> Result<(), MoveError> {
        let one = |Settled { place, revision, outcome }| {
            let status = match outcome {
                Outcome::Completed => Some(Status::Completed),
                Outcome::Failed => Some(Status::Failed),
                Outcome::Dropped => None,
            };
            queues::version(&place).map(|(key, version)| Settlement { key, version, revision, status })
        };
        let versions = versions.into_iter().map(one).collect::<Result<_, _>>()?;
        self.execute(Command::Replica(ReplicationCommand::Settle { bucket, versions })).await
    }
}

fn by_origins(view: &IndexView, mut object: Object, secret: Option<Vec<u8>>) -> Result<Sent, StoreError> {
    let origins =
        object.encryption.as_mut().map(|encryption| std::mem::take(&mut encryption.origins)).unwrap_or_default();
    let rename = |blob: &mut BlobId| std::mem::replace(blob, origins.get(blob).copied().unwrap_or(*blob));
    let (sources, body) = match &mut object.layout {
        Layout::Inline(blob) => (Vec::new(), Some(view.inline_body(rename(blob))?)),
        Layout::Segments(segments) => (segments.iter_mut().map(|segment| rename(&mut segment.blob)).collect(), None),
    };
    Ok(Sent { record: format::encode(&object).into(), sources, body, secret })
}
