//! Restores one object of a backup into a bucket that the cell serves.
//!
//! An object counts as restored only if it was stored, or if an identical object exists and all of its bytes could be
//! read. Any other object is reported as skipped or failed. If the account still has some of the object's blobs and
//! they are readable, the restored object references them instead of importing them again.

use super::{TransferService, encode_response, error::TransferError, objects::IncomingObject, origins};
use bulkhead_cell_chunks::GetError;
use bulkhead_cell_index::{
    bucket_import,
    command::Rejection,
    encryption::EncryptionKeyKind,
    format,
    manifest::Run,
    named_key::KeyState,
    record::{BlobId, Layout, Object, Segment},
    replication::IncomingVersion,
    sharing::BlobReferences,
    unsent::VersionLocks,
    version_lookup::StoredVersion,
    view::IndexView,
};
use bulkhead_cell_limits::moves::VERIFY_BYTES_PER_CALL;
use bulkhead_cell_ops::{
    data_keys::{DataKey, object_secret_for_internal_use, reencryption_key},
    encryption::{Secret, UnwrappedAccountKey, root_keys::account_key_id},
    range::{ChunkSlice, ChunkSlices, chunk_id},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_transfer::{
    backup::{ObjectEncryptionKey, ObjectLockCall, RestoreObject, RestoreObjectOutcome, parse_blob_id},
    call::TransferFailure,
};
use bytes::Bytes;
use std::collections::BTreeMap;

/// A restore verifies data in two phases, and [`RestoreObject::verify_cursor`] records the progress of both. In the
/// first phase, the cursor is below this base and is an offset in the bucket's current object. In the second phase,
/// which checks whether existing local blobs can be reused, the cursor is this base plus an offset in the backup's
/// object.
const REUSE_CHECK_CURSOR_BASE: u64 = 1 << 63;

/// Whether a restore keeps the retention and legal hold that an object has in the backup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LockHandling {
    Discard,
    Preserve,
}

impl LockHandling {
    /// Whether `current` already has the ETag, tags and headers of `backup_object`, and also its locks if they are to
    /// be preserved.
    fn matches_backup(self, current: &Object, backup_object: &Object, now: Timestamp) -> bool {
        let locks_match = self == Self::Discard
            || VersionLocks::from_attributes(&current.attributes, now)
                .covers(VersionLocks::from_attributes(&backup_object.attributes, now));
        locks_match
            && current.etag == backup_object.etag
            && current.attributes.tags == backup_object.attributes.tags
            && current.has_same_headers_as(backup_object)
    }

    fn version_builder_for_new_blobs(
        self,
        started_at: Timestamp,
    ) -> impl FnOnce(Bytes, Option<Bytes>) -> IncomingVersion {
        move |object, body| match self {
            Self::Discard => IncomingVersion::Restored { object, body, started_at },
            Self::Preserve => IncomingVersion::RestoredWithLocks { object, body, references: None, started_at },
        }
    }

    fn version_builder_for_shared_blobs(
        self,
        started_at: Timestamp,
    ) -> impl FnOnce(Bytes, BlobReferences) -> IncomingVersion {
        move |object, references| match self {
            Self::Discard => IncomingVersion::RestoredWithSharedBlobs { object, references, started_at },
            Self::Preserve => {
                IncomingVersion::RestoredWithLocks { object, body: None, references: Some(references), started_at }
            }
        }
    }
}

impl TransferService {
    pub(super) async fn restore_object(
        &self,
        account: AccountId,
        request: RestoreObject,
    ) -> Result<RestoreObjectOutcome, TransferError> {
        self.restore_if_selected(account, request, LockHandling::Discard).await
    }

    /// If the object is from a signed chain, restores it only if the job's scan has selected it, and counts it there.
    async fn restore_if_selected(
        &self,
        account: AccountId,
        mut request: RestoreObject,
        lock_handling: LockHandling,
    ) -> Result<RestoreObjectOutcome, TransferError> {
        let scan = self.scan_of_job(account)?;
        let signature = request.signature.unwrap_or_default();
        if let Some(scan) = &scan {
            request.verify_cursor = scan.lock().verify_cursor(signature)?;
        }

        let outcome = self.restore_with_options(account, request, lock_handling).await?;
        if let Some(scan) = scan {
            scan.lock().record_outcome(signature, &outcome);
        }
        Ok(outcome)
    }

