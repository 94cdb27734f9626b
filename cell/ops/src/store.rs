//! Connects the calls to the chunk store: stores request bodies as blobs, and reads blobs as response bodies. Bytes are encrypted on their way in, before
//! they reach a chunk or the Raft log, and decrypted on their way out.

use super::{
    Caller, NodeContext, OpError,
    body::{Body, BodyError, BodyStream},
    budget::Budget,
    data_keys::DataKey,
    download_body::{self, ReadStream},
    encryption::{
        NotAuthentic, Secret,
        blocks::{BlobCipher, ChunkPlace},
    },
    range::{Slice, Slices, chunk_id},
    upload_body::{ChunkingPolicy, Ingested, ingest},
};
use bulkhead_cell_admission::cost::Cost;
use bulkhead_cell_chunks::{ChunkId, GetError, PutError};
use bulkhead_cell_index::{
    epochs::BlobLease,
    manifest::{self, Manifest, Run, Source},
    record::{BlobId, Layout, Object, Segment},
    view::IndexView,
};
use bulkhead_cell_limits::{
    CHUNK_BYTES_MAX, READ_AHEAD_SLICES, READ_SLICE_BYTES,
    dedup::{SHORT_SLICE_BYTES, SHORT_SLICES_AHEAD},
};
use bulkhead_model::{AccountId, raw_space::WriteKind};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture};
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
    pub manifest: Option<Box<Manifest>>,
    pub len: u64,
    /// `None` if they are not encrypted.
    pub key: Option<DataKey>,
}

impl Content {
    pub fn of(object: Object, key: Option<DataKey>) -> Self {
        Self { layout: object.layout, manifest: object.manifest, len: object.len, key }
    }
}

/// Reads and writes encrypted blobs of one account.
#[derive(Clone)]
pub struct Blobs {
    pub cell: NodeContext,
    pub caller: Caller,
    pub account: AccountId,
    /// The key from which the keys of the blobs are derived.
    pub secret: Secret,
}

impl Blobs {
    pub fn new(cell: &NodeContext, caller: &Caller, account: AccountId, secret: &Secret) -> Self {
        Self { cell: cell.clone(), caller: caller.clone(), account, secret: secret.clone() }
    }

    /// Reads plain bytes of a blob into memory. The caller bounds `range`.
    ///
    /// # Errors
    /// When the range is outside the blob, or a chunk cannot be read or decrypted.
    pub async fn read(&self, source: Source, range: Range<u64>) -> Result<Vec<Bytes>, OpError> {
        if range.end > source.segment.len {
            return Err(OpError::Internal(format!("bytes {range:?} are outside {:?}", source.segment)));
        }
        let mut read = Vec::new();
        for slice in Slices::new(vec![source.segment], range, READ_SLICE_BYTES) {
            read.extend(read_slice(&self.cell, &self.caller, Some((&self.secret, source.origin)), &slice).await?);
        }
        Ok(read)
    }
}

/// Every write grows the index on all nodes, and must not use up the disk reserve that index and log need.
pub(super) fn check_room(cell: &NodeContext) -> Result<(), OpError> {
    if cell.chunks.is_room_scarce() { Err(OpError::DiskFull) } else { Ok(()) }
}

pub(super) fn put_chunk<'a>(
    cell: &'a NodeContext,
    caller: &'a Caller,
    account: AccountId,
    id: ChunkId,
    bytes: Bytes,
) -> BoxFuture<'a, Result<(), OpError>> {
    Box::pin(async move {
        let blob_bytes = u64::from(id.index) * u64::from(cell.cut.chunk_bytes) + bytes.len() as u64;
        cell.admit_raw(caller, WriteKind::InProgress, blob_bytes)?;
        let _held = caller.stage(Cost::of_written(bytes.len() as u64)).await?;
        tokio::select! {
            biased;
            put = cell.chunks.put(id, account, bytes, cell.chunk_deadline()) => Ok(put?),
            // Without a quorum nothing can be committed.
            () = cell.index.replica().quorum_lost() => Err(OpError::NoQuorum),
        }
    })
}

