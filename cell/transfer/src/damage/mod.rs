//! Handles chunks that are damaged on all nodes of the cell, during repairs and transfers. See
//! [`bulkhead_transfer::damage`].

mod ancestors;
pub mod chunk_names;
pub mod referencing_objects;

use super::{TransferService, encode_response, error::TransferError, export::TransferPage, upgrade::CHUNK_REMAINS};
use bulkhead_cell_chunks::{ChunkId, GetError, payload::BLOCK_BYTES};
use bulkhead_cell_index::{bookkeeping::BlobState, format, keys, view::IndexView};
use bulkhead_cell_limits::moves::{LOST_CHUNK_POLL_INTERVAL, LOST_CHUNK_WAIT_MAX};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StateReader as _;
use bulkhead_transfer::{
    call::{Blob, Chunk},
    damage::{DamageCall, PortableChunkName},
    signing::{self, SignedPage},
};
use bytes::Bytes;
use std::collections::BTreeSet;

impl TransferService {
    /// Reads a chunk in order to transfer or verify it. If the chunk is missing, waits a limited time for repair.
    /// Returns the chunk's [remains](Chunk::remains) if it is unrecoverable, which means that no node, other cell or
    /// backup has it.
    pub(super) async fn read_chunk(&self, blob: u128, index: u32, len: u32) -> Result<Chunk, TransferError> {
        let id = ChunkId { blob, index };
        self.node.index.running_reads().pin_for_transfer([blob.into()], self.node.env.clock.now());
        let deadline = self.node.env.clock.now() + LOST_CHUNK_WAIT_MAX;
        loop {
            match self.node.chunks.get(id, 0..len, self.node.chunk_deadline()).await {
                Err(GetError::Missing { .. }) if self.node.chunks.repair_queue().is_unrecoverable(id) => {
                    return Box::pin(self.read_remains(id, len)).await;
                }
                Err(GetError::Missing { .. })
                    if self.node.env.clock.now() < deadline && self.referenced_blob(id)?.is_some() =>
                {
                    tokio::time::sleep(LOST_CHUNK_POLL_INTERVAL).await;
                }
                result => return Ok(Chunk::new(result?)),
            }
        }
    }

    /// Reads an unrecoverable chunk block by block. The result is the whole chunk if each block is intact on some node.
    async fn read_remains(&self, id: ChunkId, len: u32) -> Result<Chunk, TransferError> {
        if !CHUNK_REMAINS.is_open_at(self.node.index.replica().format_version()) {
            return Ok(Chunk::unrecoverable_placeholder());
        }
        let Some(blob) = self.referenced_blob(id)? else { return Ok(Chunk::unrecoverable_placeholder()) };
        // By requesting one byte less, a worker could get signed remains that have the length of the intact chunk.
        if blob.chunks().nth(id.index as usize) != Some((id.index, len)) {
            return Err(TransferError::InvalidChunk("the length of a chunk does not match its blob"));
        }

        let mut bytes = Vec::new();
        let mut is_complete = true;
        for start in (0..len).step_by(BLOCK_BYTES) {
            let end = len.min(start.saturating_add(BLOCK_BYTES as u32));
            match self.node.chunks.get(id, start..end, self.node.chunk_deadline()).await {
                Err(GetError::Missing { .. }) => {
                    bytes.resize(end as usize, 0);
                    is_complete = false;
                }
                block => bytes.extend_from_slice(&block?),
            }
        }

        Ok(if is_complete { Chunk::new(bytes.into()) } else { Chunk::from_remains(&bytes) })
    }

    /// Returns the chunk's blob if the index still references it. A missing chunk usually belongs to an object that was
    /// deleted after its index row was exported, in which case there is no point in waiting for a repair.
    fn referenced_blob(&self, id: ChunkId) -> Result<Option<Blob>, TransferError> {
        let state = keys::blobs::row(id.blob.into()).get(self.node.index.local_view().reader())?;
        let Some(BlobState::Referenced { len, chunk_bytes, .. }) = state else { return Ok(None) };
        Ok(Some(Blob { id: id.blob, len, chunk_bytes }))
    }

    pub(super) async fn handle_damage_call(&self, account: AccountId, call: DamageCall) -> Bytes {
        match call {
            DamageCall::Read(name) => encode_response(self.read_chunk_for_repair(account, name).await),
            DamageCall::HasChunk(name) => {
                encode_response(self.read_chunk_by_name(account, name).await.map(|chunk| chunk.is_some()))
            }
            DamageCall::CheckReadable { from } => encode_response(self.check_readable(account, from).await),
            DamageCall::Verify { from } => encode_response(self.verify_next_versions(account, from).await),
            DamageCall::ListAncestorChunks { id } => encode_response(self.ancestor_chunk_names(account, id).await),
            DamageCall::ExtractFromAncestor { id, name, chunk } => {
                encode_response(self.extract_from_ancestor(account, id, &name, chunk).await)
            }
            DamageCall::Reassemble { id, extracted_parts: extracts } => {
                encode_response(self.reassemble_lost_chunk(account, id, &extracts).await)
            }
            DamageCall::FindBlobsInPage { page, names } => encode_response(find_source_blob_ids(&page, &names)),
            DamageCall::FindInlineBodies { page, names } => encode_response(find_inline_body_ids(&page, &names)),
            DamageCall::Write { id: (blob, index), name, chunk } => {
                let is_authentic =
                    self.chunk_key.map_or_else(|| chunk.is_intact(), |key| key.is_authentic(signed_id(&name), &chunk));
                let bytes = is_authentic.then_some(chunk.bytes);
                encode_response(self.restore_lost_chunk(account, ChunkId { blob, index }, name, bytes).await)
            }
            DamageCall::WriteFromSignedPage { id: (blob, index), name, chunk, page } => {
                let bytes = self.is_chunk_of_page(&page, &name, &chunk).then_some(chunk.bytes);
                encode_response(self.restore_lost_chunk(account, ChunkId { blob, index }, name, bytes).await)
            }
            DamageCall::ReportRepairResults { repaired, unrecoverable } => {
                let chunks = &self.node.chunks;
                let id = |(blob, index)| ChunkId { blob, index };
                repaired.into_iter().for_each(|chunk| chunks.repair_queue().record_available_again(id(chunk)));
                unrecoverable.into_iter().for_each(|chunk| chunks.record_lost(id(chunk), true));
                encode_response(Ok(()))
            }
        }
    }

