//! Imports one object into a live bucket: assigns new blob ids, re-encrypts the object if necessary, and waits for its chunks.

use super::{Moves, arrivals::Arrival, error::MoveError};
use bulkhead_cell_index::{
    bytes::chunk_count,
    command::{Command, Refusal},
    encryption::KeyKind,
    format,
    record::{BlobId, BucketId, Layout, Object, Segment},
    replication::{Received, ReplicationCommand},
    residence::NOT_SERVED,
    sharing::References,
    view::IndexView,
};
use bulkhead_cell_ops::{
    data_keys::{DataKey, for_backup},
    encryption::{
        Secret,
        blocks::{BlobCipher, ChunkPlace},
    },
};
use bulkhead_model::AccountId;
use bulkhead_moves::call::{Blob, Receipt};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

/// An incoming object. Its blobs are identified by their origins.
pub struct Incoming {
    pub bucket: BucketId,
    pub key: String,
    pub object: Object,
    /// For each segment, the id under which its chunks are read.
    pub sources: Vec<BlobId>,
    pub body: Option<Bytes>,
}

/// Decrypts the chunks of an object, and encrypts them with another key. Their sizes stay the same.
pub struct Recipher {
    from: Secret,
    /// `None` only checks that the chunks can be decrypted.
    to: Option<Secret>,
    /// Each incoming segment with its local blob id.
    blobs: Vec<(Segment, BlobId)>,
}

impl Recipher {
    /// # Errors
    /// When the bytes are not that chunk of that blob.
    pub fn chunk(&self, (blob, index): (u32, u32), stored: Bytes) -> Result<Bytes, MoveError> {
        let (segment, own) = self.blobs.get(blob as usize).ok_or(MoveError::NoArrival)?;
        let rest = segment.len.saturating_sub(u64::from(index) * u64::from(segment.chunk_bytes));
        let len = u32::try_from(rest).map_or(segment.chunk_bytes, |rest| rest.min(segment.chunk_bytes));
        let place =
            ChunkPlace { index, len, is_last: u64::from(index) + 1 >= chunk_count(segment.len, segment.chunk_bytes) };

        let cipher = BlobCipher::new(&self.from, segment.blob);
        let decrypt = |stored| cipher.decrypt(place, &(0..len), stored).map_err(|_| MoveError::NotAuthentic);
        match &self.to {
            Some(to) => Ok(BlobCipher::new(to, *own).encrypt(place, &decrypt(stored)?).into()),
            None => decrypt(stored.clone()).map(|_| stored),
        }
    }
}

impl Moves {
    /// A linearizable view in which the cell serves the account.
    pub(super) async fn serving(&self, account: AccountId) -> Result<IndexView, MoveError> {
        let view = self.cell.index.read(self.deadline()).await?;
        if view.epoch(account)?.is_none_or(|epoch| epoch == NOT_SERVED) {
            return Err(Refusal::Moved { current: NOT_SERVED }.into());
        }
        Ok(view)
    }

    /// Earlier builds rotate a KMS key to a random secret. If a recovery has lost such a rotation, the next one reuses
    /// its number, and an object that needs the lost secret must not replace a readable one.
    async fn key_check(
        &self,
        account: AccountId,
        kind: &KeyKind,
        blobs: Vec<(Segment, BlobId)>,
    ) -> Result<Option<Arc<Recipher>>, MoveError> {
        if !matches!(kind, KeyKind::Named(named) if named.version > 0) {
            return Ok(None);
        }

        let view = self.serving(account).await?;
        let account_key = self.open_account_key(&view, account).await?.ok_or(Refusal::KeysChanged)?;
        Ok(for_backup(&view, &account_key, kind)?.map(|from| Arc::new(Recipher { from, to: None, blobs })))
    }