/// Stores `body` under a new blob id. Its chunks are garbage until a command refers to them.
pub(super) fn take<'a>(
    cell: &'a NodeContext,
    caller: &'a Caller,
    account: AccountId,
    cut: ChunkingPolicy,
    key: Option<&'a DataKey>,
    body: Body,
) -> BoxFuture<'a, Result<StoredBody, OpError>> {
    Box::pin(async move {
        check_room(cell)?;
        let len = body.len.unwrap_or(cut.chunk_bytes.into());
        if cut.inline_bytes_max.is_none_or(|max| len > u64::from(max)) {
            cell.admit_raw(caller, WriteKind::New, len)?;
        }
        let lease = cell.index.lease_blob(caller.deadline).await?;
        let blob = lease.blob();
        let store = |index, bytes| put_chunk(cell, caller, account, chunk_id(blob, index), bytes);
        let budget = cell.budgets.incoming.of(caller.account);
        let cipher = key.map(|key| Box::new(key.cipher(blob)));
        let mut body =
            caller.before_commit(ingest(body, cut, cipher.as_deref(), &budget, &cell.md5_pool, store)).await?;
        body.etag = key.map_or(body.etag, |key| key.etag(body.etag));
        Ok(StoredBody { lease, body, chunk_bytes: cut.chunk_bytes })
    })
}

/// Bytes `range` of an object, as a response body. Returns once the first slice is read.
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
    let budget = Budget::undivided(u64::from(READ_SLICE_BYTES) * READ_AHEAD_SLICES as u64);
    let stream = read_within(cell, caller, &view, content, range, budget).await?;
    Ok(stream
        .map_err(|fault| match fault.0 {
            OpError::Overloaded(reason) | OpError::SlowDown(reason) => BodyError::Refused(reason),
            error => BodyError::Unreadable(error.to_string()),
        })
        .boxed())
}

fn read_within<'a>(
    cell: &'a NodeContext,
    caller: &'a Caller,
    view: &'a IndexView,
    content: Content,
    range: Range<u64>,
    budget: Budget,
) -> BoxFuture<'a, Result<ReadStream, OpError>> {
    Box::pin(async move {
        let Content { layout, manifest, len, key } = content;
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
        // The first slice may have to wait for memory.
        caller.park();
        let (secret, origins) = key.map(|key| (key.secret().clone(), key.encryption.origins)).unzip();
        let runs = manifest::runs(&segments, manifest.as_deref(), &origins.unwrap_or_default(), range.clone());
        let are_short =
            manifest.is_some() && (range.end - range.start) / u64::from(READ_SLICE_BYTES / 2) < runs.len() as u64;
        let (slice_bytes, ahead) =
            if are_short { (SHORT_SLICE_BYTES, SHORT_SLICES_AHEAD) } else { (READ_SLICE_BYTES, READ_AHEAD_SLICES) };
        let slices = runs.into_iter().flat_map(move |Run { source, offset, len }| {
            // Zeros are sliced like a blob, but never read.
            let zeros = Segment { blob: 0.into(), len, chunk_bytes: slice_bytes };
            let slices =
                Slices::new(vec![source.map_or(zeros, |source| source.segment)], offset..offset + len, slice_bytes);
            slices.map(move |slice| (slice, source.map(|source| source.origin)))
        });
        let reader = Arc::new((cell.clone(), caller.clone(), secret));
        let reads = slices.map(move |(slice, origin)| {
            let reader = Arc::clone(&reader);
            let len = slice.range.end - slice.range.start;
            let read = async move {
                let (cell, caller, secret) = &*reader;
                match origin {
                    Some(origin) => {
                        read_slice(cell, caller, secret.as_ref().map(|secret| (secret, origin)), &slice).await
                    }
                    None => caller
                        .stage(Cost::of_read(len.into()))
                        .await
                        .map(|_held| vec![Bytes::from(vec![0_u8; len as usize])]),
                }
            };
            (len, read.boxed())
        });
        download_body::open(reads, ahead, budget, &cell.env.tasks).boxed().await
    })
}

