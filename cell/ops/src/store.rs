//! Connects the calls to the chunk store: stores request bodies as blobs, and reads blobs as response bodies. Bytes are encrypted on their way in, before
//! they reach a chunk or the Raft log, and decrypted on their way out.

use super::{
    Caller, NodeContext, OpError,
    body::{Body, BodyError, BodyStream},
    budget::Budget,
    data_keys::DataKey,
    download_body::{self, ReadStream},
    encryption::{NotAuthentic, blocks::ChunkPlace},
    range::{Piece, Pieces, chunk_id},
    upload_body::{ChunkingPolicy, Ingested, ingest},
};
use bulkhead_cell_admission::cost::Cost;
use bulkhead_cell_chunks::{GetError, PutError};
use bulkhead_cell_index::{
    epochs::BlobLease,
    record::{BlobId, Layout, Object, Segment},
    view::IndexView,
};
use bulkhead_cell_limits::{CHUNK_BYTES_MAX, READ_AHEAD_PIECES, READ_PIECE_BYTES};
use bulkhead_model::AccountId;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use std::{ops::Range, sync::Arc};

/// A request body that is durable in chunks, or small enough to be part of the command that commits it.
pub struct StoredBody {
    /// Keeps the chunks from being freed. Hold it until the command that refers to them has its outcome.
    pub lease: BlobLease,
    pub body: Ingested,
    chunk_bytes: u32,
}

impl StoredBody {
    /// Where the body's bytes are.
    pub fn segment(&self) -> Segment {
        Segment { blob: self.lease.blob(), len: self.body.len, chunk_bytes: self.chunk_bytes }
    }

    /// The same for a body that is a whole object.
    pub fn layout(&self) -> Layout {
        match &self.body.inline {
            Some(_) => Layout::Inline(self.lease.blob()),
            None => Layout::Segments(vec![self.segment()]),
        }
    }
}

/// The bytes of an object: where they are, and their key.
pub(super) struct Content {
    pub layout: Layout,
    pub len: u64,
    /// `None` if they are not encrypted.
    pub key: Option<DataKey>,
}

impl Content {
    pub fn of(object: Object, key: Option<DataKey>) -> Self {
        Self { layout: object.layout, len: object.len, key }
    }
}

/// Stores `body` under a new blob id. Its chunks are garbage until a command refers to them.
pub(super) async fn take(
    cell: &NodeContext,
    caller: &Caller,
    account: AccountId,
    cut: ChunkingPolicy,
    key: Option<&DataKey>,
    body: Body,
) -> Result<StoredBody, OpError> {
    // Every write grows the index on all nodes, and must not use up the disk reserve that index and log need.
    if cell.chunks.is_room_scarce() {
        return Err(OpError::DiskFull);
    }
    let lease = cell.index.lease_blob(caller.deadline).await?;
    let blob = lease.blob();
    let store = |index, bytes: Bytes| {
        let put = async move {
            let _held = caller.stage(Cost::of_written(bytes.len() as u64)).await?;
            tokio::select! {
                biased;
                put = cell.chunks.put(chunk_id(blob, index), account, bytes, cell.chunk_deadline()) => Ok::<_, OpError>(put?),
                // Without a quorum nothing can be committed.
                () = cell.index.replica().quorum_lost() => Err(OpError::NoQuorum),
            }
        };
        put.boxed()
    };
    let budget = cell.budgets.incoming.of(caller.account);
    let cipher = key.map(|key| Box::new(key.cipher(blob)));
    let mut body = caller.before_commit(ingest(body, cut, cipher.as_deref(), &budget, &cell.md5_pool, store)).await?;
    body.etag = key.map_or(body.etag, |key| key.etag(body.etag));
    Ok(StoredBody { lease, body, chunk_bytes: cut.chunk_bytes })
}

/// Bytes `range` of an object, as a response body. Returns once the first piece is read.
pub(super) async fn read(
    cell: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    content: Content,
    range: Range<u64>,
) -> Result<ReadStream, OpError> {
    read_within(cell, caller, view, content, range, cell.budgets.outgoing.of(caller.account)).await
}

