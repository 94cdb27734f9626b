//! Writes shards: erasure-codes a chunk, rebuilds missing shards, and restores a lost chunk.
//!
//! Each call uses up to four times the chunk's size in memory, so callers must limit the number of concurrent calls.

use super::{
    Stripe, encode_verified,
    reconstruct::{read_shard_body, reconstruct},
};
use crate::{
    ChunkId, ChunkRepairError, ChunkStore, CopyHealth, LocalStore, PutError, RepairRequest, ReplicaReadError,
    ReplicaWriteError, io_pacer::IoClass, payload::Chunk,
};
use bulkhead_model::{AccountId, api::cell::Member, erasure::ErasureScheme};
use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};

/// The reason why erasure coding of a chunk failed. Some of its shards may have been stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ErasureCodeError {
    #[error(transparent)]
    SourceReadFailed(#[from] ChunkRepairError),
    /// The caller passed a length that is too short. The shards would lack the end of the chunk.
    #[error("the stored chunk is longer than {len} bytes")]
    ChunkLongerThanDeclared { len: u32 },
    #[error("the chunk could not be encoded: {0}")]
    EncodeFailed(String),
    #[error("shard {shard} was not stored: {error}")]
    WriteFailed { shard: ChunkId, error: ReplicaWriteError },
    #[error("shard {shard} could not be read back: {error}")]
    ReadBackFailed { shard: ChunkId, error: ReplicaReadError },
}

