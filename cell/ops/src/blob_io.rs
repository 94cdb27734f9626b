//! Connects S3 operations to the chunk store: stores request bodies as blobs, and reads blobs as response bodies. Data
//! is encrypted before it reaches a chunk or the Raft log, and decrypted when it is read.

use super::{
    Caller, NodeContext, OpError,
    body::{Body, BodyError, BodyStream},
    data_keys::DataKey,
    download_body::{self, ReadPlan, ReadStream},
    encryption::{
        DecryptionError, Secret,
        blocks::{BlobCipher, ChunkPosition},
    },
    memory_budget::MemoryBudget,
    range::{ChunkSlice, ChunkSlices, chunk_id},
    space_wait,
    upload_body::{ChunkingPolicy, VerifiedBody, receive_and_store},
};
use bulkhead_cell_admission::cost::Cost;
use bulkhead_cell_chunks::{ChunkId, GetError, PutError};
use bulkhead_cell_index::{
    manifest::{self, Manifest, Run, SourceBlob},
    record::{BlobId, Layout, Object, Segment},
    running_reads::ReadPin,
    upload_epochs::BlobLease,
    view::IndexView,
};
use bulkhead_cell_limits::{
    CHUNK_BYTES_MAX, READ_AHEAD_SLICES, READ_SLICE_BYTES,
    dedup::{SHORT_READS_IN_FLIGHT_MAX, SHORT_SLICE_BYTES},
    space::UNDO_RECORD_BYTES,
};
use bulkhead_model::{AccountId, raw_space::WriteKind};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, future::BoxFuture};
use std::{ops::Range, sync::Arc};

/// A request body that is durable in chunks, or small enough to be part of the command that commits it.
pub struct StoredBody {
    /// Keeps the chunks from being freed. Must be held until the outcome of the command that refers to them is known.
    pub lease: BlobLease,
    pub body: VerifiedBody,
    chunk_bytes: u32,
}

impl StoredBody {
    /// Returns the location of the body's bytes.
    pub fn segment(&self) -> Segment {
        Segment { blob: self.lease.blob(), len: self.body.len, chunk_bytes: self.chunk_bytes }
    }

    /// Returns the layout of an object that consists of this body alone.
    pub fn layout(&self) -> Layout {
        match &self.body.inline_data {
            Some(_) => Layout::Inline(self.lease.blob()),
            None => Layout::Segments(vec![self.segment()]),
        }
    }
}

/// The location and the encryption key of an object's data.
pub(super) struct ObjectData {
    pub layout: Layout,
    pub manifest: Option<Box<Manifest>>,
    pub len: u64,
    /// `None` if the data is not encrypted.
    pub data_key: Option<DataKey>,
}

impl ObjectData {
    pub fn from_object(object: Object, key: Option<DataKey>) -> Self {
        Self { layout: object.layout, manifest: object.manifest, len: object.len, data_key: key }
    }
}

/// Reads and writes encrypted blobs of one account.
#[derive(Clone)]
pub struct AccountBlobStore {
    pub node: NodeContext,
    pub caller: Caller,
    pub account: AccountId,
    /// The key from which the keys of the blobs are derived.
    pub secret: Secret,
    /// Pins the blobs that were read, because a deduplicated upload may have to read them again before its commit.
    pub(super) read_pin: Arc<ReadPin>,
}

impl AccountBlobStore {
    pub fn new(node: &NodeContext, caller: &Caller, account: AccountId, secret: &Secret) -> Self {
        let read_pin = Arc::new(node.index.running_reads().pin([]));
        Self { node: node.clone(), caller: caller.clone(), account, secret: secret.clone(), read_pin }
    }

    /// Reads plaintext bytes of a blob into memory. The caller must limit the size of `range`.
    ///
    /// # Errors
    /// Fails if the range is outside the blob, or a chunk cannot be read or decrypted.
    pub async fn read(&self, source: SourceBlob, range: Range<u64>) -> Result<Vec<Bytes>, OpError> {
        if range.end > source.segment.len {
            return Err(OpError::Internal(format!("bytes {range:?} are outside {:?}", source.segment)));
        }
        self.read_pin.add(source.segment.blob);
        let mut buffers = Vec::new();
        for slice in ChunkSlices::new(vec![source.segment], range, READ_SLICE_BYTES) {
            let _permit = self.caller.admit_stage(Cost::for_read(slice.range.len() as u64)).await?;
            buffers.extend(
                read_slice(&self.node, &self.caller, Some((&self.secret, source.origin_blob_id)), &slice).await?,
            );
        }
        Ok(buffers)
    }
}

