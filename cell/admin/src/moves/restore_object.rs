//! Restores one object of a backup into a bucket that the cell serves.
//!
//! An object counts as restored only if it was stored, or if an equal one is there and all its bytes could be read. Every other case is reported.
//! A restored object references the blobs that its account still has, if its bytes in them can be read.

use super::{Moves, encode, error::MoveError, objects::Incoming, origins};
use bulkhead_cell_chunks::GetError;
use bulkhead_cell_index::{
    command::Refusal,
    encryption::KeyKind,
    format::{self, V14, V15},
    history::Found,
    manifest::Run,
    named_key::KeyState,
    record::{BlobId, Layout, Object, Segment},
    replication::Received,
    sharing::References,
    unsent::Locks,
    view::IndexView,
};
use bulkhead_cell_limits::moves::INSPECTED_BYTES;
use bulkhead_cell_ops::{
    data_keys::{DataKey, for_backup, successor},
    encryption::{OpenKey, Secret, roots::id_of},
    range::{Slice, Slices, chunk_id},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_moves::{
    backup::{LockCall, ObjectKey, ObjectRestore, RestoreObject, parse_id},
    call::{Failure, Receipt},
};
use bytes::Bytes;
use std::collections::BTreeMap;

/// [`RestoreObject::verified`] is an offset in the current object. From this number on, it is an offset in the object that is restored with shared blobs.
const SHARED: u64 = 1 << 63;

/// What happens to the retention and legal hold that an object has in the backup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BackupLocks {
    Dropped,
    Kept,
}

impl BackupLocks {
    /// Whether `current` has everything that a restore of `object` would give it.
    fn is_restored(self, current: &Object, object: &Object, now: Timestamp) -> bool {
        let has_locks = self == Self::Dropped || Locks::of(&current.marks, now).covers(Locks::of(&object.marks, now));
        has_locks
            && current.etag == object.etag
            && current.marks.tags == object.marks.tags
            && current.has_headers_of(object)
    }

    fn with_own_blobs(self, began: Timestamp) -> impl FnOnce(Bytes, Option<Bytes>) -> Received {
        move |object, body| match self {
            Self::Dropped => Received::Restored { object, body, began },
            Self::Kept => Received::RestoredWithLocks { object, body, references: None, began },
        }
    }

    fn with_shared_blobs(self, began: Timestamp) -> impl FnOnce(Bytes, References) -> Received {
        move |object, references| match self {
            Self::Dropped => Received::RestoredShared { object, references, began },
            Self::Kept => Received::RestoredWithLocks { object, body: None, references: Some(references), began },
        }
    }
}

impl Moves {
    pub(super) async fn restore_object(
        &self,
        account: AccountId,
        wanted: RestoreObject,
    ) -> Result<ObjectRestore, MoveError> {
        self.restore_one(account, wanted, BackupLocks::Dropped, self.cell.index.replica().version() >= V14).await
    }

    pub(super) async fn answer_about_locks(&self, account: AccountId, call: LockCall) -> Bytes {
        match call {
            LockCall::Check { bucket } => encode(self.check_lock_support(account, &bucket).await),
            LockCall::Restore(wanted) => encode(self.restore_with_locks(account, *wanted).await),
        }
    }

    async fn restore_with_locks(&self, account: AccountId, wanted: RestoreObject) -> Result<ObjectRestore, MoveError> {
        self.check_lock_support(account, &wanted.bucket).await?;
        self.restore_one(account, wanted, BackupLocks::Kept, true).await
    }

    async fn check_lock_support(&self, account: AccountId, name: &str) -> Result<(), MoveError> {
        let view = self.serving(account).await?;
        if self.cell.index.replica().version() < V15 {
            let why = format!("restoring locks needs index format {V15}; finish upgrading the cell");
            return Err(Failure::Permanent(why).into());
        }

        let bucket = view.bucket(name)?.filter(|bucket| bucket.owner == account).ok_or(Refusal::NoSuchBucket)?;
        if bucket.mode.object_lock.is_none() {
            let why =
                format!("bucket {name} does not have Object Lock; enable it, or specify another bucket with --into");
            return Err(Failure::Permanent(why).into());
        }
        Ok(())
    }