impl ChunkStore {
    /// Erasure-codes a chunk from one of its copies. On return, every shard is durable and has been read back from its
    /// disk, bypassing the page cache. The call is idempotent.
    ///
    /// # Errors
    /// See [`ErasureCodeError`].
    pub async fn erasure_code(
        &self,
        request: RepairRequest,
        scheme: ErasureScheme,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ErasureCodeError> {
        let (source, copy) = self.find_copy(request, None, class, deadline).await?;
        // Check that the chunk is no longer than `request.chunk_len`, by trying to read one more byte. Reads return
        // whole 64 KiB blocks, so the read above reveals a longer chunk only if `request.chunk_len` is not on a block
        // boundary.
        match self
            .inner
            .read_from(&source, request.chunk_id, request.chunk_len..request.chunk_len + 1, IoClass::Urgent, deadline)
            .await
        {
            Err(ReplicaReadError::InvalidRange { .. }) => {}
            Ok(_) => return Err(ErasureCodeError::ChunkLongerThanDeclared { len: request.chunk_len }),
            Err(error) => return Err(ChunkRepairError::SourceUnavailable(error.to_string()).into()),
        }

        let shards = self
            .encode_shards(request, scheme, copy.payload.data().clone())
            .await
            .map_err(ErasureCodeError::EncodeFailed)?;
        drop(copy);

        self.wait_for_bulk_turn(request.chunk_len as usize).await;
        let writes: Vec<_> = shards.iter().map(|shard| self.store_and_read_back(shard, class, deadline)).collect();
        join_all(writes).await.into_iter().collect()
    }

    /// Rebuilds the given shards of a chunk in one pass, and returns the result of storing each. `request.chunk_len` is
    /// the length of the whole chunk. Records the chunk as lost if neither enough shards nor a copy exist.
    ///
    /// # Errors
    /// Fails if the chunk cannot be read.
    pub async fn rebuild_shards(
        &self,
        request: RepairRequest,
        scheme: ErasureScheme,
        shard_numbers: &[usize],
        class: IoClass,
        deadline: Instant,
    ) -> Result<Vec<Result<(), ReplicaWriteError>>, ChunkRepairError> {
        let request = RepairRequest { chunk_id: request.chunk_id.whole_chunk_id(), ..request };
        let read_result = self.read_for_rebuild(request, scheme, shard_numbers, class, deadline).await;
        let chunk = self.record_available_or_lost(request, read_result)?;
        let shards = self.encode_shards(request, scheme, chunk).await.map_err(ChunkRepairError::SourceUnavailable)?;
        let writes: Vec<_> =
            shard_numbers.iter().map(|number| self.store_shard(&shards[*number], class, deadline)).collect();
        Ok(join_all(writes).await.into_iter().map(|result| result.map(drop)).collect())
    }

    /// Writes back a lost chunk, as copies or as shards. Like [`Self::put`], it succeeds even if the copy or shards of
    /// one AZ are not stored, and leaves those to the repair job.
    ///
    /// # Errors
    /// Returns [`PutError::ContentConflict`] if the bytes differ from those that were erasure-coded.
    pub async fn restore_lost_chunk(
        &self,
        id: ChunkId,
        account: AccountId,
        data: Bytes,
        deadline: Instant,
    ) -> Result<(), PutError> {
        let not_stored_error =
            |reason| PutError::NotEnoughReplicas { durable: 0, needed: crate::chunk_store::WRITE_QUORUM, reason };
        let Some(layout) = self.inner.linearizable_layout(id, deadline).await.map_err(not_stored_error)? else {
            return self.put(id, account, data, deadline).await;
        };
        if data.len() != layout.chunk_len as usize
            || self.differs_from_stored_shards(layout.stripe(id), &data, deadline).await
        {
            return Err(PutError::ContentConflict);
        }

        let request = RepairRequest { chunk_id: id, account, chunk_len: layout.chunk_len };
        let shards = self.encode_shards(request, layout.scheme, data).await.map_err(not_stored_error)?;
        let writes: Vec<_> = shards.iter().map(|shard| self.store_shard(shard, IoClass::Urgent, deadline)).collect();
        let outcomes = join_all(writes).await;
        let mut failures = Vec::new();

        for (shard, outcome) in shards.iter().zip(outcomes) {
            match outcome {
                Ok(_) => {}
                Err(ReplicaWriteError::ContentConflict) => return Err(PutError::ContentConflict),
                Err(error) => {
                    self.queue_for_repair(shard.id);
                    failures.push(format!("shard {}: {error}", shard.id));
                }
            }
        }

        let durable_count = shards.len() - failures.len();
        let required_count = shards.len() - layout.scheme.shards_per_az();
        if durable_count < required_count {
            return Err(PutError::NotEnoughReplicas {
                durable: durable_count,
                needed: required_count,
                reason: failures.join("; "),
            });
        }

        Ok(())
    }

    /// Returns whether any readable shard was encoded from bytes other than `data`. Uses at most half of the time until
    /// `deadline`.
    async fn differs_from_stored_shards(&self, stripe: Stripe, data: &[u8], deadline: Instant) -> bool {
        let now = self.inner.env.clock.now();
        let crc = crc_fast::crc32_iscsi(data);
        let deadline = now + deadline.saturating_duration_since(now) / 2;
        let has_different_chunk_crc = |number: usize| async move {
            let Some(member) = self.replica_nodes(stripe.shard_id(number)).pop() else { return false };
            let body = read_shard_body(&self.inner, stripe, number, &member, IoClass::Urgent, deadline).await;
            body.is_ok_and(|body| body.chunk_crc != crc)
        };

        join_all((0..stripe.scheme.total_shards()).map(has_different_chunk_crc)).await.contains(&true)
    }

    async fn read_for_rebuild(
        &self,
        request: RepairRequest,
        scheme: ErasureScheme,
        missing_shards: &[usize],
        class: IoClass,
        deadline: Instant,
    ) -> Result<Bytes, ChunkRepairError> {
        let stripe = Stripe { chunk_id: request.chunk_id, scheme, chunk_len: request.chunk_len };
        let may_have_copies = self.inner.local_layout(request.chunk_id).is_none_or(|layout| layout.has_full_copies);
        match reconstruct(&self.inner, stripe, missing_shards, class, deadline).await {
            Err(shard_error) if may_have_copies => match self.find_copy(request, None, class, deadline).await {
                Ok((_, copy)) => Ok(copy.payload.data().clone()),
                Err(ChunkRepairError::NoIntactCopy(_)) => Err(shard_error),
                Err(error) => Err(error),
            },
            outcome => outcome,
        }
    }

    pub(crate) async fn encode_shards(
        &self,
        request: RepairRequest,
        scheme: ErasureScheme,
        chunk: Bytes,
    ) -> Result<Vec<Chunk>, String> {
        let encode_shards = move || -> Result<Vec<Chunk>, String> {
            let shards = encode_verified(request.chunk_id, scheme, &chunk).map_err(|error| error.to_string())?;
            let to_shard_chunk = |(id, payload)| Chunk { id, account: request.account, payload };
            Ok(request.chunk_id.shard_ids(scheme).zip(shards).map(to_shard_chunk).collect())
        };
        self.inner.env.tasks.run_blocking_work(encode_shards).await.map_err(|error| error.to_string())?
    }

    /// Stores a shard on its assigned node, and returns that node.
    async fn store_shard(&self, shard: &Chunk, class: IoClass, deadline: Instant) -> Result<Member, ReplicaWriteError> {
        let member = self.replica_nodes(shard.id).pop();
        let member =
            member.ok_or_else(|| ReplicaWriteError::Unreachable("the shard's node is not known yet".to_owned()))?;
        self.inner.write_copy_to(&member, shard, class, deadline).await?;
        Ok(member)
    }

    /// Stores a shard and verifies it by reading it back from disk. The bytes need not be compared, because a node
    /// rejects a put if it already has a shard with the same id and different CRCs.
    async fn store_and_read_back(
        &self,
        shard: &Chunk,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ErasureCodeError> {
        let store_result = self.store_shard(shard, class, deadline).await;
        let member = store_result.map_err(|error| ErasureCodeError::WriteFailed { shard: shard.id, error })?;
        let verify_result = if member.node == self.node() {
            self.local_store().verify_on_disk(class, shard.id, deadline).await
        } else {
            self.inner.peer_transport.verify(&member, shard.id, class, deadline).await
        };
        verify_result.map_err(|error| ErasureCodeError::ReadBackFailed { shard: shard.id, error })
    }
}

impl LocalStore {
    /// Verifies a chunk by reading it from its disk, bypassing the page cache. The read is throttled according to the
    /// I/O priority `class`.
    pub(crate) async fn verify_on_disk(
        &self,
        class: IoClass,
        id: ChunkId,
        deadline: Instant,
    ) -> Result<(), ReplicaReadError> {
        let disk = self.disk_of(id).ok_or(ReplicaReadError::Missing)?;
        let len = disk.components.chunk_index.get(id).ok_or(ReplicaReadError::Missing)?.len;
        let _permit = timeout_at(deadline, disk.pacer().acquire(class, len.into()))
            .await
            .map_err(|_| ReplicaReadError::DeadlineExceeded)?;
        match disk.verify(id, deadline).await? {
            CopyHealth::Intact { .. } => Ok(()),
            CopyHealth::Missing => Err(ReplicaReadError::Missing),
            CopyHealth::Damaged { reason } => Err(ReplicaReadError::Damaged(reason)),
        }
    }
}
