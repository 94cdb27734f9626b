//! Rewrites an unencrypted object version in encrypted form. Clients cannot call this, and the only visible effect is
//! the version's encryption header.
//!
//! The old bytes are released only after the new bytes have been read back and verified.

use super::{
    Caller, NodeContext, OpError,
    blob_io::{self, ObjectData, StoredBody},
    body::{Body, DeclaredDigests},
    data_keys::DataKey,
    upload_body::ChunkingPolicy,
};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    encryption::EncryptObject,
    record::{Bucket, Layout, Segment},
    version::ClientVersionId,
    version_lookup::StoredVersion,
};
use bulkhead_model::AccountId;
use futures::TryStreamExt as _;
use md5::{Digest as _, Md5};

/// Returns the number of bytes encrypted, or `None` if the version no longer exists or is already encrypted.
///
/// # Errors
/// Fails like GET and PUT. After a failure, the version is either unchanged or fully encrypted.
pub async fn run(
    node: &NodeContext,
    bucket: &Bucket,
    key: &str,
    version: ClientVersionId,
) -> Result<Option<u64>, OpError> {
    let caller = node.internal_caller(bucket.owner);
    let view = node.linearizable_view(&caller).await?;
    let existing = view.version(bucket, key, Some(version))?.and_then(StoredVersion::into_object);
    let Some(old_object) = existing.filter(|object| object.encryption.is_none()) else { return Ok(None) };
    let data_key = DataKey::from_account_key(node.get_or_create_account_key(&caller, bucket.owner).await?);

    // `stored_bodies` holds the leases that protect the new blobs from garbage collection, so it must live until the
    // command's outcome is known.
    let (stored_bodies, layout) = match &old_object.layout {
        Layout::Inline(blob) => {
            let body = view.inline_body(*blob)?;
            drop(view);
            let stored_body = encrypt_inline_body(node, &caller, &data_key, body).await?;
            let layout = stored_body.layout();
            (vec![stored_body], layout)
        }
        Layout::Segments(segments) => {
            drop(view);
            let stored_bodies = encrypt_segments(node, bucket.owner, &data_key, segments).await?;
            let layout = Layout::Segments(stored_bodies.iter().map(StoredBody::segment).collect());
            (stored_bodies, layout)
        }
    };

    let command = Command::EncryptObject(Box::new(EncryptObject {
        bucket: bucket.id,
        key: key.to_owned(),
        version,
        expected_first_blob: old_object.layout.first_blob(),
        layout,
        body: stored_bodies.first().and_then(|stored_body| stored_body.body.inline_data.clone()),
        encryption: data_key.encryption,
    }));

    match node.execute(&caller, caller.request_id, command, node.commit_deadline()).await {
        Ok(_) => Ok(Some(old_object.len)),
        Err(OpError::Rejected(Rejection::NoSuchVersion | Rejection::NoSuchBucket)) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn encrypt_inline_body(
    node: &NodeContext,
    caller: &Caller,
    key: &DataKey,
    plaintext: bytes::Bytes,
) -> Result<StoredBody, OpError> {
    let len = u32::try_from(plaintext.len()).unwrap_or(u32::MAX);
    let chunking = ChunkingPolicy { inline_bytes_max: Some(len), ..node.chunking };
    let stored_body =
        blob_io::store_body(node, caller, caller.account, chunking, Some(key), Body::from_bytes(plaintext.clone()))
            .await?;
    let encrypted = stored_body.body.inline_data.clone().unwrap_or_default();
    require_copy_matches(blob_io::decrypt_inline(key, stored_body.lease.blob(), len.into(), encrypted)? == plaintext)?;
    Ok(stored_body)
}

/// Encrypts each segment (each blob of the object) into a separate new blob. The segments cannot be merged, because a
/// blob cannot be larger than the maximum size of an upload part.
async fn encrypt_segments(
    node: &NodeContext,
    owner: AccountId,
    key: &DataKey,
    segments: &[Segment],
) -> Result<Vec<StoredBody>, OpError> {
    let chunking = ChunkingPolicy { inline_bytes_max: None, ..node.chunking };
    let mut stored_bodies = Vec::new();
    for segment in segments.iter().filter(|segment| segment.len > 0) {
        let caller = node.internal_caller(owner);
        let len = segment.len;
        let read = |segment, key| {
            let object_data =
                ObjectData { layout: Layout::Segments(vec![segment]), manifest: None, len, data_key: key };
            blob_io::read_for_copy(node, &caller, node.index.local_view(), object_data, 0..len)
        };

        let body =
            Body { stream: read(*segment, None).await?, len: Some(len), declared_digests: DeclaredDigests::default() };
        let stored_body = blob_io::store_body(node, &caller, owner, chunking, Some(key), body).await?;
        let read_back = read(stored_body.segment(), Some(key.clone())).await?;
        let md5 = read_back.try_fold(Md5::new(), async |md5, bytes| Ok(md5.chain_update(bytes))).await?.finalize();
        require_copy_matches(md5[..] == stored_body.body.etag.md5)?;
        stored_bodies.push(stored_body);
    }

    Ok(stored_bodies)
}

fn require_copy_matches(is_same: bool) -> Result<(), OpError> {
    if is_same { Ok(()) } else { Err(OpError::Internal("the encrypted copy does not match the original".into())) }
}
