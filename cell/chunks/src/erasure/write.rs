//! Writes shards: codes a chunk, rebuilds missing shards, and restores a lost chunk.
//!
//! Each call holds up to four times the chunk in memory. Callers bound the number of calls.

use super::{
    Stripe, encode_verified,
    reconstruct::{read_piece, reconstruct},
};
use crate::{
    ChunkId, ChunkRepairError, ChunkStore, Health, LocalStore, NodeError, PutError, ReadError, RepairRequest,
    pace::Class, payload::Chunk,
};
use bulkhead_model::{AccountId, api::cell::Member, erasure::Scheme};
use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};

/// Why a chunk is not known to have all of its shards. Some of them may have been stored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodeError {
    #[error(transparent)]
    Source(#[from] ChunkRepairError),
    /// The caller's mistake. The shards would lack the end of the chunk.
    #[error("the stored chunk is longer than {len} bytes")]
    Length { len: u32 },
    #[error("the chunk could not be encoded: {0}")]
    Encode(String),
    #[error("shard {shard} was not stored: {error}")]
    Store { shard: ChunkId, error: NodeError },
    #[error("shard {shard} could not be read back: {error}")]
    ReadBack { shard: ChunkId, error: ReadError },
}

impl ChunkStore {
    /// Codes a chunk from one of its copies. On return every shard is durable and has been read back from the medium.
    /// Repeating the call is harmless.
    ///
    /// # Errors
    /// See [`CodeError`].
    pub async fn code(
        &self,
        wanted: RepairRequest,
        scheme: Scheme,
        class: Class,
        deadline: Instant,
    ) -> Result<(), CodeError> {
        let (source, copy) = self.find_copy(wanted, None, class, deadline).await?;
        // A read that ends on a block boundary does not show whether the chunk ends there too.
        match self.shared.read_from(&source, wanted.chunk, wanted.len..wanted.len + 1, Class::Urgent, deadline).await {
            Err(ReadError::Range { .. }) => {}
            Ok(_) => return Err(CodeError::Length { len: wanted.len }),
            Err(error) => return Err(ChunkRepairError::Unavailable(error.to_string()).into()),
        }
        let shards = self.encode(wanted, scheme, copy.payload.data().clone()).await.map_err(CodeError::Encode)?;
        drop(copy);
        let writes: Vec<_> = shards.iter().map(|shard| self.store_and_read_back(shard, class, deadline)).collect();
        join_all(writes).await.into_iter().collect()
    }

    /// Rebuilds the shards `numbers` of a chunk in one pass, and returns the result of storing each. `wanted.len` is
    /// the length of the whole chunk. Notes the chunk as lost if neither enough shards nor a copy exist.
    ///
    /// # Errors
    /// When the chunk could not be read.
    pub async fn rebuild(
        &self,
        wanted: RepairRequest,
        scheme: Scheme,
        numbers: &[usize],
        class: Class,
        deadline: Instant,
    ) -> Result<Vec<Result<(), NodeError>>, ChunkRepairError> {
        let wanted = RepairRequest { chunk: wanted.chunk.whole(), ..wanted };
        let found = self.read_for_rebuild(wanted, scheme, numbers, class, deadline).await;
        let chunk = self.note_search(wanted, found)?;
        let shards = self.encode(wanted, scheme, chunk).await.map_err(ChunkRepairError::Unavailable)?;
        let writes: Vec<_> = numbers.iter().map(|number| self.store_shard(&shards[*number], class, deadline)).collect();
        Ok(join_all(writes).await.into_iter().map(|stored| stored.map(drop)).collect())
    }

    /// Writes back a lost chunk, as copies or as shards. Like [`Self::put`], it leaves one AZ's share to repair.
    ///
    /// # Errors
    /// [`PutError::Conflict`] if the bytes differ from those that were coded.
    pub async fn restore(
        &self,
        id: ChunkId,
        account: AccountId,
        data: Bytes,
        deadline: Instant,
    ) -> Result<(), PutError> {
        let not_stored = |why| PutError::NotEnoughReplicas { durable: 0, needed: crate::replicate::COPIES_NEEDED, why };
        let Some(layout) = self.shared.confirmed_layout(id, deadline).await.map_err(not_stored)? else {
            return self.put(id, account, data, deadline).await;
        };
        if data.len() != layout.len as usize || self.contradicts_shards(layout.stripe(id), &data, deadline).await {
            return Err(PutError::Conflict);
        }
        let wanted = RepairRequest { chunk: id, account, len: layout.len };
        let shards = self.encode(wanted, layout.scheme, data).await.map_err(not_stored)?;
        let writes: Vec<_> = shards.iter().map(|shard| self.store_shard(shard, Class::Urgent, deadline)).collect();
        let outcomes = join_all(writes).await;
        let mut failures = Vec::new();
        for (shard, outcome) in shards.iter().zip(outcomes) {
            match outcome {
                Ok(_) => {}
                Err(NodeError::Conflict) => return Err(PutError::Conflict),
                Err(error) => {
                    self.queue_for_repair(shard.id);
                    failures.push(format!("shard {}: {error}", shard.id));
                }
            }
        }
        let durable = shards.len() - failures.len();
        let needed = shards.len() - layout.scheme.per_az();
        if durable < needed {
            return Err(PutError::NotEnoughReplicas { durable, needed, why: failures.join("; ") });
        }
        Ok(())
    }

