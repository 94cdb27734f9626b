//! Writes a version from before encryption again, encrypted. No client calls this, and none notices it but by the header that the version has then.
//!
//! The old bytes are released only after the new ones were read back and found to be the same.

use super::{
    Caller, NodeContext, OpError, Requester,
    body::{Body, Stated},
    data_keys::DataKey,
    store::{self, Content, StoredBody},
    upload_body::ChunkingPolicy,
};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    encryption::EncryptObject,
    history::Found,
    record::{Bucket, Layout, Segment},
    version::VersionName,
};
use bulkhead_model::{AccountId, RequestId};
use futures::TryStreamExt as _;
use md5::{Digest as _, Md5};

/// Returns the bytes that it has encrypted; `None` if the version is gone or encrypted already.
///
/// # Errors
/// As GET and PUT. The version is unchanged or encrypted.
pub async fn run(cell: &NodeContext, bucket: &Bucket, key: &str, version: VersionName) -> Result<Option<u64>, OpError> {
    let caller = caller(cell, bucket.owner);
    let view = cell.view(&caller).await?;
    let found = view.version(bucket, key, Some(version))?.and_then(Found::object);
    let Some(old) = found.filter(|object| object.encryption.is_none()) else { return Ok(None) };
    let data_key = DataKey::of_account(cell.account_key(&caller, bucket.owner).await?);
    // Held until the command has its outcome.
    let (stored, layout) = match &old.layout {
        Layout::Inline(blob) => {
            let body = view.inline_body(*blob)?;
            drop(view);
            let stored = store_inline(cell, &caller, &data_key, body).await?;
            let layout = stored.layout();
            (vec![stored], layout)
        }
        Layout::Segments(segments) => {
            drop(view);
            let stored = store_segments(cell, bucket.owner, &data_key, segments).await?;
            let layout = Layout::Segments(stored.iter().map(StoredBody::segment).collect());
            (stored, layout)
        }
    };
    let command = Command::EncryptObject(Box::new(EncryptObject {
        bucket: bucket.id,
        key: key.to_owned(),
        version,
        replaces: old.layout.first_blob(),
        layout,
        body: stored.first().and_then(|stored| stored.body.inline.clone()),
        encryption: data_key.encryption,
    }));
    match cell.execute(&caller, caller.request, command, cell.commit_deadline()).await {
        Ok(_) => Ok(Some(old.len)),
        Err(OpError::Refused(Refusal::NoSuchVersion | Refusal::NoSuchBucket)) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn store_inline(
    cell: &NodeContext,
    caller: &Caller,
    key: &DataKey,
    plain: bytes::Bytes,
) -> Result<StoredBody, OpError> {
    let len = u32::try_from(plain.len()).unwrap_or(u32::MAX);
    let cut = ChunkingPolicy { inline_bytes_max: Some(len), ..cell.cut };
    let stored = store::take(cell, caller, caller.account, cut, Some(key), Body::from_bytes(plain.clone())).await?;
    let encrypted = stored.body.inline.clone().unwrap_or_default();
    check_same(store::decrypt_inline(key, stored.lease.blob(), len.into(), encrypted)? == plain)?;
    Ok(stored)
}

/// One blob for each of the old ones, since a blob has at most the size of a part.
async fn store_segments(
    cell: &NodeContext,
    owner: AccountId,
    key: &DataKey,
    segments: &[Segment],
) -> Result<Vec<StoredBody>, OpError> {
    let cut = ChunkingPolicy { inline_bytes_max: None, ..cell.cut };
    let mut all = Vec::new();
    for segment in segments.iter().filter(|segment| segment.len > 0) {
        let caller = caller(cell, owner);
        let len = segment.len;
        let read = |segment, key| {
            let content = Content { layout: Layout::Segments(vec![segment]), manifest: None, len, key };
            store::copy(cell, &caller, cell.index.local(), content, 0..len)
        };
        let body = Body { stream: read(*segment, None).await?, len: Some(len), stated: Stated::default() };
        let stored = store::take(cell, &caller, owner, cut, Some(key), body).await?;
        let again = read(stored.segment(), Some(key.clone())).await?;
        let md5 = again.try_fold(Md5::new(), async |md5, piece| Ok(md5.chain_update(piece))).await?.finalize();
        check_same(md5[..] == stored.body.etag.md5)?;
        all.push(stored);
    }
    Ok(all)
}

fn check_same(is_same: bool) -> Result<(), OpError> {
    if is_same { Ok(()) } else { Err(OpError::Internal("the encrypted copy does not match the original".into())) }
}

fn caller(cell: &NodeContext, account: AccountId) -> Caller {
    Caller::internal(account, Requester::root(account), RequestId(cell.env.rng.u128()), cell.commit_deadline())
}
