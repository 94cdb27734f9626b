//! Imports one object into a bucket that the cell serves: assigns new blob ids, re-encrypts the object if necessary,
//! and waits for its chunks.

use super::{TransferService, error::TransferError, pending_imports::PendingImport};
use bulkhead_cell_index::{
    blob_liveness::chunk_count,
    command::{Command, Rejection},
    encryption::EncryptionKeyKind,
    format,
    move_state::UNSERVED_EPOCH,
    record::{BlobId, BucketId, Layout, Object, Segment},
    replication::{IncomingVersion, ReplicationCommand},
    sharing::BlobReferences,
    view::IndexView,
};
use bulkhead_cell_ops::{
    data_keys::{DataKey, object_secret_for_internal_use},
    encryption::{
        Secret,
        blocks::{BlobCipher, ChunkPosition},
    },
};
use bulkhead_model::AccountId;
use bulkhead_transfer::call::{Blob, ImportReceipt};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

/// An incoming object. Its blobs are identified by their origins, the ids under which they were encrypted.
pub struct IncomingObject {
    pub bucket: BucketId,
    pub key: String,
    pub object: Object,
    /// For each segment, the id of its blob in the source, from which the chunks are read.
    pub source_blob_ids: Vec<BlobId>,
    pub inline_body: Option<Bytes>,
}

/// Decrypts the chunks of an incoming object, either to encrypt them with another key or only to verify them. Their
/// sizes stay the same.
pub struct ChunkDecryptor {
    old_secret: Secret,
    /// The key to re-encrypt with. If `None`, each chunk is only checked to be decryptable, and is stored unchanged.
    new_secret: Option<Secret>,
    /// Each incoming segment with its local blob id.
    blobs: Vec<(Segment, BlobId)>,
}

impl ChunkDecryptor {
    /// Re-encrypts or verifies one chunk.
    ///
    /// # Errors
    /// Fails if the bytes are not the specified chunk of the specified blob.
    pub fn reencrypt_or_verify_chunk(
        &self,
        (blob_index, index): (u32, u32),
        ciphertext: Bytes,
    ) -> Result<Bytes, TransferError> {
        let (segment, local_id) = self.blobs.get(blob_index as usize).ok_or(TransferError::NoPendingImport)?;
        let remaining_bytes = segment.len.saturating_sub(u64::from(index) * u64::from(segment.chunk_bytes));
        let len = u32::try_from(remaining_bytes)
            .map_or(segment.chunk_bytes, |remaining_bytes| remaining_bytes.min(segment.chunk_bytes));
        let position = ChunkPosition {
            index,
            len,
            is_last: u64::from(index) + 1 >= chunk_count(segment.len, segment.chunk_bytes),
        };

        let cipher = BlobCipher::new(&self.old_secret, segment.blob);
        let decrypt = |ciphertext| {
            cipher.decrypt(position, &(0..len), ciphertext).map_err(|_| TransferError::UndecryptableChunks)
        };
        match &self.new_secret {
            Some(new_secret) => {
                Ok(BlobCipher::new(new_secret, *local_id).encrypt(position, &decrypt(ciphertext)?).into())
            }
            None => decrypt(ciphertext.clone()).map(|_| ciphertext),
        }
    }
}

impl TransferService {
    /// Returns a linearizable view. Fails unless the cell serves the account.
    pub(super) async fn view_if_account_is_served(&self, account: AccountId) -> Result<IndexView, TransferError> {
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        if view.account_epoch(account)?.is_none_or(|epoch| epoch == UNSERVED_EPOCH) {
            return Err(Rejection::AccountMoved { current_epoch: UNSERVED_EPOCH }.into());
        }
        Ok(view)
    }

    /// If the object uses a rotated KMS key, returns a verifier that checks that its chunks decrypt with this cell's
    /// version of the key.
    ///
    /// Earlier builds generate a random secret for each rotation. If a recovery has lost a rotation, the next rotation
    /// reuses its version number with a different secret. An object that needs the lost secret would be unreadable, and
    /// must not replace a readable object.
    async fn verifier_for_rotated_key(
        &self,
        account: AccountId,
        kind: &EncryptionKeyKind,
        blobs: Vec<(Segment, BlobId)>,
    ) -> Result<Option<Arc<ChunkDecryptor>>, TransferError> {
        if !matches!(kind, EncryptionKeyKind::Named(named_key) if named_key.version > 0) {
            return Ok(None);
        }

        let view = self.view_if_account_is_served(account).await?;
        let account_key = self.unwrap_account_key(&view, account).await?.ok_or(Rejection::EncryptionKeysChanged)?;
        Ok(object_secret_for_internal_use(&view, &account_key, kind)?
            .map(|old_secret| Arc::new(ChunkDecryptor { old_secret, new_secret: None, blobs })))
    }