    /// Whether a readable shard was coded from other bytes. Leaves half of the remaining time to the caller.
    async fn contradicts_shards(&self, stripe: Stripe, data: &[u8], deadline: Instant) -> bool {
        let now = self.shared.env.clock.now();
        let crc = crc_fast::crc32_iscsi(data);
        let deadline = now + deadline.saturating_duration_since(now) / 2;
        let differs = |number: usize| async move {
            let Some(member) = self.placed_on(stripe.shard(number)).pop() else { return false };
            let piece = read_piece(&self.shared, stripe, number, &member, Class::Urgent, deadline).await;
            piece.is_ok_and(|piece| piece.chunk_crc != crc)
        };
        join_all((0..stripe.scheme.total()).map(differs)).await.contains(&true)
    }

    async fn read_for_rebuild(
        &self,
        wanted: RepairRequest,
        scheme: Scheme,
        missing: &[usize],
        class: Class,
        deadline: Instant,
    ) -> Result<Bytes, ChunkRepairError> {
        let stripe = Stripe { id: wanted.chunk, scheme, len: wanted.len };
        let may_have_copies = self.shared.local_layout(wanted.chunk).is_none_or(|layout| layout.has_copies);
        match reconstruct(&self.shared, stripe, missing, class, deadline).await {
            Err(of_shards) if may_have_copies => match self.find_copy(wanted, None, class, deadline).await {
                Ok((_, copy)) => Ok(copy.payload.data().clone()),
                Err(ChunkRepairError::NoSource(_)) => Err(of_shards),
                Err(error) => Err(error),
            },
            outcome => outcome,
        }
    }

    pub(crate) async fn encode(
        &self,
        wanted: RepairRequest,
        scheme: Scheme,
        chunk: Bytes,
    ) -> Result<Vec<Chunk>, String> {
        let encode = move || -> Result<Vec<Chunk>, String> {
            let shards = encode_verified(wanted.chunk, scheme, &chunk).map_err(|error| error.to_string())?;
            let record = |(id, payload)| Chunk { id, account: wanted.account, payload };
            Ok(wanted.chunk.shards(scheme).zip(shards).map(record).collect())
        };
        self.shared.env.tasks.blocking(encode).await.map_err(|error| error.to_string())?
    }

    /// Returns the node that stored the shard.
    async fn store_shard(&self, shard: &Chunk, class: Class, deadline: Instant) -> Result<Member, NodeError> {
        let member = self.placed_on(shard.id).pop();
        let member = member.ok_or_else(|| NodeError::Unreachable("the shard's node is not known yet".to_owned()))?;
        self.shared.copy_to(&member, shard, class, deadline).await?;
        Ok(member)
    }

    /// A node refuses a put whose id it has with other CRCs, so the record that it verifies has these bytes.
    async fn store_and_read_back(&self, shard: &Chunk, class: Class, deadline: Instant) -> Result<(), CodeError> {
        let stored = self.store_shard(shard, class, deadline).await;
        let member = stored.map_err(|error| CodeError::Store { shard: shard.id, error })?;
        let verified = if member.node == self.node() {
            self.local().read_back(class, shard.id, deadline).await
        } else {
            self.shared.remote.verify(&member, shard.id, class, deadline).await
        };
        verified.map_err(|error| CodeError::ReadBack { shard: shard.id, error })
    }
}

impl LocalStore {
    /// Verifies a chunk on the medium of a disk in service, at the pace of `class`.
    pub(crate) async fn read_back(&self, class: Class, id: ChunkId, deadline: Instant) -> Result<(), ReadError> {
        let disk = self.disk_of(id).ok_or(ReadError::Missing)?;
        let len = disk.parts.index.get(id).ok_or(ReadError::Missing)?.len;
        let _turn =
            timeout_at(deadline, disk.pacer().turn(class, len.into())).await.map_err(|_| ReadError::Deadline)?;
        match disk.verify(id, deadline).await? {
            Health::Whole { .. } => Ok(()),
            Health::Missing => Err(ReadError::Missing),
            Health::Damaged { why } => Err(ReadError::Damaged(why)),
        }
    }
}
