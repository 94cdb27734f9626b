//! Reads and repairs a chunk that has a *wrong copy*: a full copy or erasure-coded shard whose bytes pass their
//! checksums but fail decryption. The caller reads the bytes from each available source until one result decrypts, and
//! then uses that result to replace the wrong copies.

use crate::{
    ChunkId, ChunkStore, LocalStore, RepairRequest, ReplicaReadError, ReplicaWriteError,
    erasure::reconstruct_without,
    io_pacer::IoClass,
    payload::{Chunk, Payload},
    reader,
    writer::WriteOutcome,
};
use bulkhead_model::AccountId;
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, future::join_all, stream, stream::BoxStream};
use std::{future::ready, ops::Range};
use tokio::time::Instant;

impl ChunkStore {
    /// Returns bytes `range` of a chunk once for each way of reading them: first from each readable copy, and then
    /// decoded from the shards, leaving out one shard at a time. The results may differ, so the caller must find one
    /// that decrypts.
    pub fn read_from_each_source(&self, id: ChunkId, range: Range<u32>, deadline: Instant) -> BoxStream<'_, Bytes> {
        let store = &*self.inner;
        let layout = store.local_layout(id);
        let mut reads = Vec::new();
        for member in store.replica_nodes(id).into_iter().filter(|_| layout.is_none_or(|layout| layout.has_full_copies))
        {
            let range = range.clone();
            let read = async move {
                store
                    .read_from(&member, id, range.clone(), IoClass::Foreground, deadline)
                    .await
                    .ok()?
                    .slice_range(&range)
            };

            reads.push(read.boxed());
        }

        if let Some(layout) = layout.filter(|layout| range.end <= layout.chunk_len) {
            for excluded_shard in 0..layout.scheme.total_shards() {
                let range = range.start as usize..range.end as usize;
                let read = async move {
                    let chunk = reconstruct_without(store, layout.stripe(id), excluded_shard, deadline).await?;
                    Some(Bytes::copy_from_slice(&chunk[range]))
                };
                reads.push(read.boxed());
            }
        }

        stream::iter(reads).buffered(1).filter_map(ready).boxed()
    }

    /// Replaces the copies and shards that differ from `data`. The caller must have verified all of `data` by
    /// decrypting it.
    ///
    /// # Errors
    /// Fails if a node may still have wrong bytes. The other nodes are corrected regardless.
    pub async fn replace_wrong_copies(
        &self,
        id: ChunkId,
        account: AccountId,
        data: Bytes,
        deadline: Instant,
    ) -> Result<(), ReplicaWriteError> {
        let layout = self.inner.local_layout(id);
        let mut copies_and_shards = Vec::new();
        if let Some(layout) = layout {
            let request = RepairRequest { chunk_id: id, account, chunk_len: layout.chunk_len };
            copies_and_shards =
                self.encode_shards(request, layout.scheme, data.clone()).await.map_err(ReplicaWriteError::Protocol)?;
        }

        if layout.is_none_or(|layout| layout.has_full_copies) {
            copies_and_shards.push(Chunk { id, account, payload: Payload::with_crcs(data) });
        }

        let mut replacements = Vec::new();
        for copy_or_shard in &copies_and_shards {
            for member in self.replica_nodes(copy_or_shard.id) {
                replacements.push(async move {
                    if member.node == self.node() {
                        self.local_store().replace_wrong_copies(copy_or_shard, deadline).await
                    } else {
                        self.inner.peer_transport.replace_wrong_copies(&member, copy_or_shard, deadline).await
                    }
                });
            }
        }

        join_all(replacements).await.into_iter().collect()
    }
}

impl LocalStore {
    /// Replaces this node's on-disk records of a chunk if their bytes differ from those of `chunk`. As in compaction,
    /// the old record stays in use until the new one is durable and verified.
    ///
    /// # Errors
    /// Fails if a record cannot be compared or replaced.
    pub async fn replace_wrong_copies(&self, chunk: &Chunk, deadline: Instant) -> Result<(), ReplicaWriteError> {
        let id = chunk.id;
        let to_disk_error = |error: ReplicaReadError| ReplicaWriteError::DiskFailed(error.to_string());
        for disk in self.disks().into_iter().filter(|disk| disk.is_in_service()) {
            let Some(old_location) = disk.components.chunk_index.get(id) else { continue };
            let stored_payload =
                disk.run_read(deadline, move |components| reader::read_at(components, id, old_location)).await;
            if stored_payload.map_err(to_disk_error)?.data() == chunk.payload.data() {
                continue;
            }

            let WriteOutcome::WrittenAt(new_location) =
                disk.append_record(chunk.clone(), Some(old_location), deadline).await?
            else {
                continue;
            };

            disk.run_read(deadline, move |components| reader::verify_at(&components.chunk_index, id, new_location))
                .await
                .map_err(to_disk_error)?;
            if disk.components.chunk_index.relocate(id, old_location, new_location) {
                tracing::warn!(chunk = %id, disk = %disk.path().display(), "replaced wrong bytes that had valid checksums");
            }
        }

        Ok(())
    }
}