/// Bytes `range` of an object, as the body of a copy. Reads ahead within a budget of its own: copies that shared one could use it up and wait for
/// each other. The view is dropped here, so a long copy does not keep it open.
pub(super) async fn copy(
    cell: &NodeContext,
    caller: &Caller,
    view: IndexView,
    content: Content,
    range: Range<u64>,
) -> Result<BodyStream, OpError> {
    let budget = Budget::undivided(u64::from(READ_PIECE_BYTES) * READ_AHEAD_PIECES as u64);
    let stream = read_within(cell, caller, &view, content, range, budget).await?;
    Ok(stream
        .map_err(|fault| match fault.0 {
            OpError::Overloaded(reason) | OpError::SlowDown(reason) => BodyError::Refused(reason),
            error => BodyError::Unreadable(error.to_string()),
        })
        .boxed())
}

async fn read_within(
    cell: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    content: Content,
    range: Range<u64>,
    budget: Budget,
) -> Result<ReadStream, OpError> {
    let Content { layout, len, key } = content;
    let segments = match layout {
        Layout::Inline(blob) => {
            let mut body = view.inline_body(blob)?;
            if let Some(key) = key {
                body = decrypt_inline(&key, blob, len, body)?;
            }
            let slice = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(body.len());
            return Ok(download_body::of_bytes(body.slice(slice(range.start)..slice(range.end))));
        }
        Layout::Segments(segments) => segments,
    };
    // The first piece may have to wait for memory.
    caller.park();
    let (cell, caller, tasks) = (cell.clone(), caller.clone(), cell.env.tasks.clone());
    let key = key.map(Arc::new);
    let fetch = move |piece: Piece| {
        let (cell, caller, key) = (cell.clone(), caller.clone(), key.clone());
        let read = async move {
            let Piece { blob, chunk, range } = &piece;
            let _held = caller.stage(Cost::of_read(u64::from(range.end - range.start))).await?;
            let get = |stored| cell.chunks.get(chunk_id(*blob, chunk.index), stored, cell.chunk_deadline());
            match key {
                Some(key) => decrypt(&key, &piece, get(chunk.stored_range(range)).await?),
                None => Ok(get(range.clone()).await?),
            }
        };
        read.boxed()
    };
    download_body::open(Pieces::new(segments, range, READ_PIECE_BYTES), budget, &tasks, fetch).await
}

/// The `len` plain bytes of an inline body.
pub(super) fn decrypt_inline(key: &DataKey, blob: BlobId, len: u64, stored: Bytes) -> Result<Bytes, OpError> {
    let chunk = ChunkPlace::only(u32::try_from(len).unwrap_or(u32::MAX).min(CHUNK_BYTES_MAX));
    decrypt(key, &Piece { blob, chunk, range: 0..chunk.len }, stored)
}

/// The CRCs of `stored` were right, so bytes that do not decrypt are no fault of a disk: somebody has changed them, or the index.
fn decrypt(key: &DataKey, piece: &Piece, stored: Bytes) -> Result<Bytes, OpError> {
    key.cipher(piece.blob).decrypt(piece.chunk, &piece.range, stored).map_err(|error: NotAuthentic| {
        let chunk = chunk_id(piece.blob, piece.chunk.index);
        metrics::counter!("bulkhead_decryption_failures_total").increment(1);
        tracing::error!(%chunk, "stored data passed its CRC check but cannot be decrypted");
        OpError::Internal(format!("chunk {chunk}: {error}"))
    })
}

impl From<PutError> for OpError {
    fn from(error: PutError) -> Self {
        match error {
            PutError::DiskFull => Self::DiskFull,
            PutError::NotEnoughReplicas { .. } | PutError::Deadline => Self::NotExecuted(error.to_string()),
            PutError::Size { .. } | PutError::Conflict => Self::Internal(error.to_string()),
        }
    }
}

impl From<GetError> for OpError {
    fn from(error: GetError) -> Self {
        match error {
            GetError::Unavailable { .. } | GetError::Deadline => Self::NotExecuted(error.to_string()),
            GetError::Missing { .. } | GetError::Range { .. } => Self::Internal(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disks_are_told_from_other_reasons_to_slow_down() {
        assert!(matches!(OpError::from(PutError::DiskFull), OpError::DiskFull));
    }
}
