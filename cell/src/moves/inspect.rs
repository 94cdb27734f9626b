//! Reads every chunk of an account that has arrived, before the copy in its last cell is deleted, or of the copy of a drill. The digests have proved its rows, but not its bytes.

use super::{Moves, error::MoveError, export::bucket_from};
use crate::{
    limits::moves::{INSPECTED_BYTES, INSPECTED_ROWS},
    meta::{
        bookkeeping::BlobState,
        command::Refusal,
        copy,
        keys::{self, blobs},
        record::{BlobId, Layout},
        residence,
        view::IndexView,
    },
};
use bulkhead_model::AccountId;
use bulkhead_moves::{
    Standing,
    call::{self, Blob},
};
use bulkhead_replica::StoreError;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// How far an inspection is.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct Place {
    /// The bucket of this name, or else the next one.
    bucket: String,
    /// The last row that is done, by family and key.
    after: Option<(u8, Bytes)>,
    /// The first blob of the next row, and how many of the row's chunks are done.
    begun: Option<(BlobId, u64)>,
}

/// The next chunks to read, by blob, index and length, and the place after them.
type Work = (Vec<(BlobId, u32, u32)>, Option<Place>);

impl Moves {
    /// Returns where to go on, and how many bytes were read.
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
    let standing = residence::of(view.reader(), account)?.standing;
    if !matches!(standing, Standing::Serving { .. } | Standing::Copy { .. }) {
        return Err(Refusal::Standing(standing).into());
    }
    let Some((name, bucket)) = bucket_from(view.reader(), account, &from.bucket)? else {
        return Ok((Vec::new(), None));
    };
    let mut after = from.after.filter(|(_, key)| key.starts_with(&bucket.id.0.to_be_bytes()));
    let last = after.as_ref().map(|(family, key)| (*family, &key[..]));
    let rows = copy::contents(view.reader(), bucket.id, last, INSPECTED_ROWS)?;
    let (is_end, mut chunks, mut bytes) = (rows.len() < INSPECTED_ROWS, Vec::new(), 0);
    for row in rows {
        let blobs = stored(view, copy::layout(keys::family(row.family)?, &row.key, &row.value.unwrap_or_default())?)?;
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
        after = Some((row.family, row.key));
    }
    // No name contains a zero byte, so this is before the next one.
    let (bucket, after) = if is_end { (format!("{name}\0"), None) } else { (name, after) };
    Ok((chunks, Some(Place { bucket, after, begun: None })))
}

/// The blobs of a layout as they lie in the chunk store. An inline body is checked at once.
fn stored(view: &IndexView, layout: Option<Layout>) -> Result<Vec<Blob>, StoreError> {
    let segments = match layout {
        Some(Layout::Segments(segments)) => segments,
        Some(Layout::Inline(blob)) => return view.inline_body(blob).map(|_| Vec::new()),
        None => Vec::new(),
    };
    let blob = |id: BlobId| match blobs::row(id).get(view.reader())? {
        Some(BlobState::Named { len, chunk_bytes, .. }) => Ok(Blob { id: id.into(), len, chunk_bytes }),
        Some(BlobState::Released { .. }) | None => {
            Err(StoreError::Corrupt { what: "a blob", why: format!("{id:?} is referenced but not kept") })
        }
    };
    segments.iter().map(|segment| blob(segment.blob)).collect()
}