    pub(super) async fn handle_object_lock_call(&self, account: AccountId, call: ObjectLockCall) -> Bytes {
        match call {
            ObjectLockCall::CheckSupported { bucket } => {
                encode_response(self.check_lock_support(account, &bucket).await)
            }
            ObjectLockCall::Restore(request) => encode_response(self.restore_with_locks(account, *request).await),
            ObjectLockCall::FindLocked(request) => {
                encode_response(find_locked(&request.0.records, self.node.env.clock.expiry_time()))
            }
        }
    }

    async fn restore_with_locks(
        &self,
        account: AccountId,
        request: RestoreObject,
    ) -> Result<RestoreObjectOutcome, TransferError> {
        self.check_lock_support(account, &request.bucket).await?;
        self.restore_if_selected(account, request, LockHandling::Preserve).await
    }

    async fn check_lock_support(&self, account: AccountId, name: &str) -> Result<(), TransferError> {
        let view = self.view_if_account_is_served(account).await?;
        let bucket = view.bucket(name)?.filter(|bucket| bucket.owner == account).ok_or(Rejection::NoSuchBucket)?;
        if bucket.mode.object_lock.is_none() {
            let message =
                format!("bucket {name} does not have Object Lock; enable it, or specify another bucket with --into");
            return Err(TransferFailure::Permanent(message).into());
        }
        Ok(())
    }

    async fn restore_with_options(
        &self,
        account: AccountId,
        request: RestoreObject,
        lock_handling: LockHandling,
    ) -> Result<RestoreObjectOutcome, TransferError> {
        let RestoreObject {
            bucket,
            key,
            object: catalogue_object,
            inline_body: body,
            started_at,
            verify_cursor,
            sealed_backup_key,
            signature: _,
        } = request;
        let object = decode_record(&catalogue_object.record)?;
        let source_blob_ids = catalogue_object
            .blobs
            .iter()
            .map(|blob| parse_blob_id(&blob.id).map(BlobId::from).ok_or_else(decode_error));
        let source_blob_ids = source_blob_ids.collect::<Result<_, _>>()?;

        let mut view = self.view_if_account_is_served(account).await?;
        let mut rekey = None;
        if sealed_backup_key.is_some()
            && let Some(lost_key) = self.lost_account_key(&view, account, &object, &catalogue_object.encryption_key)?
        {
            (view, rekey) = self.reinstate_key_or_prepare_rekey(lost_key).await?;
        }

        let bucket = view.bucket(&bucket)?.filter(|bucket| bucket.owner == account).ok_or(Rejection::NoSuchBucket)?;
        if bucket_import::is_open(view.reader(), bucket.id)? {
            return Ok(RestoreObjectOutcome::Skipped("the bucket is being imported".into()));
        }

        let (current, last_write_at) = match view.version(&bucket, &key, None)? {
            Some(StoredVersion::Current(current)) => (Some(current.clone()), Some(current.modified_at)),
            Some(StoredVersion::DeleteMarker(marker)) => {
                let now = self.node.env.clock.wall_time();
                (None, Some(marker.id.written_at()).filter(|time| !bulkhead_model::clock::is_far_ahead(*time, now)))
            }
            Some(StoredVersion::Noncurrent(_)) | None => (None, None),
        };

        let identical_object = current
            .as_ref()
            .filter(|current| lock_handling.matches_backup(current, &object, self.node.env.clock.expiry_time()));
        if rekey.is_none()
            && let Some(reason) = self
                .unusable_key_reason(&view, account, &object, current.is_some() && identical_object.is_none())
                .await?
        {
            return Ok(RestoreObjectOutcome::Skipped(reason));
        }

        if last_write_at >= Some(started_at) {
            return Ok(match identical_object {
                // An earlier attempt of this restore has stored the object.
                Some(_) => RestoreObjectOutcome::Intact { next: None, bytes: 0 },
                None => RestoreObjectOutcome::Skipped("the key was written or deleted after the restore began".into()),
            });
        }

        if let Some(identical_object) = identical_object.filter(|_| verify_cursor < REUSE_CHECK_CURSOR_BASE)
            && let Some((next, bytes)) = self.verify_object(&view, identical_object, verify_cursor, Some).await?
        {
            return Ok(RestoreObjectOutcome::Intact { next, bytes });
        }

        let incoming = IncomingObject { bucket: bucket.id, key, object, source_blob_ids, inline_body: body };
        if let Object { layout: Layout::Segments(segments), encryption: Some(_), .. } = &incoming.object {
            let make_version = lock_handling.version_builder_for_shared_blobs(started_at);
            if rekey.is_some() {
                let receipt =
                    self.import_shared_object(account, incoming, BTreeMap::new(), rekey, make_version).await?;
                return Ok(RestoreObjectOutcome::Storing(receipt));
            }

            let segments = segments.clone();
            let (mut blobs_by_origin, view) =
                self.run_linearizable_read(move |view| local_blobs_by_origin(view, account, &segments)).await?;
            let local_id = |origin: BlobId| blobs_by_origin.get(&origin).copied();
            match self
                .verify_object(&view, &incoming.object, verify_cursor.saturating_sub(REUSE_CHECK_CURSOR_BASE), local_id)
                .await?
            {
                Some((Some(next), bytes)) => {
                    return Ok(RestoreObjectOutcome::Intact { next: Some(REUSE_CHECK_CURSOR_BASE + next), bytes });
                }
                Some((None, _)) => {}
                None => blobs_by_origin.clear(),
            }

            return self
                .import_shared_object(account, incoming, blobs_by_origin, None, make_version)
                .await
                .map(RestoreObjectOutcome::Storing);
        }

        self.import_object(account, incoming, rekey, lock_handling.version_builder_for_new_blobs(started_at))
            .await
            .map(RestoreObjectOutcome::Storing)
    }

