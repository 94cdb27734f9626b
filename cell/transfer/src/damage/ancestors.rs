//! Rebuilds a lost chunk of a rewritten pack (a blob of deduplicated pieces). The bytes come from the pack's ancestors:
//! the earlier packs from which it was rewritten, and which a backup still has.
//!
//! The transfer worker sends each ancestor chunk, and this node returns an *extract*: the bytes of that chunk that
//! belong to the lost chunk. The worker keeps the extracts between calls, but they are encrypted and authenticated
//! together with their offset, so it cannot alter or reorder them. The rebuilt chunk therefore has exactly its old
//! contents, and encrypting it again does not reuse a nonce for different data.

use super::chunk_names;
use crate::{TransferService, error::TransferError};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{command::Rejection, keys, manifest::SourceBlob, sharing, view::IndexView};
use bulkhead_cell_ops::{
    encryption::blocks::{BlobCipher, ChunkPosition},
    range::{ChunkSlice, ChunkSlices},
};
use bulkhead_model::AccountId;
use bulkhead_transfer::{call::Chunk, damage::PortableChunkName};

const OBJECT_DELETED_ERROR: TransferError =
    TransferError::InvalidChunk("the object that the chunk belongs to was deleted or replaced");

struct ChunkAncestry {
    blob: SourceBlob,
    chunk: ChunkPosition,
    /// Each ancestor pack, with the byte ranges in it that belong to the lost chunk.
    ancestors: Vec<(SourceBlob, Vec<ChunkSlice>)>,
}

fn load_chunk_ancestry(
    view: &IndexView,
    account: AccountId,
    (blob, index): (u128, u32),
) -> Result<Option<ChunkAncestry>, TransferError> {
    let Some(ancestry) = keys::sharing::ancestry(blob.into()).get(view.reader())? else { return Ok(None) };
    let Some(shared_blob) = sharing::live_shared_blob(view.reader(), account, blob.into())? else { return Ok(None) };
    let blob = shared_blob.to_source_blob(blob.into());
    let chunk_slices_in_range = |source: SourceBlob, range| ChunkSlices::new(vec![source.segment], range, u32::MAX);

    let start = u64::from(index) * u64::from(shared_blob.chunk_bytes);
    let Some(ChunkSlice { chunk, .. }) = chunk_slices_in_range(blob, start..shared_blob.len).next() else {
        return Ok(None);
    };
    let ancestor_ranges = ancestry.locate(start..start + u64::from(chunk.len)).into_iter();
    let ancestors = ancestor_ranges.map(|(source, ranges)| {
        (source, ranges.into_iter().flat_map(|range| chunk_slices_in_range(source, range)).collect())
    });
    Ok(Some(ChunkAncestry { blob, chunk, ancestors: ancestors.collect() }))
}

fn associated_data((blob, index): (u128, u32), offset: usize) -> Vec<u8> {
    format!("extract {blob:x} {index} {offset}").into_bytes()
}

impl TransferService {
    pub(super) async fn ancestor_chunk_names(
        &self,
        account: AccountId,
        id: (u128, u32),
    ) -> Result<Vec<Vec<PortableChunkName>>, TransferError> {
        let (chunk_ancestry, _) =
            self.run_linearizable_read(move |view| load_chunk_ancestry(view, account, id)).await?;
        let chunk_names = |(source, mut slices): (SourceBlob, Vec<ChunkSlice>)| {
            slices.dedup_by_key(|slice| slice.chunk.index);
            slices.iter().map(|slice| chunk_names::encrypted_chunk_name(source, slice.chunk)).collect()
        };
        Ok(chunk_ancestry.into_iter().flat_map(|chunk_ancestry| chunk_ancestry.ancestors).map(chunk_names).collect())
    }

    pub(super) async fn extract_from_ancestor(
        &self,
        account: AccountId,
        id: (u128, u32),
        name: &PortableChunkName,
        stored_chunk: Chunk,
    ) -> Result<Chunk, TransferError> {
        let (chunk_ancestry, view) =
            self.run_linearizable_read(move |view| load_chunk_ancestry(view, account, id)).await?;
        for (source, slices) in chunk_ancestry.ok_or(OBJECT_DELETED_ERROR)?.ancestors {
            let Some(first_slice_index) =
                slices.iter().position(|slice| chunk_names::encrypted_chunk_name(source, slice.chunk) == *name)
            else {
                continue;
            };

            let chunk = slices[first_slice_index].chunk;
            let cipher = self.cipher(&view, account, source).await?;
            let plaintext = cipher
                .decrypt(chunk, &(0..chunk.len), stored_chunk.bytes)
                .or(Err(TransferError::UndecryptableChunks))?;

            let chunk_slices = slices.iter().filter(|slice| slice.chunk == chunk);
            let parts: Vec<_> =
                chunk_slices.map(|slice| &plaintext[slice.range.start as usize..slice.range.end as usize]).collect();
            let offset = slices[..first_slice_index].iter().map(|slice| slice.range.len()).sum();
            let encrypted =
                self.node.cell_key.encrypt_bytes(&self.node.env.rng, &parts.concat(), &associated_data(id, offset));
            return Ok(Chunk::new(encrypted.into()));
        }

        Err(TransferError::InvalidChunk("the chunk has no bytes of the lost one"))
    }

    pub(super) async fn reassemble_lost_chunk(
        &self,
        account: AccountId,
        id: (u128, u32),
        extracts: &[Chunk],
    ) -> Result<(), TransferError> {
        let (chunk_ancestry, view) =
            self.run_linearizable_read(move |view| load_chunk_ancestry(view, account, id)).await?;
        let ChunkAncestry { blob, chunk, .. } = chunk_ancestry.ok_or(OBJECT_DELETED_ERROR)?;
        let mut plaintext = Vec::new();
        for extract in extracts {
            let decrypted = self.node.cell_key.decrypt_bytes(&extract.bytes, &associated_data(id, plaintext.len()));
            plaintext.extend(decrypted.or(Err(TransferError::UndecryptableChunks))?);
        }

        if plaintext.len() != chunk.len as usize {
            return Err(TransferError::InvalidChunk("some extracts of the chunk are missing"));
        }

        let ciphertext = self.cipher(&view, account, blob).await?.encrypt(chunk, &plaintext);
        let id = ChunkId { blob: id.0, index: id.1 };
        Ok(self.node.chunks.restore_lost_chunk(id, account, ciphertext.into(), self.node.chunk_deadline()).await?)
    }

    /// Returns the cipher of a blob. It always uses the account key, because only SSE-S3 blobs are rewritten.
    async fn cipher(
        &self,
        view: &IndexView,
        account: AccountId,
        blob: SourceBlob,
    ) -> Result<BlobCipher, TransferError> {
        let wrapped_key = view.account_key(account)?.ok_or(Rejection::NoSuchAccount)?;
        Ok(BlobCipher::new(
            &self.node.keyring.unwrap_account_key(account, &wrapped_key).await?.secret,
            blob.origin_blob_id,
        ))
    }
}
