//! Looks up the record of a multipart upload.
//!
//! The record can be read from the node's local, possibly stale, view of the index. This is safe for two reasons. The
//! state machine rejects any later command if the upload no longer exists. Also, only one field of the record ever
//! changes: the estimated size of the parts' references to shared data. A linearizable view is needed only if the local
//! view has no record.

use super::{
    Caller, NodeContext, OpError,
    authorise::Resource,
    bucket::WriteTarget,
    data_keys::{self, DataKey, RequestedEncryption},
};
use bulkhead_cell_index::{
    command::Rejection,
    encryption::EncryptionKeyKind,
    record::{Upload, UploadId},
};

/// Returns the resource against which AbortMultipartUpload and ListParts are authorised. The initiator of an upload may
/// make these calls, unless the upload was started anonymously.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn resource_for_abort_or_list<'r>(
    node: &NodeContext,
    caller: &Caller,
    (bucket, key): (&'r String, &'r String),
    upload_id: UploadId,
) -> Result<Resource<'r>, OpError> {
    // A key with a policy gets no exemption, because the upload may have been started with another key of its owner.
    let identity = &caller.requester.identity;
    let may_be_initiator = *identity != bulkhead_policy::Caller::Anonymous && !caller.has_key_policy();
    let bucket_record = node.index.local_view().bucket(bucket)?.filter(|_| may_be_initiator);
    let is_own_upload = bucket_record
        .map_or(Ok(false), |bucket_record| node.is_upload_initiator(bucket_record.owner, upload_id, identity))?;
    Ok(Resource { is_own_upload, ..Resource::from((bucket, key)) })
}

/// Returns the resource against which a call that adds a part or completes the upload is authorised.
pub fn resource_for_write<'r>((bucket, key): (&'r String, &'r String), upload_id: UploadId) -> Resource<'r> {
    Resource { upload_id: Some(upload_id), ..Resource::from((bucket, key)) }
}

/// Returns the data key of an upload's parts, or `None` if the upload started before encryption was enabled.
///
/// # Errors
/// Fails like [`super::data_keys::load_object_data_key`], or if `requested_encryption` conflicts with the upload's
/// encryption.
pub(super) async fn data_key(
    node: &NodeContext,
    caller: &Caller,
    target: &WriteTarget,
    upload: &Upload,
    requested_encryption: &RequestedEncryption,
) -> Result<Option<DataKey>, OpError> {
    let stored_encryption = upload.encryption.as_ref();
    data_keys::check_encryption_matches_upload(requested_encryption, stored_encryption)?;
    // Read a tenant-managed KMS key from a linearizable view, because it may just have been disabled. The account key
    // never changes, so the local view is sufficient for it.
    let uses_named_key = stored_encryption
        .is_some_and(|stored_encryption| matches!(stored_encryption.key_kind, EncryptionKeyKind::Named(_)));
    let view = if uses_named_key { node.linearizable_view(caller).await? } else { node.index.local_view() };

    data_keys::load_object_data_key(
        node,
        caller,
        &view,
        (target.location(), stored_encryption),
        requested_encryption.customer_key(),
    )
    .await
}

/// Returns the record of an upload into `target`.
///
/// # Errors
/// Fails with `NoSuchUpload` if there is none, and with [`OpError::AccessDenied`] if the caller may only add objects
/// and did not start the upload.
pub(super) async fn find(
    node: &NodeContext,
    caller: &Caller,
    target: &WriteTarget,
    key: &str,
    upload_id: UploadId,
) -> Result<Upload, OpError> {
    if target.may_only_create
        && !node.is_upload_initiator(target.bucket.owner, upload_id, &caller.requester.identity)?
    {
        return Err(OpError::AccessDenied(None));
    }
    if let Some(record) = node.index.local_view().upload(target.bucket.id, key, upload_id)? {
        return Ok(record);
    }

    let view = node.linearizable_view(caller).await?;
    let bucket = target.find_bucket_and_authorise(&view, caller)?;
    Ok(view.upload(bucket.id, key, upload_id)?.ok_or(Rejection::NoSuchUpload)?)
}
