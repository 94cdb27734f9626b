//! Reads every chunk of an account and its undo log, before another copy is deleted or at the end of a drill. This is necessary because digests cover
//! only index rows, not object data.

use super::{Moves, error::MoveError, export::bucket_from};
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    command::Refusal,
    copy, format,
    keys::{self, blobs},
    record::{BlobId, BucketId, Layout, Object},
    residence,
    undo::{self, Before},
    view::IndexView,
};
use bulkhead_cell_limits::moves::{INSPECTED_BYTES, INSPECTED_ROWS};
use bulkhead_model::AccountId;
use bulkhead_moves::{
    Presence,
    call::{self, Blob},
};
use bulkhead_replica::{Reader as _, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Stands for the undo log in [`Place::bucket`]. Sorts after every bucket name.
const UNDO_LOG: &str = "\u{10ffff}";

/// A row's family and key.
type RowKey = (u8, Bytes);
/// Rows, each with the layout of its object if it has one.
type Rows = Vec<(RowKey, Option<Layout>)>;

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
    /// Returns where to continue, and how many bytes were read.
    pub(super) async fn inspect(
        &self,
        account: AccountId,
        from: Option<Bytes>,
    ) -> Result<(Option<Bytes>, u64), MoveError> {
        let from = from.map(|from| call::decode(&from)).transpose()?.unwrap_or_default();
        let ((chunks, next), _) = self.read(move |view| plan(view, account, from)).await?;
        let mut read = 0;
        for (blob, index, len) in chunks {
            read += self.read_chunk(blob.into(), index, len).await?.bytes.len() as u64;
        }
        Ok((next.map(|next| call::encode(&next)), read))
    }
}

fn plan(view: &IndexView, account: AccountId, from: Place) -> Result<Work, MoveError> {
    let presence = residence::of(view.reader(), account)?.presence;
    if !matches!(presence, Presence::Serving { .. } | Presence::Copy { .. }) {
        return Err(Refusal::Presence(presence).into());
    }
    let bucket = bucket_from(view.reader(), account, &from.bucket)?;
    let (name, mut after, rows) = match bucket {
        Some((name, bucket)) => {
            let after = from.after.filter(|(_, key)| key.starts_with(&bucket.id.0.to_be_bytes()));
            let rows = bucket_rows(view, bucket.id, after.as_ref())?;
            (name, after, rows)
        }
        None => {
            let after = from.after.filter(|_| from.bucket == UNDO_LOG);
            let rows = undo_rows(view, account, after.as_ref())?;
            (UNDO_LOG.to_owned(), after, rows)
        }
    };
    let (is_end, mut chunks, mut bytes) = (rows.len() < INSPECTED_ROWS, Vec::new(), 0);
    for (key, layout) in rows {
        let blobs = stored(view, layout)?;
        let first = blobs.first().map(|blob| BlobId::from(blob.id));
        let done = from.begun.filter(|(blob, _)| Some(*blob) == first).map_or(0, |(_, done)| done);
        let all = blobs.iter().flat_map(|blob| blob.chunks().map(|(index, len)| (blob.id.into(), index, len)));
        for (number, chunk) in (0..).zip(all).skip_while(|(number, _)| *number < done) {
            if bytes >= INSPECTED_BYTES {
                return Ok((chunks, Some(Place { bucket: name, after, begun: first.map(|blob| (blob, number)) })));
            }
            bytes += u64::from(chunk.2);
            chunks.push(chunk);
        }
        after = Some(key);
    }
    if is_end && name == UNDO_LOG {
        return Ok((chunks, None));
    }
    // Bucket names contain no zero byte, so this sorts just before the next bucket.
    let (bucket, after) = if is_end { (format!("{name}\0"), None) } else { (name, after) };
    Ok((chunks, Some(Place { bucket, after, begun: None })))
}

fn bucket_rows(view: &IndexView, bucket: BucketId, after: Option<&RowKey>) -> Result<Rows, StoreError> {
    let rows = copy::contents(view.reader(), bucket, after.map(|(family, key)| (*family, &key[..])), INSPECTED_ROWS)?;
    let mut found = Vec::new();
    for row in rows {
        let layout = copy::layout(keys::family(row.family)?, &row.key, &row.value.unwrap_or_default())?;
        found.push(((row.family, row.key), layout));
    }
    Ok(found)
}

/// The records of the undo log in the order of time, so that those which are added meanwhile are read too.
fn undo_rows(view: &IndexView, account: AccountId, after: Option<&RowKey>) -> Result<Rows, StoreError> {
    let (family, times, mut found) = (keys::replays::FAMILY, keys::undo::times(account), Vec::new());
    let mut cursor = view.reader().cursor(family);
    cursor.seek(&after.map_or_else(|| times.clone(), |(_, key)| [&times[..], key, &[0]].concat()))?;
    while let Some((rest, _)) = keys::within(&*cursor, &times).filter(|_| found.len() < INSPECTED_ROWS) {
        let (_, kind, row) = keys::undo::of_time(account, rest)?;
        let before = row.get(view.reader())?.and_then(|Before(value)| value).filter(|_| kind == undo::OBJECT);
        let object = before.map(|value| format::decode::<Object>(&value)).transpose()?;
        found.push(((family.index, Bytes::copy_from_slice(rest)), object.map(|object| object.layout)));
        cursor.advance()?;
    }
    Ok(found)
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
