//! Restores one object of a backup into a bucket that the cell serves.
//!
//! An object counts as restored only if it was stored, or if an equal one is there and all its chunks could be read. Every other case is reported.

use super::{Moves, error::MoveError, objects::Incoming};
use bulkhead_cell_chunks::GetError;
use bulkhead_cell_index::{
    command::Refusal,
    encryption::KeyKind,
    format,
    history::Found,
    named_key::KeyState,
    record::{BlobId, Layout, Object, Segment},
    replication::Received,
    view::IndexView,
};
use bulkhead_cell_limits::moves::INSPECTED_BYTES;
use bulkhead_cell_ops::{data_keys::for_backup, range::chunk_id};
use bulkhead_model::AccountId;
use bulkhead_moves::{
    backup::{ObjectRestore, RestoreObject, parse_id},
    call::{Blob, Failure, Receipt},
};

impl Moves {
    pub(super) async fn restore_object(
        &self,
        account: AccountId,
        wanted: RestoreObject,
    ) -> Result<ObjectRestore, MoveError> {
        let RestoreObject { bucket, key, object: described, body, began, verified } = wanted;
        let unreadable = || Failure::Permanent("cannot decode an object's metadata in the backup".into());
        let object: Object = format::decode(&hex::decode(&described.record).map_err(|_| unreadable())?)?;
        let sources = described.blobs.iter().map(|blob| parse_id(&blob.id).map(BlobId::from).ok_or_else(unreadable));
        let sources = sources.collect::<Result<_, _>>()?;
        let view = self.serving(account).await?;
        let bucket = view.bucket(&bucket)?.filter(|bucket| bucket.owner == account).ok_or(Refusal::NoSuchBucket)?;
        let (current, written) = match view.version(&bucket, &key, None)? {
            Some(Found::Current(current)) => (Some(current.clone()), Some(current.modified)),
            Some(Found::Marker(marker)) => (None, Some(marker.id.written())),
            Some(Found::Old(_)) | None => (None, None),
        };
        let equal = current.as_ref().filter(|current| {
            (current.etag, &current.headers, &current.marks.tags) == (object.etag, &object.headers, &object.marks.tags)
        });
        if let Some(why) = self.unusable_key(&view, account, &object, current.is_some() && equal.is_none()).await? {
            return Ok(ObjectRestore::Skipped(why));
        }
        if written >= Some(began) {
            return Ok(match equal {
                // An earlier attempt of this restore has stored the object.
                Some(_) => ObjectRestore::Intact { next: None, bytes: 0 },
                None => ObjectRestore::Skipped("the key was written or deleted after the restore began".into()),
            });
        }
        if let Some(equal) = equal
            && let Some(intact) = self.verify_object(&view, equal, verified).await?
        {
            return Ok(intact);
        }
        let incoming = Incoming { bucket: bucket.id, key, object, sources, body };
        let restored = |object, body| Received::Restored { object, body, began };
        self.take(account, incoming, None, restored).await.map(ObjectRestore::Storing)
    }

    /// Serves control planes of earlier builds. They cannot skip an object, nor continue a verification.
    pub(super) async fn put_back(&self, account: AccountId, wanted: RestoreObject) -> Result<Receipt, MoveError> {
        match self.restore_object(account, wanted).await? {
            ObjectRestore::Storing(receipt) => Ok(receipt),
            ObjectRestore::Intact { .. } => Ok(Receipt::Imported(self.status(account).await?)),
            ObjectRestore::Skipped(why) => Err(Failure::Permanent(why).into()),
        }
    }

    /// Why the object could not be decrypted after a restore. A KMS key that can be enabled again counts only if the object `replaces` a different one.
    async fn unusable_key(
        &self,
        view: &IndexView,
        account: AccountId,
        object: &Object,
        replaces: bool,
    ) -> Result<Option<String>, MoveError> {
        let Some(encryption) = &object.encryption else { return Ok(None) };
        let Some(stored) = view.account_key(account)?.filter(|stored| stored.id == encryption.account_key) else {
            return Ok(Some("it was encrypted with a key that the account no longer has".into()));
        };
        let KeyKind::Named(named) = &encryption.kind else { return Ok(None) };
        let (id, account_key) = (named.key, self.cell.keyring.open(account, &stored).await?);
        if for_backup(view, &account_key, &encryption.kind)?.is_none() {
            return Ok(Some(format!("its KMS key {id} has been destroyed")));
        }
        let is_enabled = view.named_key(account, id)?.is_none_or(|key| key.state == KeyState::Enabled);
        Ok((replaces && !is_enabled)
            .then(|| format!("its KMS key {id} is disabled or pending deletion; enable the key and restore again")))
    }

    /// Reads some more chunks of an object, after the first `verified`. Returns `None` if every node reports one of them missing or damaged.
    async fn verify_object(
        &self,
        view: &IndexView,
        object: &Object,
        verified: u64,
    ) -> Result<Option<ObjectRestore>, MoveError> {
        let segments = match &object.layout {
            Layout::Inline(blob) => {
                let bytes = view.inline_body(*blob)?.len() as u64;
                return Ok(Some(ObjectRestore::Intact { next: None, bytes }));
            }
            Layout::Segments(segments) => segments,
        };
        let (mut number, mut bytes) = (0, 0);
        for segment in segments {
            let Segment { blob, len, chunk_bytes } =
                if object.encryption.is_some() { segment.encrypted() } else { *segment };
            for (index, len) in (Blob { id: blob.into(), len, chunk_bytes }).chunks() {
                if bytes >= INSPECTED_BYTES {
                    return Ok(Some(ObjectRestore::Intact { next: Some(number), bytes }));
                }
                if number >= verified {
                    match self.cell.chunks.get(chunk_id(blob, index), 0..len, self.cell.chunk_deadline()).await {
                        Err(GetError::Missing { .. }) => return Ok(None),
                        read => bytes += read?.len() as u64,
                    }
                }
                number += 1;
            }
        }
        Ok(Some(ObjectRestore::Intact { next: None, bytes }))
    }
}