/// `key` is the secret and the origin of an encrypted blob.
async fn read_slice(
    cell: &NodeContext,
    caller: &Caller,
    key: Option<(&Secret, BlobId)>,
    slice: &Slice,
) -> Result<Vec<Bytes>, OpError> {
    let Slice { blob, chunk, range } = slice;
    let _held = caller.stage(Cost::of_read(u64::from(range.end - range.start))).await?;
    let id = chunk_id(*blob, chunk.index);
    let get = |stored| cell.chunks.get_parts(id, stored, cell.chunk_deadline());
    let Some((secret, origin)) = key else { return Ok(get(range.clone()).await?) };

    let stored = get(chunk.stored_range(range)).await?;
    let decrypted = BlobCipher::new(secret, origin).decrypt_parts(*chunk, range, stored);
    let error = match decrypted {
        Ok(plain) => return Ok(plain),
        Err(error) => altered(*blob, *chunk, error),
    };

    let owner = caller.routed.map_or(caller.account, |(account, _)| account);
    let plain = decrypt_alternative(cell, owner, (secret, origin), slice).boxed().await;
    Ok(vec![plain.ok_or(error)?])
}

/// Reads a slice that has failed decryption from the other copies or shards, and replaces the wrong ones.
pub async fn decrypt_alternative(
    cell: &NodeContext,
    owner: AccountId,
    (secret, origin): (&Secret, BlobId),
    slice: &Slice,
) -> Option<Bytes> {
    let Slice { blob, chunk, range } = slice;
    let id = chunk_id(*blob, chunk.index);
    let cipher = BlobCipher::new(secret, origin);

    let mut others = cell.chunks.alternatives(id, chunk.stored_range(range), cell.chunk_deadline());
    while let Some(stored) = others.next().await {
        if let Ok(plain) = cipher.decrypt(*chunk, range, stored) {
            correct(cell, owner, &cipher, slice).await;
            return Some(plain);
        }
    }
    None
}

/// Repairs the chunk of `slice` from a version of it that decrypts completely. After a failure, the next read tries again.
async fn correct(cell: &NodeContext, owner: AccountId, cipher: &BlobCipher, slice: &Slice) {
    let id = chunk_id(slice.blob, slice.chunk.index);
    let whole = 0..slice.chunk.len;
    let deadline = cell.chunk_deadline();

    let mut versions = cell.chunks.alternatives(id, slice.chunk.stored_range(&whole), deadline);
    while let Some(stored) = versions.next().await {
        if cipher.decrypt(slice.chunk, &whole, stored.clone()).is_ok() {
            if let Err(error) = cell.chunks.correct(id, owner, stored, deadline).await {
                tracing::warn!(chunk = %id, %error, "could not correct every copy or shard of a chunk");
            }
            return;
        }
    }
}

/// The `len` plain bytes of an inline body.
pub(super) fn decrypt_inline(key: &DataKey, blob: BlobId, len: u64, stored: Bytes) -> Result<Bytes, OpError> {
    let chunk = ChunkPlace::only(u32::try_from(len).unwrap_or(u32::MAX).min(CHUNK_BYTES_MAX));
    key.cipher(blob).decrypt(chunk, &(0..chunk.len), stored).map_err(|error| altered(blob, chunk, error))
}

/// The CRCs were right, so the cause is faulty memory, a collision, or tampering with the bytes or the index.
fn altered(blob: BlobId, chunk: ChunkPlace, error: NotAuthentic) -> OpError {
    let chunk = chunk_id(blob, chunk.index);
    metrics::counter!("bulkhead_decryption_failures_total").increment(1);
    tracing::error!(%chunk, "stored data passed its CRC check but cannot be decrypted");
    OpError::Internal(format!("chunk {chunk}: {error}"))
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
