//! Reads every chunk of an account and its undo log, before another copy is deleted or at the end of a drill. This is necessary because digests cover
//! only index rows, not object data.
//!
//! A pack can have thousands of references. Once an inspection has seen sharing, it therefore skips all blobs that have a [`SharedBlob`], and reads each of
//! them once at its end.

use super::{Moves, damage::names, error::MoveError, export::bucket_from};
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    command::Refusal,
    copy, format,
    keys::{self, blobs},
    record::{BlobId, BucketId, Layout, Object},
    residence,
    sharing::{self, SharedBlob},
    undo::{self, Before},
    view::IndexView,
};
use bulkhead_cell_limits::moves::{INSPECTED_BYTES, INSPECTED_ROWS, INSPECTED_SHARED_BLOBS, PAGE_BYTES_MAX};
use bulkhead_cell_ops::range::chunk_id;
use bulkhead_model::AccountId;
use bulkhead_moves::{
    Presence,
    call::{self, Blob},
    damage::Inspection,
};
use bulkhead_replica::{Reader as _, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Stands for the undo log in [`Place::bucket`]. Sorts after every bucket name.
const UNDO_LOG: &str = "\u{10ffff}";
/// The same for the shared blobs, which follow the undo log.
const SHARED_BLOBS: &str = "\u{10ffff}shared";

/// A row's family and key.
type RowKey = (u8, Bytes);
/// Rows, each with the layout of its object if it has one, and whether they are the last of their kind.
type Rows = (Vec<(RowKey, Option<Layout>)>, bool);

/// The progress of an inspection.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Place {
    /// The bucket of this name, or else the next one.
    bucket: String,
    /// The last row that is done.
    after: Option<RowKey>,
    /// The first blob of the next row, and how many of the row's chunks are done.
    begun: Option<(BlobId, u64)>,
}

/// The next chunks to read, by blob, index and length, and the place after them.
type Work = (Vec<(BlobId, u32, u32)>, Option<Place>);

impl Moves {
    pub(super) async fn inspect(&self, account: AccountId, from: Option<Bytes>) -> Result<Inspection, MoveError> {
        // Older builds send a place without the flag, and ignore the flag when they receive it.
        let decode = |from: Bytes| call::decode::<(Place, bool)>(&[&from[..], &[0]].concat());
        let (from, mut has_skipped) = from.map(decode).transpose()?.unwrap_or_default();
        let work = move |view: &IndexView| Ok((plan(view, account, from, &mut has_skipped)?, has_skipped));
        let (((chunks, next), has_skipped), _) = self.read(work).await?;

        let next = next.map(|next| call::encode(&(next, has_skipped)));
        let mut inspection = Inspection { next, bytes: 0, skipped: Vec::new() };
        for (blob, index, len) in chunks {
            let chunk = self.read_chunk(blob.into(), index, len).await?;
            inspection.bytes += chunk.bytes.len() as u64;
            if chunk.is_skipped() {
                let (owner, _) = self.read(move |view| Ok(names::of(view.reader(), chunk_id(blob, index))?)).await?;
                inspection.skipped.extend(owner.map(|owner| ((blob.into(), index), owner.name)));
            }
        }
        Ok(inspection)
    }
}

fn plan(view: &IndexView, account: AccountId, from: Place, has_skipped: &mut bool) -> Result<Work, MoveError> {
    let presence = residence::of(view.reader(), account)?.presence;
    if !matches!(presence, Presence::Serving { .. } | Presence::Copy { .. }) {
        return Err(Refusal::Presence(presence).into());
    }
    let bucket = bucket_from(view.reader(), account, &from.bucket)?;
    let (name, mut after, (rows, is_end)) = match bucket {
        Some((name, bucket)) => {
            let after = from.after.filter(|(_, key)| key.starts_with(&bucket.id.0.to_be_bytes()));
            let rows = bucket_rows(view, bucket.id, after.as_ref())?;
            (name, after, rows)
        }
        None if from.bucket == SHARED_BLOBS => {
            let rows = shared_rows(view, account, from.after.as_ref())?;
            (from.bucket, from.after, rows)
        }
        None => {
            let after = from.after.filter(|_| from.bucket == UNDO_LOG);
            let rows = undo_rows(view, account, after.as_ref())?;
            (UNDO_LOG.to_owned(), after, rows)
        }
    };
    let mut chunks = Vec::new();
    let mut bytes = 0;
    for (key, layout) in rows {
        let blobs = stored(view, layout)?;
        let first = blobs.first().map(|blob| BlobId::from(blob.id));
        let done = from.begun.filter(|(blob, _)| Some(*blob) == first).map_or(0, |(_, done)| done);
        let skipped = if name == SHARED_BLOBS { BTreeSet::new() } else { skip_shared(view, &blobs, has_skipped)? };
        let all = blobs.iter().flat_map(|blob| blob.chunks().map(|(index, len)| (BlobId::from(blob.id), index, len)));
        for (number, chunk) in (0..).zip(all).filter(|(number, chunk)| *number >= done && !skipped.contains(&chunk.0)) {
            if bytes >= INSPECTED_BYTES {
                return Ok((chunks, Some(Place { bucket: name, after, begun: first.map(|blob| (blob, number)) })));
            }
            bytes += u64::from(chunk.2);
            chunks.push(chunk);
        }
        after = Some(key);
    }
    let (bucket, after) = match name.as_str() {
        _ if !is_end => (name, after),
        UNDO_LOG if *has_skipped => (SHARED_BLOBS.to_owned(), None),
        UNDO_LOG | SHARED_BLOBS => return Ok((chunks, None)),
        // Bucket names contain no zero byte, so this sorts just before the next bucket.
        _ => (format!("{name}\0"), None),
    };
    Ok((chunks, Some(Place { bucket, after, begun: None })))
}