    /// If the backup's object uses SSE-S3 with an account key that the account no longer has, returns that key as
    /// recovered from the backup.
    fn lost_account_key(
        &self,
        view: &IndexView,
        account: AccountId,
        object: &Object,
        key: &ObjectEncryptionKey,
    ) -> Result<Option<UnwrappedAccountKey>, TransferError> {
        let (ObjectEncryptionKey::Wrapped(wrapped) | ObjectEncryptionKey::Manifest { wrapped, .. }) = key else {
            return Ok(None);
        };
        let Some(encryption) = &object.encryption else { return Ok(None) };
        let id = encryption.account_key_id;
        if encryption.key_kind != EncryptionKeyKind::Account
            || view.account_key(account)?.is_some_and(|local_key| local_key.id == id)
        {
            return Ok(None);
        }

        let secret =
            self.transfer_key.unwrap_secret(&hex::decode(wrapped).map_err(|_| TransferError::UndecryptableSecrets)?)?;
        // Check that the secret matches the account key's id. Otherwise a transfer worker could pass off an object that
        // uses a KMS key as an SSE-S3 object.
        Ok((account_key_id(&secret) == id).then_some(UnwrappedAccountKey { account, id, secret }))
    }

    /// If the account has no key, makes `lost_key` its key again. If it has a different key, returns the secret of
    /// `lost_key` and the new key with which to re-encrypt the object.
    async fn reinstate_key_or_prepare_rekey(
        &self,
        lost_key: UnwrappedAccountKey,
    ) -> Result<(IndexView, Option<(Secret, DataKey)>), TransferError> {
        let (view, local_key) = self.get_or_init_account_key(lost_key.account, &lost_key.secret).await?;
        if local_key.id == lost_key.id {
            return Ok((view, None));
        }

        let new_key = reencryption_key(&view, (&lost_key, &local_key), &EncryptionKeyKind::Account)?;
        Ok((view, Some((lost_key.secret, new_key))))
    }