    async fn restore_one(
        &self,
        account: AccountId,
        wanted: RestoreObject,
        locks: BackupLocks,
        may_share: bool,
    ) -> Result<ObjectRestore, MoveError> {
        let RestoreObject { bucket, key, object: described, body, began, verified, secrets } = wanted;
        let unreadable = || Failure::Permanent("cannot decode an object's metadata in the backup".into());
        let object: Object = format::decode(&hex::decode(&described.record).map_err(|_| unreadable())?)?;
        let sources = described.blobs.iter().map(|blob| parse_id(&blob.id).map(BlobId::from).ok_or_else(unreadable));
        let sources = sources.collect::<Result<_, _>>()?;

        let mut view = self.serving(account).await?;
        let mut keys = None;
        if secrets.is_some()
            && let Some(lost) = self.lost_account_key(&view, account, &object, &described.key)?
        {
            (view, keys) = self.replace_account_key(lost).await?;
        }

        let bucket = view.bucket(&bucket)?.filter(|bucket| bucket.owner == account).ok_or(Refusal::NoSuchBucket)?;
        let (current, written) = match view.version(&bucket, &key, None)? {
            Some(Found::Current(current)) => (Some(current.clone()), Some(current.modified)),
            Some(Found::Marker(marker)) => (None, Some(marker.id.written())),
            Some(Found::Old(_)) | None => (None, None),
        };
        let equal = current.as_ref().filter(|current| locks.is_restored(current, &object, self.cell.env.clock.wall()));
        if keys.is_none()
            && let Some(why) = self.unusable_key(&view, account, &object, current.is_some() && equal.is_none()).await?
        {
            return Ok(ObjectRestore::Skipped(why));
        }
        if written >= Some(began) {
            return Ok(match equal {
                // An earlier attempt of this restore has stored the object.
                Some(_) => ObjectRestore::Intact { next: None, bytes: 0 },
                None => ObjectRestore::Skipped("the key was written or deleted after the restore began".into()),
            });
        }
        if let Some(equal) = equal.filter(|_| verified < SHARED)
            && let Some((next, bytes)) = self.verify_object(&view, equal, verified, Some).await?
        {
            return Ok(ObjectRestore::Intact { next, bytes });
        }
        let incoming = Incoming { bucket: bucket.id, key, object, sources, body };
        if let Object { layout: Layout::Segments(segments), encryption: Some(_), .. } = &incoming.object
            && may_share
        {
            let received = locks.with_shared_blobs(began);
            if keys.is_some() {
                let receipt = self.take_shared(account, incoming, BTreeMap::new(), keys, received).await?;
                return Ok(ObjectRestore::Storing(receipt));
            }

            let segments = segments.clone();
            let (mut local, view) = self.read(move |view| local_blobs(view, account, &segments)).await?;
            let own = |origin: BlobId| local.get(&origin).copied();
            match self.verify_object(&view, &incoming.object, verified.saturating_sub(SHARED), own).await? {
                Some((Some(next), bytes)) => return Ok(ObjectRestore::Intact { next: Some(SHARED + next), bytes }),
                Some((None, _)) => {}
                None => local.clear(),
            }
            return self.take_shared(account, incoming, local, None, received).await.map(ObjectRestore::Storing);
        }
        self.take(account, incoming, keys, locks.with_own_blobs(began)).await.map(ObjectRestore::Storing)
    }

    /// The account key of an SSE-S3 object in a backup, unless the account still has that key.
    fn lost_account_key(
        &self,
        view: &IndexView,
        account: AccountId,
        object: &Object,
        key: &ObjectKey,
    ) -> Result<Option<OpenKey>, MoveError> {
        let (ObjectKey::Wrapped(wrapped) | ObjectKey::Manifest { wrapped, .. }) = key else { return Ok(None) };
        let Some(encryption) = &object.encryption else { return Ok(None) };
        let id = encryption.account_key;
        if encryption.kind != KeyKind::Account || view.account_key(account)?.is_some_and(|own| own.id == id) {
            return Ok(None);
        }

        let secret = self.key.open(&hex::decode(wrapped).map_err(|_| MoveError::Secrets)?)?;
        // A worker must not pass off an object with a KMS key as one with SSE-S3.
        Ok((id_of(&secret) == id).then_some(OpenKey { account, id, secret }))
    }

