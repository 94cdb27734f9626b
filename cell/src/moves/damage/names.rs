//! Finds the object of a chunk, and the same chunk in another cell or in a page of a backup, where its blob has another id. Pure.

use crate::{
    chunks::ChunkId,
    meta::{
        bookkeeping::BlobState,
        copy, format,
        keys::{self, buckets, objects, versions, within},
        record::{BlobId, BucketId, Layout, Object},
    },
    moves::export::Parcel,
    ops::version_id,
};
use bulkhead_model::AccountId;
use bulkhead_moves::damage::ChunkName;
use bulkhead_replica::{Reader, StoreError};

/// What a chunk belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    pub account: AccountId,
    /// `None` if the bucket is deleted.
    pub bucket: Option<String>,
    pub key: String,
    /// Both are `None` for a part of an upload, and for an object that is only in the undo log.
    pub version_id: Option<String>,
    pub name: Option<ChunkName>,
}

/// The owner of a chunk; `None` if nothing references the chunk.
///
/// # Errors
/// When the store cannot be read. The same holds below.
pub fn of(view: &dyn Reader, chunk: ChunkId) -> Result<Option<Owner>, StoreError> {
    let blob = BlobId::from(chunk.blob);
    let Some(BlobState::Named { bucket, key, len, chunk_bytes }) = keys::blobs::row(blob).get(view)? else {
        return Ok(None);
    };
    let Some(state) = buckets::state(bucket).get(view)? else {
        let owner = |account| Owner { account, bucket: None, key, version_id: None, name: None };
        return Ok(keys::undo::shares(blob).get(view)?.map(|shares| owner(shares.account)));
    };
    let version = first_version(view, bucket, &key, |object| {
        let (_, identity) = identities(object).into_iter().find(|(id, _)| *id == blob)?;
        Some((version_id::show(object.version().name()), identity))
    })?;
    let (version_id, identity) = version.unzip();
    let rest = len.saturating_sub(u64::from(chunk.index) * u64::from(chunk_bytes));
    let len = u32::try_from(rest).unwrap_or(u32::MAX).min(chunk_bytes);
    let name =
        identity.map(|blob| ChunkName { bucket: state.name.clone(), key: key.clone(), blob, index: chunk.index, len });
    Ok(Some(Owner { account: state.owner, bucket: Some(state.name), key, version_id, name }))
}

/// The id of a chunk in this cell; `None` if no version of the account has the chunk.
pub fn find(view: &dyn Reader, account: AccountId, name: &ChunkName) -> Result<Option<ChunkId>, StoreError> {
    let Some(bucket) = buckets::by_name(&name.bucket).get(view)?.filter(|bucket| bucket.owner == account) else {
        return Ok(None);
    };
    let blob = first_version(view, bucket.id, &name.key, |object| blob_named(object, name))?;
    Ok(blob.map(|blob| ChunkId { blob: blob.into(), index: name.index }))
}

/// For each name, the id under which the source of a page stores its blob; `None` if the page does not have it.
pub fn find_in_page(parcel: &Parcel, names: &[ChunkName]) -> Result<Vec<Option<u128>>, StoreError> {
    let mut found = vec![None; names.len()];
    for bucket in &parcel.page.buckets {
        for row in &bucket.rows {
            let (family, Some(value)) = (keys::family(row.family)?, &row.value) else { continue };
            if !copy::is_object(family, &row.key)? {
                continue;
            }
            let ((_, key, _), object) = (keys::version_row(family, &row.key)?, format::decode::<Object>(value)?);
            for (name, found) in names.iter().zip(&mut found) {
                if name.bucket == bucket.name
                    && name.key == key
                    && let Some(origin) = blob_named(&object, name)
                {
                    *found = parcel.sources.get(&origin).map(|source| (*source).into());
                }
            }
        }
    }
    Ok(found)
}

fn blob_named(object: &Object, name: &ChunkName) -> Option<BlobId> {
    identities(object).into_iter().find(|(_, identity)| *identity == name.blob).map(|(blob, _)| blob)
}

/// The blobs of an object, each with a text that is equal in two cells only if the stored bytes are.
fn identities(object: &Object) -> Vec<(BlobId, String)> {
    let Layout::Segments(segments) = &object.layout else { return Vec::new() };
    let identities = segments.iter().enumerate().map(|(number, segment)| {
        // The ciphertext depends on the origin. A blob from before encryption has no id that holds in all cells.
        let source = match &object.encryption {
            Some(encryption) => format!("origin {:x}", u128::from(encryption.origin(segment.blob))),
            None => format!("written {}", object.modified.0),
        };
        let etag = hex::encode(object.etag.md5);
        (segment.blob, format!("{source} etag {etag} segment {number} {} {}", segment.len, segment.chunk_bytes))
    });
    identities.collect()
}

/// The first result of `pick` among the versions of a key, the newest first.
fn first_version<T>(
    view: &dyn Reader,
    bucket: BucketId,
    key: &str,
    pick: impl Fn(&Object) -> Option<T>,
) -> Result<Option<T>, StoreError> {
    if let Some(found) = objects::row(bucket, key).get(view)?.as_ref().and_then(&pick) {
        return Ok(Some(found));
    }
    let (prefix, mut cursor) = (versions::versions_of(bucket, key), view.cursor(versions::FAMILY));
    cursor.seek(&prefix)?;
    while let Some((rest, value)) = within(&*cursor, &prefix) {
        if !versions::is_marker(rest)
            && let Some(found) = pick(&format::decode(value)?)
        {
            return Ok(Some(found));
        }
        cursor.advance()?;
    }
    Ok(None)
}
