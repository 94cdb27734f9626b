//! Lists, merges and downloads saved versions. These are writes that had not reached the standby before a failover, and
//! were later saved in a hidden bucket of the account. Merging a version moves it into the bucket that it was
//! originally written to.

use super::permanent_error;
use crate::{TransferService, error::TransferError};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    encryption::EncryptionKeyKind,
    format,
    keys::{buckets, entry_with_prefix, objects},
    lifecycle::DayLength,
    named_key::KeyState,
    record::{BucketId, Layout, Object},
    replication::ReplicationCommand,
    restrictions::{self, safeguards::BucketSafeguard},
    unsent::{self, UnsentVersion, VersionLocks},
    view::IndexView,
};
use bulkhead_cell_limits::moves::{UNSENT_RETENTION_DAYS, UNSENT_WRITES_PER_CALL};
use bulkhead_cell_ops::{
    data_keys::object_secret_for_internal_use,
    encryption::{
        Secret,
        blocks::{BlobCipher, ChunkPosition},
    },
    etag, version_id,
};
use bulkhead_model::{AccountId, api::control_plane::SavedUnsentVersion};
use bulkhead_raft_store::StateReader as _;
use bulkhead_transfer::{call::Chunk, unsent_writes::MergeResult};

const KEY_DESTROYED_MESSAGE: &str = "its KMS key has been destroyed";

impl TransferService {
    pub(super) async fn list_saved_versions(
        &self,
        account: AccountId,
        after: String,
    ) -> Result<(Vec<SavedUnsentVersion>, bool), TransferError> {
        let view = self.view_if_account_is_served(account).await?;
        self.node.env.tasks.run_blocking_work(move || list_page(&view, account, &after)).await?
    }

    /// Merges a saved version into its original bucket. Also succeeds if the hidden bucket no longer contains the
    /// version, so that a merge can be retried.
    pub(super) async fn merge_saved_version(
        &self,
        account: AccountId,
        id: String,
        allow_sse_s3: bool,
    ) -> Result<MergeResult, TransferError> {
        let unsent_version = parse_unsent_version_id(&id)?;
        let view = self.view_if_account_is_served(account).await?;
        let Some((hidden_bucket_id, object)) = find_saved_version(&view, account, &id)? else {
            return Ok(MergeResult::default());
        };
        reject_if_kms_key_lost(&unsent_version, allow_sse_s3)?;

        let target_bucket = buckets::by_name(&unsent_version.bucket)
            .get(view.reader())?
            .filter(|target_bucket| target_bucket.owner == account);
        let is_absent_from_bucket = match &target_bucket {
            Some(target_bucket) => unsent::find_same_version(
                view.reader(),
                target_bucket.id,
                &unsent_version.key,
                &unsent_version.metadata,
            )?
            .is_none(),
            None => false,
        };

        if object
            .encryption
            .as_ref()
            .is_some_and(|encryption| matches!(encryption.key_kind, EncryptionKeyKind::Customer { .. }))
            && target_bucket.is_some_and(|bucket| !bucket.encryption.allows_customer_keys)
            && is_absent_from_bucket
        {
            return Err(permanent_error(
                "the version uses SSE-C, which the bucket blocks; allow SSE-C on the bucket first",
            ));
        }

        if object.named_key_id().is_some() {
            self.object_secret(&view, account, &object).await?;
        }

        let public_grants_removed = is_absent_from_bucket
            && object.attributes.acl.iter().any(|grant| grant.grantee.is_public())
            && BucketSafeguard::BlockPublicAcls.was_enabled_at(
                &restrictions::load(view.reader(), account)?,
                &unsent_version.bucket,
                unsent_version.metadata.modified_at,
            );

        match self
            .execute(Command::Replication(ReplicationCommand::MergeUnsentWrite {
                bucket: hidden_bucket_id,
                unsent_key: id,
            }))
            .await
        {
            Err(TransferError::Rejected(rejection)) => {
                Err(explain_merge_rejection(&rejection).map_or_else(|| rejection.into(), permanent_error))
            }
            outcome => outcome.map(|()| MergeResult { public_grants_removed }),
        }
    }

    pub(super) async fn download_saved_version(
        &self,
        account: AccountId,
        id: &str,
        offset: u64,
        allow_sse_s3: bool,
    ) -> Result<Chunk, TransferError> {
        let view = self.view_if_account_is_served(account).await?;
        let (_, object) = find_saved_version(&view, account, id)?
            .ok_or_else(|| permanent_error("the version has already been merged or has expired"))?;

        reject_if_kms_key_lost(&parse_unsent_version_id(id)?, allow_sse_s3)?;
        if let Some(id) = object.named_key_id()
            && view.named_key(account, id)?.is_some_and(|key| key.state != KeyState::Enabled)
        {
            return Err(permanent_error(format!(
                "its KMS key {id} is not enabled; ask the tenant to enable it, or merge the version"
            )));
        }

        let secret = self.object_secret(&view, account, &object).await?;
        if offset >= object.len {
            return Err(permanent_error(format!("byte {offset} is beyond the end of this version")));
        }

        let Layout::Inline(blob) = object.layout else {
            let range = offset..object.len.min(offset + u64::from(self.node.chunking.chunk_bytes));
            let plaintext = self.read_plaintext(account, &object, secret.as_ref(), range).await?;
            return Ok(Chunk::new(
                plaintext.ok_or_else(|| permanent_error("the version is damaged on all nodes"))?.into(),
            ));
        };

        let [offset, len] = [offset, object.len].map(|bytes| u32::try_from(bytes).expect("an inline body is small"));
        let mut body = view.inline_body(blob)?;
        if let Some((secret, encryption)) = secret.zip(object.encryption) {
            let cipher = BlobCipher::new(&secret, encryption.origin_blob_id(blob));
            body = cipher
                .decrypt(ChunkPosition::only_chunk(len), &(0..len), body)
                .map_err(|_| TransferError::UndecryptableChunks)?;
        }
        Ok(Chunk::new(body.slice(offset as usize..)))
    }

