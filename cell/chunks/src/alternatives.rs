//! Reads a chunk from other copies or shards, after its bytes have passed their checksums but failed decryption.

use crate::{ChunkId, ChunkStore, erasure::reconstruct_without, pace::Class};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream, stream::BoxStream};
use std::{future::ready, ops::Range};
use tokio::time::Instant;

impl ChunkStore {
    /// Bytes `range` of a chunk from each readable copy, and then from the shards with each one left out in turn.
    pub fn alternatives(&self, id: ChunkId, range: Range<u32>, deadline: Instant) -> BoxStream<'_, Bytes> {
        let shared = &*self.shared;
        let layout = shared.local_layout(id);
        let mut reads = Vec::new();
        for member in shared.replicas(id).into_iter().filter(|_| layout.is_none_or(|layout| layout.has_copies)) {
            let range = range.clone();
            let read = async move {
                shared.read_from(&member, id, range.clone(), Class::Foreground, deadline).await.ok()?.cut(&range)
            };
            reads.push(read.boxed());
        }
        if let Some(layout) = layout.filter(|layout| range.end <= layout.len) {
            for suspect in 0..layout.scheme.total() {
                let range = range.start as usize..range.end as usize;
                let read = async move {
                    let chunk = reconstruct_without(shared, layout.stripe(id), suspect, deadline).await?;
                    Some(Bytes::copy_from_slice(&chunk[range]))
                };
                reads.push(read.boxed());
            }
        }
        stream::iter(reads).buffered(1).filter_map(ready).boxed()
    }
}
