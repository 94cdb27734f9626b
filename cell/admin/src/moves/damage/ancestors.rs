//! Rebuilds a lost chunk of a rewritten pack from the chunks of an earlier pack, which a backup still has.
//!
//! The worker holds the extracted bytes between calls, sealed and bound to their offset. The rebuilt chunk therefore has
//! exactly its old contents, and encrypting it again reuses no nonce for other data.

use super::names;
use crate::moves::{Moves, error::MoveError};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{command::Refusal, keys, manifest::Source, sharing, view::IndexView};
use bulkhead_cell_ops::{
    encryption::blocks::{BlobCipher, ChunkPlace},
    range::{Slice, Slices},
};
use bulkhead_model::AccountId;
use bulkhead_moves::{call::Chunk, damage::ChunkName};

const DELETED: MoveError = MoveError::BadChunk("the object that the chunk belongs to was deleted or replaced");

struct Lineage {
    blob: Source,
    chunk: ChunkPlace,
    /// Each ancestor, with the slices in it that make up the chunk.
    ancestors: Vec<(Source, Vec<Slice>)>,
}

fn lineage(view: &IndexView, account: AccountId, (blob, index): (u128, u32)) -> Result<Option<Lineage>, MoveError> {
    let Some(ancestry) = keys::sharing::ancestry(blob.into()).get(view.reader())? else { return Ok(None) };
    let Some(shared) = sharing::live(view.reader(), account, blob.into())? else { return Ok(None) };
    let blob = shared.source(blob.into());
    let slices = |source: Source, range| Slices::new(vec![source.segment], range, u32::MAX);

    let start = u64::from(index) * u64::from(shared.chunk_bytes);
    let Some(Slice { chunk, .. }) = slices(blob, start..shared.len).next() else { return Ok(None) };
    let located = ancestry.locate(start..start + u64::from(chunk.len)).into_iter();
    let ancestors =
        located.map(|(source, ranges)| (source, ranges.into_iter().flat_map(|range| slices(source, range)).collect()));
    Ok(Some(Lineage { blob, chunk, ancestors: ancestors.collect() }))
}

fn binding((blob, index): (u128, u32), offset: usize) -> Vec<u8> {
    format!("extract {blob:x} {index} {offset}").into_bytes()
}

impl Moves {
    pub(super) async fn ancestor_chunks(
        &self,
        account: AccountId,
        id: (u128, u32),
    ) -> Result<Vec<Vec<ChunkName>>, MoveError> {
        let (lineage, _) = self.read(move |view| lineage(view, account, id)).await?;
        let chunks = |(source, mut slices): (Source, Vec<Slice>)| {
            slices.dedup_by_key(|slice| slice.chunk.index);
            slices.iter().map(|slice| names::of_source(source, slice.chunk)).collect()
        };
        Ok(lineage.into_iter().flat_map(|lineage| lineage.ancestors).map(chunks).collect())
    }

    pub(super) async fn extract(
        &self,
        account: AccountId,
        id: (u128, u32),
        name: &ChunkName,
        stored: Chunk,
    ) -> Result<Chunk, MoveError> {
        let (lineage, view) = self.read(move |view| lineage(view, account, id)).await?;
        for (source, slices) in lineage.ok_or(DELETED)?.ancestors {
            let Some(first) = slices.iter().position(|slice| names::of_source(source, slice.chunk) == *name) else {
                continue;
            };
            let chunk = slices[first].chunk;
            let cipher = self.cipher(&view, account, source).await?;
            let plain = cipher.decrypt(chunk, &(0..chunk.len), stored.bytes).or(Err(MoveError::NotAuthentic))?;

            let wanted = slices.iter().filter(|slice| slice.chunk == chunk);
            let parts: Vec<_> =
                wanted.map(|slice| &plain[slice.range.start as usize..slice.range.end as usize]).collect();
            let offset = slices[..first].iter().map(|slice| slice.range.len()).sum();
            let sealed = self.cell.cell_key.seal_bytes(&self.cell.env.rng, &parts.concat(), &binding(id, offset));
            return Ok(Chunk::new(sealed.into()));
        }
        Err(MoveError::BadChunk("the chunk has no bytes of the lost one"))
    }

    pub(super) async fn reassemble(
        &self,
        account: AccountId,
        id: (u128, u32),
        extracts: &[Chunk],
    ) -> Result<(), MoveError> {
        let (lineage, view) = self.read(move |view| lineage(view, account, id)).await?;
        let Lineage { blob, chunk, .. } = lineage.ok_or(DELETED)?;
        let mut plain = Vec::new();
        for extract in extracts {
            let opened = self.cell.cell_key.open_bytes(&extract.bytes, &binding(id, plain.len()));
            plain.extend(opened.or(Err(MoveError::NotAuthentic))?);
        }
        if plain.len() != chunk.len as usize {
            return Err(MoveError::BadChunk("some extracts of the chunk are missing"));
        }

        let stored = self.cipher(&view, account, blob).await?.encrypt(chunk, &plain);
        let id = ChunkId { blob: id.0, index: id.1 };
        Ok(self.cell.chunks.restore(id, account, stored.into(), self.cell.chunk_deadline()).await?)
    }

    /// Only blobs with SSE-S3 are rewritten.
    async fn cipher(&self, view: &IndexView, account: AccountId, blob: Source) -> Result<BlobCipher, MoveError> {
        let stored = view.account_key(account)?.ok_or(Refusal::NoSuchAccount)?;
        Ok(BlobCipher::new(&self.cell.keyring.open(account, &stored).await?.secret, blob.origin))
    }
}