    /// Returns the object's secret, or `None` if the object is not encrypted.
    async fn object_secret(
        &self,
        view: &IndexView,
        account: AccountId,
        object: &Object,
    ) -> Result<Option<Secret>, TransferError> {
        let Some(encryption) = &object.encryption else { return Ok(None) };
        let account_key = self.unwrap_account_key(view, account).await?.ok_or(Rejection::EncryptionKeysChanged)?;
        let error_message = match encryption.key_kind {
            EncryptionKeyKind::Customer { .. } => {
                "SSE-C versions cannot be downloaded; merge the version so that the tenant can read it"
            }
            EncryptionKeyKind::Account | EncryptionKeyKind::Named(_) => KEY_DESTROYED_MESSAGE,
        };

        object_secret_for_internal_use(view, &account_key, &encryption.key_kind)?
            .map(Some)
            .ok_or_else(|| permanent_error(error_message))
    }
}

fn parse_unsent_version_id(id: &str) -> Result<UnsentVersion, TransferError> {
    UnsentVersion::parse(id).ok_or_else(|| permanent_error("invalid unsent version id"))
}

/// Rejects a version whose KMS key is missing, unless `allow_sse_s3` is set. Such a version was saved with SSE-S3, so
/// the state and the policy of that key no longer protect it.
fn reject_if_kms_key_lost(unsent_version: &UnsentVersion, allow_sse_s3: bool) -> Result<(), TransferError> {
    if unsent_version.metadata.has_lost_kms_key && !allow_sse_s3 {
        return Err(permanent_error(
            "the version's KMS key is missing, and the tenant may have disabled or deleted it; if the tenant agrees \
             that the version may be read without that key, use --allow-sse-s3",
        ));
    }
    Ok(())
}

fn find_saved_version(
    view: &IndexView,
    account: AccountId,
    id: &str,
) -> Result<Option<(BucketId, Object)>, TransferError> {
    let Some(hidden_bucket) = unsent::hidden_bucket(view.reader(), account)? else { return Ok(None) };
    Ok(view.object(hidden_bucket.id, id)?.map(|object| (hidden_bucket.id, object)))
}

fn list_page(
    view: &IndexView,
    account: AccountId,
    after: &str,
) -> Result<(Vec<SavedUnsentVersion>, bool), TransferError> {
    let Some(hidden_bucket) = unsent::hidden_bucket(view.reader(), account)? else { return Ok((Vec::new(), false)) };
    let mut cursor = view.reader().cursor(objects::FAMILY);
    let mut versions = Vec::new();
    let now = view.last_command_time()?;
    cursor.seek(&[objects::key_prefix(hidden_bucket.id, after.as_bytes()), vec![0]].concat())?;

    while let Some((id, value)) = entry_with_prefix(&*cursor, &objects::key_prefix(hidden_bucket.id, &[])) {
        if versions.len() == UNSENT_WRITES_PER_CALL {
            return Ok((versions, true));
        }

        let id = objects::parse_key(id)?;
        let object: Object = format::decode(value)?;
        let UnsentVersion { bucket, key, metadata } = UnsentVersion::parse(&id)
            .ok_or_else(|| permanent_error(format!("the kept version {id:?} has an invalid id")))?;
        let locks = VersionLocks::from_attributes(&object.attributes, now);
        let expiry = DayLength::default().end_after_days(object.modified_at, UNSENT_RETENTION_DAYS);
        let kept_until = locks.retention.map_or(expiry, |retention| retention.until.max(expiry));

        versions.push(SavedUnsentVersion {
            id,
            bucket,
            key,
            version: version_id::format(metadata.version.client_version_id()),
            size: object.len,
            etag: etag::format(&object.etag),
            written_at: metadata.modified_at,
            kept_until: (!locks.has_legal_hold).then_some(kept_until),
            is_locked: locks.is_locked(),
        });

        cursor.advance()?;
    }

    Ok((versions, false))
}

/// Explains to the operator why a merge was rejected.
fn explain_merge_rejection(rejection: &Rejection) -> Option<&'static str> {
    let reasons = [
        (Rejection::NoSuchBucket, "the bucket does not exist in this account; create it, or download the version"),
        (Rejection::ObjectLockNotEnabled, "the version is locked; enable object lock on the bucket first"),
        (
            Rejection::PreconditionFailed,
            "merging would replace an object that may be newer, or that the other cell never had; enable versioning, \
             or download the version",
        ),
        (Rejection::BucketImportInProgress, "the bucket is being imported; finish the import first"),
        (Rejection::NoSuchVersion, "the object has a version id; enable versioning on the bucket first"),
        (Rejection::InvalidImport, "another object has the same version id; download the version instead"),
    ];

    let locked_reason = matches!(rejection, Rejection::ObjectLocked { .. })
        .then_some("this version already exists with a different retention mode; change its retention first");
    reasons.into_iter().find(|(candidate, _)| candidate == rejection).map(|(_, reason)| reason).or(locked_reason)
}