    /// Gives an account without a key its lost one back. Otherwise returns the keys that re-encrypt an object.
    async fn replace_account_key(&self, lost: OpenKey) -> Result<(IndexView, Option<(Secret, DataKey)>), MoveError> {
        let (view, own) = self.own_or_adopted(lost.account, &lost.secret).await?;
        if own.id == lost.id {
            return Ok((view, None));
        }

        let new = successor(&view, (&lost, &own), &KeyKind::Account)?;
        Ok((view, Some((lost.secret, new))))
    }

    /// Serves control planes of earlier builds. They cannot skip an object, nor continue a verification.
    pub(super) async fn put_back(&self, account: AccountId, wanted: RestoreObject) -> Result<Receipt, MoveError> {
        match self.restore_one(account, wanted, BackupLocks::Dropped, false).await? {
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
            return Ok(Some(
                "it was encrypted with a key that the account no longer has; restore the whole account in another \
                 fleet, or extract the object with `read-backup`"
                    .into(),
            ));
        };
        let KeyKind::Named(named) = &encryption.kind else { return Ok(None) };
        let id = named.key;
        let account_key = self.cell.keyring.open(account, &stored).await?;
        if view.named_key(account, id)?.is_some_and(|key| key.versions.len() <= named.version as usize) {
            return Ok(Some(format!(
                "a rotation of its KMS key {id} was lost in a recovery; rotate the key and restore again"
            )));
        }
        if for_backup(view, &account_key, &encryption.kind)?.is_none() {
            return Ok(Some(format!(
                "its KMS key {id} has been destroyed, or was lost in a recovery; if it was lost, restore the whole \
                 account in another fleet"
            )));
        }
        let is_enabled = view.named_key(account, id)?.is_none_or(|key| key.state == KeyState::Enabled);
        Ok((replaces && !is_enabled)
            .then(|| format!("its KMS key {id} is disabled or pending deletion; enable the key and restore again")))
    }

    /// Reads some more of an object from byte `from` on, skipping the blobs for which `local` returns no id. Returns where to continue, if anywhere, and the
    /// number of bytes read. Returns `None` if every node reports a chunk missing or damaged.
    async fn verify_object(
        &self,
        view: &IndexView,
        object: &Object,
        from: u64,
        local: impl Fn(BlobId) -> Option<BlobId>,
    ) -> Result<Option<(Option<u64>, u64)>, MoveError> {
        if let Layout::Inline(blob) = object.layout {
            return Ok(Some((None, view.inline_body(blob)?.len() as u64)));
        }
        let mut position = from;
        let mut bytes = 0;
        for Run { source, offset, len } in object.runs(from..object.len) {
            let own = source.and_then(|source| Some(Segment { blob: local(source.segment.blob)?, ..source.segment }));
            let Some(segment) = own else {
                position += len;
                continue;
            };
            for Slice { blob, chunk, range } in Slices::new(vec![segment], offset..offset + len, u32::MAX) {
                if bytes >= INSPECTED_BYTES {
                    return Ok(Some((Some(position), bytes)));
                }
                position += u64::from(range.end - range.start);
                let stored = if object.encryption.is_some() { chunk.stored_range(&range) } else { range };
                match self.cell.chunks.get(chunk_id(blob, chunk.index), stored, self.cell.chunk_deadline()).await {
                    Err(GetError::Missing { .. }) => return Ok(None),
                    read => bytes += read?.len() as u64,
                }
            }
        }
        Ok(Some((None, bytes)))
    }
}

/// The account's blobs that have the bytes of these segments of a backup, by origin.
fn local_blobs(
    view: &IndexView,
    account: AccountId,
    segments: &[Segment],
) -> Result<BTreeMap<BlobId, BlobId>, MoveError> {
    let mut found = BTreeMap::new();
    for &segment in segments {
        // An imported blob comes first, because it may replace a damaged one.
        let candidates = origins::find(view.reader(), account, segment)?;
        found.extend(candidates.first().map(|(own, _)| (segment.blob, *own)));
    }
    Ok(found)
}