pub(super) fn put_chunk<'a>(
    node: &'a NodeContext,
    caller: &'a Caller,
    account: AccountId,
    id: ChunkId,
    bytes: Bytes,
) -> BoxFuture<'a, Result<(), OpError>> {
    Box::pin(async move {
        let put = || try_put_chunk(node, caller, account, id, bytes.clone());
        space_wait::write_when_space_allows(node, caller, bytes.len() as u64, put).await
    })
}

/// Like [`put_chunk`], but also waits until a new blob of `len` bytes may be started.
fn put_first_chunk<'a>(
    node: &'a NodeContext,
    caller: &'a Caller,
    account: AccountId,
    (id, bytes): (ChunkId, Bytes),
    len: u64,
) -> BoxFuture<'a, Result<(), OpError>> {
    Box::pin(async move {
        let put = || async {
            check_space_for_new_blob(node, caller, len)?;
            try_put_chunk(node, caller, account, id, bytes.clone()).await
        };
        space_wait::write_when_space_allows(node, caller, bytes.len() as u64, put).await
    })
}

fn check_space_for_new_blob(node: &NodeContext, caller: &Caller, len: u64) -> Result<(), OpError> {
    space_wait::check_disk_space(node)?;
    node.check_raw_space_for_request(caller, WriteKind::NewTenantWrite, len)
}

async fn try_put_chunk(
    node: &NodeContext,
    caller: &Caller,
    account: AccountId,
    id: ChunkId,
    bytes: Bytes,
) -> Result<(), OpError> {
    let blob_bytes = u64::from(id.index) * u64::from(node.chunking.chunk_bytes) + bytes.len() as u64;
    node.check_raw_space_for_request(caller, WriteKind::TenantWriteInProgress, blob_bytes)?;
    let _permit = caller.admit_stage(Cost::for_write(bytes.len() as u64)).await?;
    tokio::select! {
        biased;
        put = node.chunks.put(id, account, bytes, node.chunk_deadline()) => Ok(put?),
        // Fail early, because the object could not be committed without a quorum.
        () = node.index.replica().wait_until_quorum_lost() => Err(OpError::NoQuorum),
    }
}

/// Stores `body` under a new blob id. The chunks are eventually freed unless a committed command refers to the blob.
pub(super) fn store_body<'a>(
    node: &'a NodeContext,
    caller: &'a Caller,
    account: AccountId,
    chunking: ChunkingPolicy,
    key: Option<&'a DataKey>,
    body: Body,
) -> BoxFuture<'a, Result<StoredBody, OpError>> {
    Box::pin(async move {
        let len = body.len.unwrap_or(chunking.chunk_bytes.into());
        let chunked_len = if chunking.inline_bytes_max.is_none_or(|max| len > u64::from(max)) { len } else { 0 };
        space_wait::fail_unless_reclaiming(node, check_space_for_new_blob(node, caller, chunked_len))?;

        let lease = node.index.lease_blob_id(caller.deadline).await?;
        let blob = lease.blob();
        let store_chunk = |index, bytes| match index {
            0 => put_first_chunk(node, caller, account, (chunk_id(blob, index), bytes), len),
            _ => put_chunk(node, caller, account, chunk_id(blob, index), bytes),
        };
        let budget = node.memory_budgets.incoming.for_account(caller.account);
        let cipher = key.map(|key| Box::new(key.cipher(blob)));
        let receive = async {
            let body =
                receive_and_store(body, chunking, cipher.as_deref(), &budget, &node.spool, &node.md5_pool, store_chunk)
                    .await?;
            if body.inline_data.is_some() || body.len == 0 {
                space_wait::wait_for_index_space(node, caller, body.len + UNDO_RECORD_BYTES).await?;
            }
            Ok(body)
        };

        let mut body = caller.await_input_before_commit(receive).await?;
        body.etag = key.map_or(body.etag, |key| key.etag(body.etag));
        Ok(StoredBody { lease, body, chunk_bytes: chunking.chunk_bytes })
    })
}

/// Reads `range` of an object as a response body. Returns once the first slice has been read.
pub(super) async fn read(
    node: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    object_data: ObjectData,
    range: Range<u64>,
) -> Result<ReadStream, OpError> {
    let budget = node.memory_budgets.outgoing.for_account(caller.account);
    read_with_budget(node, caller, view, object_data, range, Some(budget)).await
}

/// Like [`read`], for bytes that the node itself consumes. They do not count against the budget for responses.
pub(super) async fn read_internally(
    node: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    object_data: ObjectData,
    range: Range<u64>,
) -> Result<ReadStream, OpError> {
    read_with_budget(node, caller, view, object_data, range, None).await
}