/// The blobs of a row that are left for the end. An account without sharing skips none, and so need not search the shared blobs of the whole cell.
fn skip_shared(view: &IndexView, blobs: &[Blob], has_skipped: &mut bool) -> Result<BTreeSet<BlobId>, StoreError> {
    let mut skipped = BTreeSet::new();
    for blob in blobs.iter().map(|blob| BlobId::from(blob.id)) {
        if keys::sharing::blob(blob).get(view.reader())?.is_some()
            && (*has_skipped
                || keys::undo::shares(blob)
                    .get(view.reader())?
                    .is_some_and(|shares| shares.rows > 1 || shares.records > 1))
        {
            *has_skipped = true;
            skipped.insert(blob);
        }
    }
    Ok(skipped)
}

/// The next shared blobs of the cell. Only the account's live blobs in the chunk store have a layout.
fn shared_rows(view: &IndexView, account: AccountId, after: Option<&RowKey>) -> Result<Rows, StoreError> {
    let family = keys::replays::FAMILY;
    let prefix = keys::sharing::BLOBS;
    let mut found = Vec::new();
    let mut bytes = 0;
    let mut cursor = view.reader().cursor(family);
    cursor.seek(&after.map_or_else(|| prefix.to_vec(), |(_, key)| [&prefix[..], key, &[0]].concat()))?;
    while let Some((rest, value)) = keys::within(&*cursor, &prefix) {
        if found.len() == INSPECTED_SHARED_BLOBS || bytes >= INSPECTED_BYTES {
            return Ok((found, false));
        }
        let blob = blobs::blob(rest)?;
        let shared = format::decode::<SharedBlob>(value)?;
        let is_wanted = shared.account == account
            && shared.chunk_bytes > 0
            && sharing::live(view.reader(), account, blob)?.is_some();
        // Each blob counts with a minimum size, which limits their number.
        bytes += if is_wanted { shared.len.max(INSPECTED_BYTES / INSPECTED_ROWS as u64) } else { 0 };
        let layout = is_wanted.then(|| Layout::Segments(vec![shared.source(blob).segment]));
        found.push(((family.index, Bytes::copy_from_slice(rest)), layout));
        cursor.advance()?;
    }
    Ok((found, true))
}

fn bucket_rows(view: &IndexView, bucket: BucketId, after: Option<&RowKey>) -> Result<Rows, StoreError> {
    let after = after.map(|(family, key)| (*family, &key[..]));
    let (rows, is_end) = copy::contents_page(view.reader(), bucket, after, (INSPECTED_ROWS, PAGE_BYTES_MAX))?;
    let mut found = Vec::new();
    for row in rows {
        let layout = copy::layout(keys::family(row.family)?, &row.key, &row.value.unwrap_or_default())?;
        found.push(((row.family, row.key), layout));
    }
    Ok((found, is_end))
}

/// The records of the undo log in the order of time, so that those which are added meanwhile are read too.
fn undo_rows(view: &IndexView, account: AccountId, after: Option<&RowKey>) -> Result<Rows, StoreError> {
    let family = keys::replays::FAMILY;
    let times = keys::undo::times(account);
    let mut found = Vec::new();
    let mut cursor = view.reader().cursor(family);
    cursor.seek(&after.map_or_else(|| times.clone(), |(_, key)| [&times[..], key, &[0]].concat()))?;
    let mut bytes = 0;
    while let Some((rest, _)) = keys::within(&*cursor, &times) {
        if found.len() == INSPECTED_ROWS || bytes >= PAGE_BYTES_MAX {
            return Ok((found, false));
        }
        let (_, kind, row) = keys::undo::of_time(account, rest)?;
        let before = row.get(view.reader())?.and_then(|Before(value)| value).filter(|_| kind == undo::OBJECT);
        bytes += before.as_ref().map_or(0, Bytes::len);
        let object = before.map(|value| format::decode::<Object>(&value)).transpose()?;
        found.push(((family.index, Bytes::copy_from_slice(rest)), object.map(|object| object.layout)));
        cursor.advance()?;
    }
    Ok((found, true))
}

/// Returns the stored blobs of a layout. An inline body is verified immediately.
fn stored(view: &IndexView, layout: Option<Layout>) -> Result<Vec<Blob>, StoreError> {
    let segments = match layout {
        Some(Layout::Segments(segments)) => segments,
        Some(Layout::Inline(blob)) => return view.inline_body(blob).map(|_| Vec::new()),
        None => Vec::new(),
    };
    let blob = |id: BlobId| match blobs::row(id).get(view.reader())? {
        Some(BlobState::Named { len, chunk_bytes, .. }) => Ok(Blob { id: id.into(), len, chunk_bytes }),
        Some(BlobState::Released { .. }) | None => {
            Err(StoreError::Corrupt { what: "a blob", why: format!("{id:?} is referenced but missing") })
        }
    };
    segments.iter().map(|segment| blob(segment.blob)).collect()
}
