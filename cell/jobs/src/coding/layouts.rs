//! Tells the chunk store which chunks are erasure-coded, based on the index.

use async_trait::async_trait;
use bulkhead_cell_chunks::{
    ChunkId,
    erasure::{ErasureLayout, ErasureLayoutSource},
};
use bulkhead_cell_index::{
    coding::{CodedBlob, CodingPhase},
    index::IndexHandle,
    keys,
    view::IndexView,
};
use tokio::time::Instant;

pub struct IndexLayoutLookup(pub IndexHandle);

#[async_trait]
impl ErasureLayoutSource for IndexLayoutLookup {
    fn local_layout(&self, id: ChunkId) -> Result<Option<ErasureLayout>, String> {
        read_layout(&self.0.local_view(), id)
    }

    async fn linearizable_layout(&self, id: ChunkId, deadline: Instant) -> Result<Option<ErasureLayout>, String> {
        read_layout(&self.0.linearizable_view(deadline).await.map_err(|error| error.to_string())?, id)
    }
}

fn read_layout(view: &IndexView, id: ChunkId) -> Result<Option<ErasureLayout>, String> {
    let row = keys::coding::coded_blob(id.blob.into()).get(view.reader()).map_err(|error| error.to_string())?;
    let Some(CodedBlob { scheme, len, chunk_bytes, phase, .. }) = row else { return Ok(None) };
    let remaining = len.saturating_sub(u64::from(id.index) * u64::from(chunk_bytes));
    let len = u32::try_from(remaining).unwrap_or(u32::MAX).min(chunk_bytes);
    Ok((len > 0).then_some(ErasureLayout {
        scheme,
        chunk_len: len,
        has_full_copies: phase == CodingPhase::CopiesAndShards,
    }))
}
