//! Maps a chunk to its object, and locates the same chunk in another cell or a backup, where its blob has a different id. Pure.

use crate::moves::{export::Parcel, origins, spill};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    copy,
    encryption::stored_bytes,
    format,
    keys::{self, buckets, objects, parts, replays, uploads, versions, within},
    manifest::Source,
    record::{BlobId, BucketId, Layout, Object, Part, Segment, Upload},
    undo::{Before, Item, OBJECT},
};
use bulkhead_cell_ops::{encryption::blocks::ChunkPlace, version_id};
use bulkhead_model::AccountId;
use bulkhead_moves::damage::ChunkName;
use bulkhead_replica::{Family, Reader, StoreError};

/// What a chunk belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    pub account: AccountId,
    pub bucket: Option<String>,
    pub key: String,
    /// `None` for a part of an upload, and for an object that is only in the undo log.
    pub version_id: Option<String>,
    /// `None` for a part from before encryption, which cannot be recognised in another cell.
    pub name: Option<ChunkName>,
}

/// A reference to a blob.
struct Reference {
    blob: BlobId,
    /// Equal in two cells only if the stored bytes are.
    identity: String,
    version_id: Option<String>,
}

type ReferenceFilter<'w> = &'w dyn Fn(&Reference) -> bool;

/// The owner of a chunk; `None` if nothing references the chunk. For a shared blob this is the first owner, which may be gone: see [`super::holders`].
pub fn of(view: &dyn Reader, chunk: ChunkId) -> Result<Option<Owner>, StoreError> {
    let blob = BlobId::from(chunk.blob);
    let Some(BlobState::Named { bucket, key, len, chunk_bytes }) = keys::blobs::row(blob).get(view)? else {
        return Ok(None);
    };
    let shared = keys::sharing::blob(blob).get(view)?;
    let account = keys::undo::shares(blob).get(view)?.map(|shares| shares.account);
    let account = account.or(shared.as_ref().map(|shared| shared.account));
    let (account, mut bucket) = match (buckets::state(bucket).get(view)?, account) {
        (Some(state), _) => (state.owner, Some(state.name)),
        (None, Some(account)) => (account, None),
        (None, None) => return Ok(None),
    };
    let candidates = match &bucket {
        Some(name) => vec![name.clone()],
        None => logged_buckets(view, account)?,
    };
    let rest = len.saturating_sub(u64::from(chunk.index) * u64::from(chunk_bytes));
    let len = u32::try_from(rest).unwrap_or(u32::MAX).min(chunk_bytes);
    let index = chunk.index;
    let mut name = None;
    let mut version_id = None;
    for candidate in candidates {
        if let Some(found) = search(view, (account, &candidate, &key), &|one| one.blob == blob)? {
            bucket = Some(candidate.clone());
            version_id = found.version_id;
            name = Some(ChunkName { bucket: candidate, key: key.clone(), blob: found.identity, index, len });
            break;
        }
    }
    if let Some(shared) = shared.filter(|_| name.is_none()) {
        let blob = encrypted(&shared.source(blob).segment, shared.origin).identity;
        name = Some(ChunkName { bucket: bucket.clone().unwrap_or_default(), key: key.clone(), blob, index, len });
    }
    Ok(Some(Owner { account, bucket, key, version_id, name }))
}

/// The id of a chunk in this cell; `None` if the key in `name` does not have the chunk here.
pub fn find(view: &dyn Reader, account: AccountId, name: &ChunkName) -> Result<Option<ChunkId>, StoreError> {
    let found = search(view, (account, &name.bucket, &name.key), &|one| one.identity == name.blob)?;
    Ok(found.map(|found| ChunkId { blob: found.blob.into(), index: name.index }))
}

/// The ids of a chunk in this cell, whichever keys reference it.
pub fn find_shared(view: &dyn Reader, account: AccountId, name: &ChunkName) -> Result<Vec<ChunkId>, StoreError> {
    let Some(wanted) = origin(name) else { return Ok(Vec::new()) };
    let mut found = origins::find(view, account, wanted)?;
    found.extend(origins::find(view, account, Segment { chunk_bytes: 0, ..wanted })?);
    Ok(found.into_iter().map(|(blob, _)| ChunkId { blob: blob.into(), index: name.index }).collect())
}

/// The origin and sizes in an identity from [`encrypted`].
fn origin(name: &ChunkName) -> Option<Segment> {
    let ["origin", origin, len, chunk_bytes] = name.blob.split(' ').collect::<Vec<_>>()[..] else { return None };
    let blob = u128::from_str_radix(origin, 16).ok()?.into();
    Some(Segment { blob, len: len.parse().ok()?, chunk_bytes: chunk_bytes.parse().ok()? })
}

/// For each name, the id under which the source of a page stores its blob; `None` if the page does not have it.
pub fn find_in_page(parcel: &Parcel, names: &[ChunkName]) -> Result<Vec<Option<u128>>, StoreError> {
    let source = |blob: Option<BlobId>| Some(u128::from(*parcel.sources.get(&blob?)?));
    Ok(blobs_in_page(parcel, names)?.into_iter().map(source).collect())
}