    /// `keys` are the object's secret and its new key; without them its bytes stay as they are.
    pub(super) async fn take(
        &self,
        account: AccountId,
        incoming: Incoming,
        keys: Option<(Secret, DataKey)>,
        received: impl FnOnce(Bytes, Option<Bytes>) -> Received,
    ) -> Result<Receipt, MoveError> {
        if self.cell.chunks.is_room_scarce() {
            return Err(MoveError::DiskFull);
        }
        let Incoming { bucket, key, mut object, sources, mut body } = incoming;
        let len = u32::try_from(object.len).unwrap_or(u32::MAX);
        let mut leases = Vec::new();
        let mut blobs = Vec::new();
        let mut segments = match &object.layout {
            Layout::Inline(blob) => vec![Segment { blob: *blob, len: object.len, chunk_bytes: len }],
            Layout::Segments(segments) if segments.len() == sources.len() => segments.clone(),
            Layout::Segments(_) => return Err(Refusal::NotImported.into()),
        };
        for segment in &mut segments {
            let lease = self.cell.index.lease_blob(self.deadline()).await?;
            blobs.push((*segment, lease.blob()));
            segment.blob = lease.blob();
            leases.push(lease);
        }
        let wanted = segments.iter().zip(sources).map(|(segment, source)| {
            let Segment { blob, len, chunk_bytes } =
                if object.encryption.is_some() { segment.encrypted() } else { *segment };
            (Blob { id: source.into(), len, chunk_bytes }, blob)
        });
        let wanted: Vec<_> = wanted.collect();
        object.layout = match (&object.layout, segments.first()) {
            (Layout::Inline(_), Some(only)) => Layout::Inline(only.blob),
            _ => Layout::Segments(segments),
        };
        let mut recipher = None;
        if let Some((from, to)) = keys {
            let new = Recipher { from, to: Some(to.secret().clone()), blobs };
            body = body.map(|body| new.chunk((0, 0), body)).transpose()?;
            object.encryption = Some(to.encryption);
            recipher = Some(Arc::new(new));
        } else if let Some(encryption) = &mut object.encryption {
            recipher = self.key_check(account, &encryption.kind, blobs.clone()).await?;
            if let Some((check, body)) = recipher.as_ref().zip(body.clone()) {
                check.chunk((0, 0), body)?;
            }
            encryption.origins = blobs.into_iter().map(|(segment, own)| (own, segment.blob)).collect();
        }
        self.check_room_for(&wanted)?;
        self.spill_object(account, &mut object, &mut body).await?;
        let version = received(format::encode(&object).into(), body);
        let command = Command::Replica(ReplicationCommand::Receive { bucket, key, version });
        let mut arrival = Arrival::new(command, &wanted, leases, self.cell.env.clock.now());
        arrival.recipher = recipher;
        self.expect(account, arrival, wanted).await
    }

    /// Restores an encrypted object that is not inline. `local` has the account's blobs to reference, by origin. The others are imported, each once, and
    /// later objects can reference them. `keys` are as for [`Self::take`], and require that `local` is empty.
    pub(super) async fn take_shared(
        &self,
        account: AccountId,
        Incoming { bucket, key, mut object, sources, .. }: Incoming,
        mut local: BTreeMap<BlobId, BlobId>,
        keys: Option<(Secret, DataKey)>,
        received: impl FnOnce(Bytes, References) -> Received,
    ) -> Result<Receipt, MoveError> {
        if self.cell.chunks.is_room_scarce() {
            return Err(MoveError::DiskFull);
        }
        let (segments, encryption) = match (&mut object.layout, &mut object.encryption) {
            (Layout::Segments(segments), Some(encryption)) if segments.len() == sources.len() => (segments, encryption),
            _ => return Err(Refusal::NotImported.into()),
        };
        let mut leases = Vec::new();
        let mut wanted = Vec::new();
        let mut imported = Vec::new();
        for (segment, source) in segments.iter_mut().zip(sources) {
            if let Entry::Vacant(entry) = local.entry(segment.blob) {
                let lease = self.cell.index.lease_blob(self.deadline()).await?;
                let Segment { len, chunk_bytes, .. } = segment.encrypted();
                wanted.push((Blob { id: source.into(), len, chunk_bytes }, *entry.insert(lease.blob())));
                imported.push((*segment, lease.blob()));
                leases.push(lease);
            }
            segment.blob = local[&segment.blob];
        }
        let recipher = if let Some((from, to)) = keys {
            let recipher = Recipher { from, to: Some(to.secret().clone()), blobs: imported };
            *encryption = to.encryption;
            Some(Arc::new(recipher))
        } else {
            encryption.origins =
                local.into_iter().filter(|(origin, own)| origin != own).map(|(origin, own)| (own, origin)).collect();
            self.key_check(account, &encryption.kind, imported).await?
        };
        let references = References { new: wanted.iter().map(|(_, own)| (*own, Vec::new())).collect(), source: None };
        let version = received(format::encode(&object).into(), references);
        let command = Command::Replica(ReplicationCommand::Receive { bucket, key, version });
        self.check_room_for(&wanted)?;
        let mut arrival = Arrival::new(command, &wanted, leases, self.cell.env.clock.now());
        arrival.recipher = recipher;
        self.expect(account, arrival, wanted).await
    }
}