    /// Imports one object. `rekey` holds the object's current secret and the key to re-encrypt it with. If `rekey` is
    /// `None`, the object is not re-encrypted.
    pub(super) async fn import_object(
        &self,
        account: AccountId,
        incoming: IncomingObject,
        rekey: Option<(Secret, DataKey)>,
        make_version: impl FnOnce(Bytes, Option<Bytes>) -> IncomingVersion,
    ) -> Result<ImportReceipt, TransferError> {
        if self.node.chunks.is_space_scarce() {
            return Err(TransferError::DisksNearlyFull);
        }

        let IncomingObject { bucket, key, mut object, source_blob_ids, inline_body: mut body } = incoming;
        let len = u32::try_from(object.len).unwrap_or(u32::MAX);
        let mut leases = Vec::new();
        let mut blobs = Vec::new();
        let mut segments = match &object.layout {
            Layout::Inline(blob) => vec![Segment { blob: *blob, len: object.len, chunk_bytes: len }],
            Layout::Segments(segments) if segments.len() == source_blob_ids.len() => segments.clone(),
            Layout::Segments(_) => return Err(Rejection::InvalidImport.into()),
        };

        for segment in &mut segments {
            let lease = self.node.index.lease_blob_id(self.deadline()).await?;
            blobs.push((*segment, lease.blob()));
            segment.blob = lease.blob();
            leases.push(lease);
        }

        let needed_blobs = segments.iter().zip(source_blob_ids).map(|(segment, source)| {
            let Segment { blob, len, chunk_bytes } =
                if object.encryption.is_some() { segment.with_encrypted_sizes() } else { *segment };
            (Blob { id: source.into(), len, chunk_bytes }, blob)
        });

        let needed_blobs: Vec<_> = needed_blobs.collect();
        object.layout = match (&object.layout, segments.first()) {
            (Layout::Inline(_), Some(segment)) => Layout::Inline(segment.blob),
            _ => Layout::Segments(segments),
        };

        let mut decryptor = None;
        if let Some((old_secret, new_key)) = rekey {
            let new_decryptor = ChunkDecryptor { old_secret, new_secret: Some(new_key.secret().clone()), blobs };
            body = body.map(|body| new_decryptor.reencrypt_or_verify_chunk((0, 0), body)).transpose()?;
            object.encryption = Some(new_key.encryption);
            decryptor = Some(Arc::new(new_decryptor));
        } else if let Some(encryption) = &mut object.encryption {
            decryptor = self.verifier_for_rotated_key(account, &encryption.key_kind, blobs.clone()).await?;
            if let Some((verifier, body)) = decryptor.as_ref().zip(body.clone()) {
                verifier.reencrypt_or_verify_chunk((0, 0), body)?;
            }
            encryption.origin_blob_ids =
                blobs.into_iter().map(|(segment, local_id)| (local_id, segment.blob)).collect();
        }

        self.check_space_for_blobs(&needed_blobs)?;
        self.spill_object_inline_body(account, &mut object, &mut body).await?;
        let version = make_version(format::encode(&object).into(), body);
        let command = Command::Replication(ReplicationCommand::StoreVersion { bucket, key, version });
        let mut pending_import = PendingImport::new(command, &needed_blobs, leases, self.node.env.clock.now());
        pending_import.decryptor = decryptor;
        self.start_import(account, pending_import, needed_blobs).await
    }

    /// Restores an encrypted object that is not inline, sharing blobs with the account's other objects where possible.
    ///
    /// `local_blobs` maps origins to existing blobs that the object should reference. Every other blob is imported
    /// once, and objects that are restored later can reference it. `rekey` has the same meaning as in
    /// [`Self::import_object`]. If it is set, `local_blobs` must be empty.
    pub(super) async fn import_shared_object(
        &self,
        account: AccountId,
        IncomingObject { bucket, key, mut object, source_blob_ids, .. }: IncomingObject,
        mut local_blobs: BTreeMap<BlobId, BlobId>,
        rekey: Option<(Secret, DataKey)>,
        make_version: impl FnOnce(Bytes, BlobReferences) -> IncomingVersion,
    ) -> Result<ImportReceipt, TransferError> {
        if self.node.chunks.is_space_scarce() {
            return Err(TransferError::DisksNearlyFull);
        }

        let (segments, encryption) = match (&mut object.layout, &mut object.encryption) {
            (Layout::Segments(segments), Some(encryption)) if segments.len() == source_blob_ids.len() => {
                (segments, encryption)
            }
            _ => return Err(Rejection::InvalidImport.into()),
        };

        let mut leases = Vec::new();
        let mut needed_blobs = Vec::new();
        let mut imported_blobs = Vec::new();
        for (segment, source) in segments.iter_mut().zip(source_blob_ids) {
            if let Entry::Vacant(entry) = local_blobs.entry(segment.blob) {
                let lease = self.node.index.lease_blob_id(self.deadline()).await?;
                let Segment { len, chunk_bytes, .. } = segment.with_encrypted_sizes();
                needed_blobs.push((Blob { id: source.into(), len, chunk_bytes }, *entry.insert(lease.blob())));
                imported_blobs.push((*segment, lease.blob()));
                leases.push(lease);
            }
            segment.blob = local_blobs[&segment.blob];
        }

        let decryptor = if let Some((old_secret, new_key)) = rekey {
            let decryptor =
                ChunkDecryptor { old_secret, new_secret: Some(new_key.secret().clone()), blobs: imported_blobs };
            *encryption = new_key.encryption;
            Some(Arc::new(decryptor))
        } else {
            encryption.origin_blob_ids = local_blobs
                .into_iter()
                .filter(|(origin, local_id)| origin != local_id)
                .map(|(origin, local_id)| (local_id, origin))
                .collect();
            self.verifier_for_rotated_key(account, &encryption.key_kind, imported_blobs).await?
        };

        let references = BlobReferences {
            new_blobs: needed_blobs.iter().map(|(_, local_id)| (*local_id, Vec::new())).collect(),
            source_bucket: None,
        };

        let version = make_version(format::encode(&object).into(), references);
        let command = Command::Replication(ReplicationCommand::StoreVersion { bucket, key, version });
        self.check_space_for_blobs(&needed_blobs)?;

        let mut pending_import = PendingImport::new(command, &needed_blobs, leases, self.node.env.clock.now());
        pending_import.decryptor = decryptor;
        pending_import.restored_object = Some(Arc::new(object));
        self.start_import(account, pending_import, needed_blobs).await
    }
}