    /// Returns the reason, if any, why the object could not be decrypted after a restore. A KMS key that is disabled or
    /// pending deletion is reported only if `replaces_object` is set, meaning that the restore would overwrite a
    /// different object.
    async fn unusable_key_reason(
        &self,
        view: &IndexView,
        account: AccountId,
        object: &Object,
        replaces_object: bool,
    ) -> Result<Option<String>, TransferError> {
        let Some(encryption) = &object.encryption else { return Ok(None) };
        let Some(wrapped_key) =
            view.account_key(account)?.filter(|wrapped_key| wrapped_key.id == encryption.account_key_id)
        else {
            return Ok(Some(
                "it was encrypted with a key that the account no longer has; restore the whole account in another \
                 fleet, or extract the object with `read-backup`"
                    .into(),
            ));
        };

        let EncryptionKeyKind::Named(named_key) = &encryption.key_kind else { return Ok(None) };
        let id = named_key.key_id;
        let account_key = self.node.keyring.unwrap_account_key(account, &wrapped_key).await?;
        if view.named_key(account, id)?.is_some_and(|key| key.wrapped_versions.len() <= named_key.version as usize) {
            return Ok(Some(format!(
                "a rotation of its KMS key {id} was lost in a recovery; rotate the key and restore again"
            )));
        }

        if object_secret_for_internal_use(view, &account_key, &encryption.key_kind)?.is_none() {
            return Ok(Some(format!(
                "its KMS key {id} has been destroyed, or was lost in a recovery; if it was lost, restore the whole \
                 account in another fleet"
            )));
        }

        let is_enabled = view.named_key(account, id)?.is_none_or(|key| key.state == KeyState::Enabled);
        Ok((replaces_object && !is_enabled)
            .then(|| format!("its KMS key {id} is disabled or pending deletion; enable the key and restore again")))
    }

    /// Reads the next range of an object, starting at byte `from` and skipping the blobs for which `to_local_id`
    /// returns no id. Returns the offset at which to continue, if any, and the number of bytes read. Returns `None` if
    /// every node reports a chunk as missing or damaged.
    async fn verify_object(
        &self,
        view: &IndexView,
        object: &Object,
        from: u64,
        to_local_id: impl Fn(BlobId) -> Option<BlobId>,
    ) -> Result<Option<(Option<u64>, u64)>, TransferError> {
        if let Layout::Inline(blob) = object.layout {
            return Ok(Some((None, view.inline_body(blob)?.len() as u64)));
        }

        let mut position = from;
        let mut bytes = 0;
        for Run { source, offset, len } in object.runs(from..object.len) {
            let local_segment =
                source.and_then(|source| Some(Segment { blob: to_local_id(source.segment.blob)?, ..source.segment }));
            let Some(segment) = local_segment else {
                position += len;
                continue;
            };

            for ChunkSlice { blob, chunk, range } in ChunkSlices::new(vec![segment], offset..offset + len, u32::MAX) {
                if bytes >= VERIFY_BYTES_PER_CALL {
                    return Ok(Some((Some(position), bytes)));
                }

                position += u64::from(range.end - range.start);
                let stored_range = if object.encryption.is_some() { chunk.stored_range(&range) } else { range };
                match self.node.chunks.get(chunk_id(blob, chunk.index), stored_range, self.node.chunk_deadline()).await
                {
                    Err(GetError::Missing { .. }) => return Ok(None),
                    result => bytes += result?.len() as u64,
                }
            }
        }

        Ok(Some((None, bytes)))
    }
}

fn decode_error() -> TransferFailure {
    TransferFailure::Permanent("cannot decode an object's metadata in the backup".into())
}

fn decode_record(record: &str) -> Result<Object, TransferError> {
    Ok(format::decode(&hex::decode(record).map_err(|_| decode_error())?)?)
}

/// Returns the position of the first object record that is locked at `now`.
fn find_locked(records: &[String], now: Timestamp) -> Result<Option<u64>, TransferError> {
    for (position, record) in (0..).zip(records) {
        if VersionLocks::from_attributes(&decode_record(record)?.attributes, now).is_locked() {
            return Ok(Some(position));
        }
    }
    Ok(None)
}

/// Returns the account's blobs that contain the bytes of these segments of a backup, keyed by origin (the id under
/// which a blob was encrypted).
fn local_blobs_by_origin(
    view: &IndexView,
    account: AccountId,
    segments: &[Segment],
) -> Result<BTreeMap<BlobId, BlobId>, TransferError> {
    let mut blobs_by_origin = BTreeMap::new();
    for &segment in segments {
        // Use the first match. An imported blob is listed before the original, because it may have replaced a damaged
        // one.
        let candidates = origins::find_blobs_by_origin(view.reader(), account, segment)?;
        blobs_by_origin.extend(candidates.first().map(|(local_id, _)| (segment.blob, *local_id)));
    }
    Ok(blobs_by_origin)
}