/// For each name, the id that its blob has in a page, if the page includes it.
pub fn blobs_in_page(parcel: &Parcel, names: &[ChunkName]) -> Result<Vec<Option<BlobId>>, StoreError> {
    // An encrypted blob is found under any key.
    let mut found: Vec<_> = names.iter().map(|name| Some(origin(name)?.blob)).collect();
    for bucket in &parcel.page.buckets {
        for row in &bucket.rows {
            let (family, Some(value)) = (keys::family(row.family)?, &row.value) else { continue };
            if !copy::is_object(family, &row.key)? {
                continue;
            }
            let key = keys::version_row(family, &row.key)?.1;
            let references = of_object(&format::decode(value)?);
            for (name, found) in names.iter().zip(&mut found) {
                if (&name.bucket, &name.key) == (&bucket.name, &key)
                    && let Some(reference) = references.iter().find(|one| one.identity == name.blob)
                {
                    *found = Some(reference.blob);
                }
            }
        }
    }
    Ok(found)
}

/// The name of a chunk of an encrypted blob, which is found under any key.
pub fn of_source(source: Source, chunk: ChunkPlace) -> ChunkName {
    let blob = encrypted(&source.segment, source.origin).identity;
    ChunkName { bucket: String::new(), key: String::new(), blob, index: chunk.index, len: stored_bytes(chunk.len) }
}

/// The ciphertext of a blob depends on its origin, which is the same in all cells.
fn encrypted(segment: &Segment, origin: BlobId) -> Reference {
    let identity = format!("origin {:x} {} {}", u128::from(origin), segment.len, segment.chunk_bytes);
    Reference { blob: segment.blob, identity, version_id: None }
}

fn of_object(object: &Object) -> Vec<Reference> {
    let segments = match &object.layout {
        Layout::Segments(segments) => &segments[..],
        // Another cell may have stored this body as a chunk.
        Layout::Inline(blob) => &[spill::segment(*blob, object.len)],
    };
    let reference = |(number, segment): (usize, &Segment)| {
        let identity = match &object.encryption {
            Some(encryption) => encrypted(segment, encryption.origin(segment.blob)).identity,
            // An unencrypted blob has no id that is stable across cells.
            None => {
                let written = object.modified.0;
                let etag = hex::encode(object.etag.md5);
                format!("written {written} {etag} {number} {} {}", segment.len, segment.chunk_bytes)
            }
        };
        Reference { blob: segment.blob, identity, version_id: Some(version_id::show(object.version().name())) }
    };
    segments.iter().enumerate().map(reference).collect()
}

/// The first wanted reference in the versions of a key, its unfinished uploads, and its records in the undo log.
fn search(
    view: &dyn Reader,
    (account, bucket, key): (AccountId, &str, &str),
    wanted: ReferenceFilter<'_>,
) -> Result<Option<Reference>, StoreError> {
    if let Some(bucket) = buckets::by_name(bucket).get(view)?.filter(|bucket| bucket.owner == account)
        && let Some(found) = search_bucket(view, bucket.id, key, wanted)?
    {
        return Ok(Some(found));
    }
    let records = keys::undo::of_item(account, Item { bucket, kind: OBJECT, key });
    let found = first(view, replays::FAMILY, &records, |_, value| {
        let Before(Some(object)) = format::decode(value)? else { return Ok(None) };
        Ok(of_object(&format::decode(&object)?).into_iter().find(wanted))
    })?;
    Ok(found.map(|found| Reference { version_id: None, ..found }))
}

fn search_bucket(
    view: &dyn Reader,
    bucket: BucketId,
    key: &str,
    wanted: ReferenceFilter<'_>,
) -> Result<Option<Reference>, StoreError> {
    let in_object = |object: Object| of_object(&object).into_iter().find(wanted);
    if let Some(found) = objects::row(bucket, key).get(view)?.and_then(in_object) {
        return Ok(Some(found));
    }
    let old = first(view, versions::FAMILY, &versions::versions_of(bucket, key), |rest, value| {
        Ok(if versions::is_marker(rest) { None } else { in_object(format::decode(value)?) })
    })?;
    if old.is_some() {
        return Ok(old);
    }
    let of_key = keys::of_key(bucket, key);
    first(view, uploads::FAMILY, &of_key, |id, value| {
        let Some(encryption) = format::decode::<Upload>(value)?.encryption else { return Ok(None) };
        first(view, parts::FAMILY, &[&of_key[..], id].concat(), |_, value| {
            let Part { segments, origins, .. } = format::decode(value)?;
            let origin = |blob| origins.get(&blob).copied().unwrap_or(encryption.origin(blob));
            Ok(segments.iter().map(|segment| encrypted(segment, origin(segment.blob))).find(wanted))
        })
    })
}

/// The first result of `pick` among the rows with this prefix. `pick` gets the rest of the key, and the value.
fn first(
    view: &dyn Reader,
    family: Family,
    prefix: &[u8],
    pick: impl Fn(&[u8], &[u8]) -> Result<Option<Reference>, StoreError>,
) -> Result<Option<Reference>, StoreError> {
    let mut cursor = view.cursor(family);
    cursor.seek(prefix)?;
    while let Some((rest, value)) = within(&*cursor, prefix) {
        if let Some(found) = pick(rest, value)? {
            return Ok(Some(found));
        }
        cursor.advance()?;
    }
    Ok(None)
}

/// The names of the buckets in an account's undo log.
fn logged_buckets(view: &dyn Reader, account: AccountId) -> Result<Vec<String>, StoreError> {
    let prefix = keys::undo::of_account(account);
    let mut cursor = view.cursor(replays::FAMILY);
    let mut names = Vec::new();
    cursor.seek(&prefix)?;
    while let Some((rest, _)) = within(&*cursor, &prefix) {
        let name = keys::undo::name(rest)?;
        let next = keys::after_prefix(&keys::undo::of_bucket(account, &name));
        names.push(name);
        let Some(next) = next else { break };
        cursor.seek(&next)?;
    }
    Ok(names)
}
