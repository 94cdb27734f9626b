//! Reads and repairs a chunk whose bytes have passed their checksums but failed decryption.

use crate::{
    ChunkId, ChunkStore, LocalStore, NodeError, ReadError, RepairRequest,
    erasure::reconstruct_without,
    pace::Class,
    payload::{Chunk, Payload},
    reader,
    writer::Stored,
};
use bulkhead_model::AccountId;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::join_all, stream, stream::BoxStream};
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

    /// Replaces the copies and shards that differ from `data`. The caller must have authenticated all of `data`.
    ///
    /// # Errors
    /// When a node may still have wrong bytes. The other nodes are corrected regardless.
    pub async fn correct(
        &self,
        id: ChunkId,
        account: AccountId,
        data: Bytes,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let layout = self.shared.local_layout(id);
        let mut records = Vec::new();
        if let Some(layout) = layout {
            let wanted = RepairRequest { chunk: id, account, len: layout.len };
            records = self.encode(wanted, layout.scheme, data.clone()).await.map_err(NodeError::Protocol)?;
        }
        if layout.is_none_or(|layout| layout.has_copies) {
            records.push(Chunk { id, account, payload: Payload::seal(data) });
        }

        let mut corrections = Vec::new();
        for record in &records {
            for member in self.placed_on(record.id) {
                corrections.push(async move {
                    if member.node == self.node() {
                        self.local().correct(record, deadline).await
                    } else {
                        self.shared.remote.correct(&member, record, deadline).await
                    }
                });
            }
        }
        join_all(corrections).await.into_iter().collect()
    }
}

impl LocalStore {
    /// Replaces this node's records of a chunk if their bytes differ. As in compaction, the old record stays in use
    /// until the new one is durable and verified.
    ///
    /// # Errors
    /// When a record could not be compared or replaced.
    pub async fn correct(&self, chunk: &Chunk, deadline: Instant) -> Result<(), NodeError> {
        let id = chunk.id;
        let unreadable = |error: ReadError| NodeError::Disk(error.to_string());
        for disk in self.disks().into_iter().filter(|disk| disk.is_in_service()) {
            let Some(old) = disk.parts.index.get(id) else { continue };
            let stored = disk.reading(deadline, move |parts| reader::read_at(parts, id, old)).await;
            if stored.map_err(unreadable)?.data() == chunk.payload.data() {
                continue;
            }

            let Stored::At(new) = disk.store(chunk.clone(), Some(old), deadline).await? else { continue };
            disk.reading(deadline, move |parts| reader::verify_at(&parts.index, id, new)).await.map_err(unreadable)?;
            if disk.parts.index.switch(id, old, new) {
                tracing::warn!(chunk = %id, disk = %disk.path().display(), "replaced wrong bytes that had valid checksums");
            }
        }
        Ok(())
    }
}