/// Reads `range` of an object as the body of a copy. The view is dropped here, so that a long copy does not keep it
/// open.
pub(super) async fn read_for_copy(
    node: &NodeContext,
    caller: &Caller,
    view: IndexView,
    object_data: ObjectData,
    range: Range<u64>,
) -> Result<BodyStream, OpError> {
    let stream = read_internally(node, caller, &view, object_data, range).await?;
    Ok(stream
        .map_err(|stream_error| match stream_error.0 {
            OpError::Overloaded(reason) | OpError::SlowDown(reason) => BodyError::CopyReadRejected(reason),
            error => BodyError::CopySourceUnreadable(error.to_string()),
        })
        .boxed())
}

fn read_with_budget<'a>(
    node: &'a NodeContext,
    caller: &'a Caller,
    view: &'a IndexView,
    object_data: ObjectData,
    range: Range<u64>,
    client_budget: Option<MemoryBudget>,
) -> BoxFuture<'a, Result<ReadStream, OpError>> {
    Box::pin(async move {
        let ObjectData { layout, manifest, len, data_key: key } = object_data;
        let segments = match layout {
            Layout::Inline(blob) => {
                let mut body = view.inline_body(blob)?;
                if let Some(key) = key {
                    body = decrypt_inline(&key, blob, len, body)?;
                }
                let clamp_offset = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX).min(body.len());
                return Ok(download_body::from_bytes(body.slice(clamp_offset(range.start)..clamp_offset(range.end))));
            }
            Layout::Segments(segments) => segments,
        };

        // Release the request's share of the concurrency limit, because the first slice may have to wait for memory.
        caller.release_admission_permit();
        let (secret, origin_blob_ids) = key.map(|key| (key.secret().clone(), key.encryption.origin_blob_ids)).unzip();
        let runs = manifest::runs(&segments, manifest.as_deref(), &origin_blob_ids.unwrap_or_default(), range.clone());
        let blobs = runs.iter().filter_map(|run| Some(run.source?.segment.blob));
        let read_pin = node.index.running_reads().pin(blobs);
        let has_short_runs =
            manifest.is_some() && (range.end - range.start) / u64::from(READ_SLICE_BYTES / 2) < runs.len() as u64;

        let (slice_bytes, read_ahead_slices) = if has_short_runs {
            (SHORT_SLICE_BYTES, SHORT_READS_IN_FLIGHT_MAX)
        } else {
            (READ_SLICE_BYTES, READ_AHEAD_SLICES)
        };

        let slices = runs.into_iter().flat_map(move |Run { source, offset, len }| {
            // A run without a source consists of zeros. It is sliced like a blob, but never read.
            let zeros = Segment { blob: 0.into(), len, chunk_bytes: slice_bytes };
            let slices = ChunkSlices::new(
                vec![source.map_or(zeros, |source| source.segment)],
                offset..offset + len,
                slice_bytes,
            );
            slices.map(move |slice| (slice, source.map(|source| source.origin_blob_id)))
        });

        let read_context = Arc::new((node.clone(), caller.clone(), secret, read_pin));
        let read = move |slice: ChunkSlice, origin_blob_id: Option<BlobId>| {
            let read_context = Arc::clone(&read_context);
            let len = slice.range.end - slice.range.start;
            async move {
                let (node, caller, secret, _) = &*read_context;
                let permit = caller.admit_stage(Cost::for_read(len.into())).await?;
                let buffers = match origin_blob_id {
                    Some(origin_blob_id) => {
                        read_slice(node, caller, secret.as_ref().map(|secret| (secret, origin_blob_id)), &slice).await?
                    }
                    None => vec![Bytes::from(vec![0_u8; len as usize])],
                };
                Ok(download_body::hold_until_sent(permit, buffers, &node.env.tasks))
            }
            .boxed()
        };

        let slow_turns = Arc::clone(&node.slow_download_turns);
        let plan = ReadPlan { len: range.end - range.start, read_ahead_slices, client_budget, slow_turns };
        download_body::open(slices, read, plan, &node.env).boxed().await
    })
}

