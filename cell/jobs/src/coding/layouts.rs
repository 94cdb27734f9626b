//! Tells the chunk store which chunks are erasure-coded, based on the index.

use async_trait::async_trait;
use bulkhead_cell_chunks::{
    ChunkId,
    erasure::{Layout, Layouts},
};
use bulkhead_cell_index::{
    coding::{CodedBlob, Phase},
    index::IndexHandle,
    keys,
    view::IndexView,
};
use tokio::time::Instant;

pub struct IndexLayouts(pub IndexHandle);

#[async_trait]
impl Layouts for IndexLayouts {
    fn local(&self, id: ChunkId) -> Result<Option<Layout>, String> {
        read_layout(&self.0.local(), id)
    }

    async fn confirmed(&self, id: ChunkId, deadline: Instant) -> Result<Option<Layout>, String> {
        read_layout(&self.0.read(deadline).await.map_err(|error| error.to_string())?, id)
    }
}

fn read_layout(view: &IndexView, id: ChunkId) -> Result<Option<Layout>, String> {
    let row = keys::coding::blob(id.blob.into()).get(view.reader()).map_err(|error| error.to_string())?;
    let Some(CodedBlob { scheme, len, chunk_bytes, phase, .. }) = row else { return Ok(None) };
    let remaining = len.saturating_sub(u64::from(id.index) * u64::from(chunk_bytes));
    let len = u32::try_from(remaining).unwrap_or(u32::MAX).min(chunk_bytes);
    Ok((len > 0).then_some(Layout { scheme, len, has_copies: phase == Phase::Coded }))
}