    async fn read_chunk_for_repair(
        &self,
        account: AccountId,
        name: PortableChunkName,
    ) -> Result<Option<Chunk>, TransferError> {
        let id = signed_id(&name);
        let chunk = self.read_chunk_by_name(account, name).await?;
        let Some(key) = self.chunk_key else { return Ok(chunk) };
        Ok(chunk.map(|chunk| key.sign(id, chunk)))
    }

    /// Whether an authentic page of a backup shows that `chunk` has this name.
    fn is_chunk_of_page(&self, page: &SignedPage, name: &PortableChunkName, chunk: &Chunk) -> bool {
        let names = std::slice::from_ref(name);
        let only_id = |ids: Result<Vec<Option<u128>>, TransferError>| ids.ok()?.pop()?;

        let body_id = only_id(find_inline_body_ids(&page.rows, names));
        let signed_blob = only_id(find_source_blob_ids(&page.rows, names)).zip(self.chunk_key);
        page.inline_bodies.iter().any(|(id, body)| Some(*id) == body_id && *body == chunk.bytes)
            || signed_blob.is_some_and(|(blob, key)| key.is_authentic((blob, name.index), chunk))
    }

    async fn read_chunk_by_name(
        &self,
        account: AccountId,
        name: PortableChunkName,
    ) -> Result<Option<Chunk>, TransferError> {
        let len = name.len;
        let find_chunk = move |view: &IndexView| {
            let id_via_object_key = chunk_names::find_chunk_id(view.reader(), account, &name)?;
            let ids: BTreeSet<_> = id_via_object_key
                .into_iter()
                .chain(chunk_names::find_chunk_ids_by_origin(view.reader(), account, &name)?)
                .collect();
            let read_inline_body =
                |id: &ChunkId| view.reader().get(keys::inline::FAMILY, &keys::inline::key(id.blob.into()));
            Ok((ids.iter().find_map(|id| read_inline_body(id).transpose()).transpose()?, ids))
        };

        let ((inline_body, ids), _) = self.run_linearizable_read(find_chunk).await?;
        if let Some(body) = inline_body {
            return Ok(Some(Chunk::new(format::decode_inline_body(&body)?)));
        }

        for id in ids {
            match self.node.chunks.get(id, 0..len, self.node.chunk_deadline()).await {
                // Try the next id only if repair has confirmed that the chunk is lost. A failed read alone does not
                // prove that, because a read queries only the nodes that should have the chunk, whereas repair queries
                // all nodes.
                Err(GetError::Missing { .. }) if self.node.chunks.repair_queue().is_lost(id) => {}
                result => return Ok(Some(Chunk::new(result?))),
            }
        }

        Ok(None)
    }

    /// `bytes` is `None` if the chunk that was received is not authentic.
    async fn restore_lost_chunk(
        &self,
        account: AccountId,
        id: ChunkId,
        name: PortableChunkName,
        bytes: Option<Bytes>,
    ) -> Result<(), TransferError> {
        let bytes = bytes.filter(|bytes| bytes.len() == name.len as usize);
        let bytes = bytes.ok_or(TransferError::InvalidChunk("a chunk was corrupted in transit"))?;

        let (owner, _) =
            self.run_linearizable_read(move |view| Ok(chunk_names::find_owner(view.reader(), id)?)).await?;
        if owner.is_none_or(|owner| owner.account != account || owner.chunk_name != Some(name)) {
            return Err(TransferError::InvalidChunk("the object that the chunk belongs to was deleted or replaced"));
        }
        Ok(self.node.chunks.restore_lost_chunk(id, account, bytes, self.node.chunk_deadline()).await?)
    }
}

/// Returns the id under which a chunk is signed when it is sent by its name.
fn signed_id(name: &PortableChunkName) -> (u128, u32) {
    (signing::digest(name), name.index)
}

fn find_inline_body_ids(page: &[u8], chunk_names: &[PortableChunkName]) -> Result<Vec<Option<u128>>, TransferError> {
    let blobs = chunk_names::blobs_in_page(&format::decode(page)?, chunk_names)?;
    Ok(blobs.into_iter().map(|blob| blob.map(u128::from)).collect())
}

fn find_source_blob_ids(page: &[u8], chunk_names: &[PortableChunkName]) -> Result<Vec<Option<u128>>, TransferError> {
    let transfer_page: TransferPage = format::decode(page)?;
    Ok(chunk_names::find_source_blob_ids(&transfer_page, chunk_names)?)
}