/// Reads one slice of a chunk. For an encrypted blob, `key` holds the secret, and the id that the blob had when it was
/// encrypted.
async fn read_slice(
    node: &NodeContext,
    caller: &Caller,
    key: Option<(&Secret, BlobId)>,
    slice: &ChunkSlice,
) -> Result<Vec<Bytes>, OpError> {
    let ChunkSlice { blob, chunk, range } = slice;
    let id = chunk_id(*blob, chunk.index);
    let read_stored_range = |stored_range| node.chunks.get_buffers(id, stored_range, node.chunk_deadline());
    let Some((secret, origin_blob_id)) = key else { return Ok(read_stored_range(range.clone()).await?) };

    let ciphertext = read_stored_range(chunk.stored_range(range)).await?;
    node.chunks.wait_for_bulk_turn(range.len()).await;
    let decrypt_result = BlobCipher::new(secret, origin_blob_id).decrypt_buffers(*chunk, range, ciphertext);
    let error = match decrypt_result {
        Ok(plaintext) => return Ok(plaintext),
        Err(error) => decryption_error(*blob, *chunk, error),
    };

    let owner = caller.routed_account_and_epoch.map_or(caller.account, |(account, _)| account);
    let plaintext = decrypt_from_other_copies(node, owner, (secret, origin_blob_id), slice).boxed().await;
    Ok(vec![plaintext.ok_or(error)?])
}

/// Handles a slice that failed decryption: reads it from the chunk's other copies or shards, and replaces the corrupt
/// ones. Returns `None` if none of them can be decrypted.
pub async fn decrypt_from_other_copies(
    node: &NodeContext,
    owner: AccountId,
    (secret, origin_blob_id): (&Secret, BlobId),
    slice: &ChunkSlice,
) -> Option<Bytes> {
    let ChunkSlice { blob, chunk, range } = slice;
    let id = chunk_id(*blob, chunk.index);
    let cipher = BlobCipher::new(secret, origin_blob_id);

    let mut candidate_ciphertexts =
        node.chunks.read_from_each_source(id, chunk.stored_range(range), node.chunk_deadline());
    while let Some(ciphertext) = candidate_ciphertexts.next().await {
        if let Ok(plaintext) = cipher.decrypt(*chunk, range, ciphertext) {
            repair_chunk(node, owner, &cipher, slice).await;
            return Some(plaintext);
        }
    }
    None
}

/// Repairs the chunk of `slice` from a copy that decrypts completely. If the repair fails, the next read tries again.
async fn repair_chunk(node: &NodeContext, owner: AccountId, cipher: &BlobCipher, slice: &ChunkSlice) {
    let id = chunk_id(slice.blob, slice.chunk.index);
    let full_range = 0..slice.chunk.len;
    let deadline = node.chunk_deadline();

    let mut candidate_ciphertexts =
        node.chunks.read_from_each_source(id, slice.chunk.stored_range(&full_range), deadline);
    while let Some(ciphertext) = candidate_ciphertexts.next().await {
        if cipher.decrypt(slice.chunk, &full_range, ciphertext.clone()).is_ok() {
            if let Err(error) = node.chunks.replace_wrong_copies(id, owner, ciphertext, deadline).await {
                tracing::warn!(chunk = %id, %error, "could not correct every copy or shard of a chunk");
            }
            return;
        }
    }
}

/// Decrypts an inline body whose plaintext has `len` bytes.
pub(super) fn decrypt_inline(key: &DataKey, blob: BlobId, len: u64, ciphertext: Bytes) -> Result<Bytes, OpError> {
    let chunk = ChunkPosition::only_chunk(u32::try_from(len).unwrap_or(u32::MAX).min(CHUNK_BYTES_MAX));
    key.cipher(blob).decrypt(chunk, &(0..chunk.len), ciphertext).map_err(|error| decryption_error(blob, chunk, error))
}

/// Reports a decryption failure. The CRCs were correct, so the cause is faulty memory, a CRC collision, or tampering
/// with the data or the index.
fn decryption_error(blob: BlobId, chunk: ChunkPosition, error: DecryptionError) -> OpError {
    let chunk = chunk_id(blob, chunk.index);
    metrics::counter!("bulkhead_decryption_failures_total").increment(1);
    tracing::error!(%chunk, "stored data passed its CRC check but cannot be decrypted");
    OpError::Internal(format!("chunk {chunk}: {error}"))
}

impl From<PutError> for OpError {
    fn from(error: PutError) -> Self {
        match error {
            PutError::DiskFull => Self::DiskFull,
            PutError::NotEnoughReplicas { .. } | PutError::DeadlineExceeded => Self::NotExecuted(error.to_string()),
            PutError::InvalidSize { .. } | PutError::ContentConflict => Self::Internal(error.to_string()),
        }
    }
}

impl From<GetError> for OpError {
    fn from(error: GetError) -> Self {
        match error {
            GetError::Unavailable { .. } | GetError::DeadlineExceeded => Self::NotExecuted(error.to_string()),
            GetError::Missing { .. } | GetError::InvalidRange { .. } => Self::Internal(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_full_maps_to_its_own_error() {
        assert!(matches!(OpError::from(PutError::DiskFull), OpError::DiskFull));
    }
}
