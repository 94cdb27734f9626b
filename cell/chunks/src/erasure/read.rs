//! Reads a range of a chunk in a cell that uses erasure coding. The *layout* of a chunk says whether it is stored as
//! full copies, as shards or as both.
//!
//! A read normally fetches only the data shards that cover the range, and decodes nothing. If one of them is missing,
//! damaged or slow, the chunk is reconstructed.

use super::{
    ErasureLayout, ErasureLayoutSource, Stripe,
    codec::crc_of_parts,
    reconstruct::{read_shard_body, reconstruct_parts},
};
use crate::{ChunkId, ChunkRepairError, GetError, ReplicaReadError, chunk_store::ChunkStoreInner, io_pacer::IoClass};
use bulkhead_model::api::cell::Member;
use bytes::Bytes;
use futures::future::try_join_all;
use std::{
    future::ready,
    ops::Range,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};
use tokio::time::{Instant, timeout};
use tracing::Instrument as _;

/// The maximum number of layouts that one read tries. A chunk has at most four during its life: copies only, copies and
/// shards, shards only, and deleted.
const LAYOUT_ATTEMPTS_MAX: usize = 4;

/// Reads bytes `range` of a chunk. If the read fails, checks the layout with a linearizable read and retries if it has
/// changed, so that a stale local index never makes a chunk appear missing.
pub(crate) async fn get(
    store: &Arc<ChunkStoreInner>,
    layout_source: &dyn ErasureLayoutSource,
    id: ChunkId,
    range: Range<u32>,
    deadline: Instant,
) -> Result<Vec<Bytes>, GetError> {
    let mut layout = store.local_layout(id);
    for _ in 0..LAYOUT_ATTEMPTS_MAX {
        let error = match get_with_layout(store, layout, id, range.clone(), deadline).await {
            Err(error @ (GetError::Missing { .. } | GetError::Unavailable { .. })) => error,
            outcome => return outcome,
        };

        match layout_source.linearizable_layout(id, deadline).await {
            Ok(current_layout) if current_layout == layout => return Err(error),
            Ok(current_layout) => layout = current_layout,
            Err(reason) => {
                return Err(GetError::Unavailable { reason: format!("the layout is unknown: {reason} ({error})") });
            }
        }
    }

    Err(GetError::Unavailable { reason: "the layout changed during the read".to_owned() })
}

/// Reads a range of a chunk that is stored as `layout` describes. Tries the shards first, because the full copies may
/// have been freed since the layout was looked up.
async fn get_with_layout(
    store: &Arc<ChunkStoreInner>,
    layout: Option<ErasureLayout>,
    id: ChunkId,
    range: Range<u32>,
    deadline: Instant,
) -> Result<Vec<Bytes>, GetError> {
    let Some(layout) = layout else {
        return crate::get::get(store, id, range, deadline).await.map(|bytes| vec![bytes]);
    };
    if range.is_empty() || range.end > layout.chunk_len {
        return Err(GetError::InvalidRange { range, len: layout.chunk_len });
    }

    let read = ShardRead { store, stripe: layout.stripe(id), range: range.clone(), deadline };
    match read.run().await {
        Err(shard_error) if layout.has_full_copies => match crate::get::get(store, id, range, deadline).await {
            Err(GetError::Missing { .. }) => Err(shard_error),
            outcome => outcome.map(|bytes| vec![bytes]),
        },
        outcome => outcome,
    }
}

/// One read of a byte range from the shards of a chunk.
struct ShardRead<'a> {
    store: &'a ChunkStoreInner,
    stripe: Stripe,
    range: Range<u32>,
    deadline: Instant,
}

/// The byte range that a read needs from one data shard.
struct ShardRange {
    shard_number: usize,
    member: Member,
    /// The byte range within the shard.
    range: Range<u32>,
    has_been_read: AtomicBool,
}

impl ShardRead<'_> {
    async fn run(&self) -> Result<Vec<Bytes>, GetError> {
        if let Some(bytes) = self.read_cached_reconstruction().await {
            return Ok(vec![bytes]);
        }

        let Some(shard_ranges) = self.plan_shard_ranges(self.store.env.clock.now()) else {
            return self.reconstruct(&[]).await;
        };
        let mut data_shard_read = pin!(self.read_shard_ranges(&shard_ranges));
        match timeout(self.store.hedge_delay.get(), &mut data_shard_read).await {
            Ok(Ok(bytes)) => return Ok(bytes),
            Ok(Err(failed_shard)) => return self.reconstruct(&[failed_shard]).await,
            Err(_) => metrics::counter!("bulkhead_chunk_reads_hedged_total").increment(1),
        }

        let slow_shards = self.record_slow_shards(&shard_ranges);
        let mut hedged_read = pin!(self.reconstruct(&slow_shards));
        tokio::select! {
            biased;
            outcome = &mut data_shard_read => match outcome {
                Ok(bytes) => Ok(bytes),
                Err(_) => hedged_read.await,
            },
            outcome = &mut hedged_read => match outcome {
                Ok(bytes) => Ok(bytes),
                Err(error) => data_shard_read.await.or(Err(error)),
            },
        }
    }

    /// Serves the range from a reconstruction that another read started. Returns `None` if there is none, or if it
    /// fails or is slow.
    async fn read_cached_reconstruction(&self) -> Option<Bytes> {
        let cached = self.store.reconstruction_cache.find(self.stripe.chunk_id, self.store.env.clock.now());
        let shared_reconstruction = cached.filter(|_| !self.covers_entire_chunk())?;
        // Wait for a running reconstruction. The initializer fails immediately, so this never starts a new one.
        let completion = shared_reconstruction.get_or_try_init(|| ready(Err(())));
        let chunk_parts = timeout(self.store.hedge_delay.get(), completion).await.ok()?.ok()?;
        Some(self.copy_range(chunk_parts))
    }

    /// Returns whether the read covers the entire chunk. Such reads bypass the cache, because integrity checks use them
    /// to find out whether a chunk is still stored.
    fn covers_entire_chunk(&self) -> bool {
        self.range == (0..self.stripe.chunk_len)
    }

    /// Returns the ranges of the data shards that the read needs. Returns `None` if the node of any of these shards is
    /// unknown or has stopped responding.
    fn plan_shard_ranges(&self, now: Instant) -> Option<Vec<ShardRange>> {
        let body_len = self.stripe.shard_body_len();
        let range_for_shard = |data_shard_number: u32| {
            let number = data_shard_number as usize;
            let start = data_shard_number * body_len;
            let member = self.store.replica_nodes(self.stripe.shard_id(number)).pop()?;
            let range = self.range.start.saturating_sub(start)..body_len.min(self.range.end - start);
            let is_suspect = self.store.circuit_breakers.is_suspect(member.node, now);
            (!is_suspect).then(|| ShardRange {
                shard_number: number,
                member,
                range,
                has_been_read: AtomicBool::new(false),
            })
        };

        (self.range.start / body_len..self.range.end.div_ceil(body_len)).map(range_for_shard).collect()
    }

    /// Returns the numbers of the shards that are still being read, and records a timeout in the circuit breakers of
    /// their nodes. These reads are cancelled if the reconstruction finishes first, so they would never time out, and
    /// every later read would wait for a hung node again.
    fn record_slow_shards(&self, shard_ranges: &[ShardRange]) -> Vec<usize> {
        let slow_ranges = shard_ranges.iter().filter(|shard_range| !shard_range.has_been_read.load(Relaxed));
        for shard_range in slow_ranges.clone().filter(|shard_range| shard_range.member.node != self.store.node) {
            self.store.circuit_breakers.record_timeout(shard_range.member.node, self.store.env.clock.now());
        }
        slow_ranges.map(|shard_range| shard_range.shard_number).collect()
    }

    /// Reads the ranges from their shards. The error value is the number of a shard that could not be read or may be
    /// wrong.
    async fn read_shard_ranges(&self, shard_ranges: &[ShardRange]) -> Result<Vec<Bytes>, usize> {
        let started_at = self.store.env.clock.now();
        let reads: Vec<_> = shard_ranges.iter().map(|shard_range| self.read_shard_range(shard_range)).collect();
        let (buffers, crcs): (Vec<_>, Vec<_>) = try_join_all(reads).await?.into_iter().unzip();
        self.store.hedge_delay.record(self.store.env.clock.now().saturating_duration_since(started_at));

        // Verify a complete chunk against its checksum. Account moves and backups copy whole chunks without decrypting
        // them, so nothing else would detect wrong bytes.
        if self.covers_entire_chunk() && crcs[0] != Some(crc_of_parts(&buffers)) {
            metrics::counter!("bulkhead_chunk_shards_invalid_total").increment(1);
            tracing::error!(chunk = %self.stripe.chunk_id, "the data shards do not match the chunk's checksum");
            return Err(0);
        }

        Ok(buffers)
    }

    async fn read_shard_range(&self, shard_range: &ShardRange) -> Result<(Bytes, Option<u32>), usize> {
        let id = self.stripe.shard_id(shard_range.shard_number);
        let node = shard_range.member.node;
        let span = tracing::debug_span!("chunk_read", chunk = %id, %node);
        let outcome = self.fetch_shard_range(shard_range).instrument(span).await;
        shard_range.has_been_read.store(outcome.is_ok(), Relaxed);

        outcome.map_err(|error| {
            if matches!(error, ReplicaReadError::Missing | ReplicaReadError::Damaged(_)) {
                self.store.report_missing(id, node);
            }
            tracing::debug!(chunk = %id, %node, %error, "a shard could not serve a read");
            shard_range.shard_number
        })
    }

    /// Fetches a range of one shard from its node. The chunk id and block CRCs that are stored with the shard are
    /// always verified. If the whole shard is read, it is also checked against its trailer, and the chunk's CRC from
    /// the trailer is returned too.
    async fn fetch_shard_range(&self, shard_range: &ShardRange) -> Result<(Bytes, Option<u32>), ReplicaReadError> {
        let store = self.store;
        let stripe = self.stripe;
        let deadline = self.deadline;
        if self.covers_entire_chunk() || shard_range.range == (0..stripe.shard_body_len()) {
            let body = read_shard_body(
                store,
                stripe,
                shard_range.shard_number,
                &shard_range.member,
                IoClass::Foreground,
                deadline,
            )
            .await?;
            return Ok((body.bytes.slice(..shard_range.range.end as usize), Some(body.chunk_crc)));
        }

        let id = stripe.shard_id(shard_range.shard_number);
        let blocks =
            store.read_from(&shard_range.member, id, shard_range.range.clone(), IoClass::Foreground, deadline).await?;
        let requested_bytes = blocks.slice_range(&shard_range.range).map(|bytes| (bytes, None));
        requested_bytes.ok_or_else(|| ReplicaReadError::Protocol("bytes that were not requested".to_owned()))
    }

    async fn reconstruct(&self, shards_to_avoid: &[usize]) -> Result<Vec<Bytes>, GetError> {
        if self.covers_entire_chunk() {
            return self.reconstruct_whole(shards_to_avoid).await;
        }
        let shared_reconstruction =
            self.store.reconstruction_cache.get_or_insert(self.stripe, self.store.env.clock.now());
        let chunk_parts = shared_reconstruction.get_or_try_init(|| self.reconstruct_whole(shards_to_avoid)).await?;
        Ok(vec![self.copy_range(chunk_parts)])
    }

    async fn reconstruct_whole(&self, shards_to_avoid: &[usize]) -> Result<Vec<Bytes>, GetError> {
        let _memory_permit = self.store.reconstruction_cache.reserve_memory(self.stripe).await;
        let outcome =
            reconstruct_parts(self.store, self.stripe, shards_to_avoid, IoClass::Foreground, self.deadline).await;
        if let Err(ChunkRepairError::SourceUnavailable(_)) = &outcome {
            // Report every shard that is not on this node as missing. The repair job finds out which of them are really
            // missing, and reports the chunk as unavailable for as long as it cannot be read.
            for shard in self
                .stripe
                .chunk_id
                .shard_ids(self.stripe.scheme)
                .filter(|shard| !self.store.local_store.has_chunk(*shard))
            {
                self.store.replica_nodes(shard).iter().for_each(|member| self.store.report_missing(shard, member.node));
            }
        }

        outcome.map_err(|error| match error {
            ChunkRepairError::NoIntactCopy(reason) => GetError::Missing { reason },
            ChunkRepairError::SourceUnavailable(reason) => GetError::Unavailable { reason },
            ChunkRepairError::TargetWriteFailed(error) => GetError::Unavailable { reason: error.to_string() },
        })
    }

    /// Copies the requested range out of a reconstructed chunk, so that a slow client does not keep the whole chunk in
    /// memory.
    fn copy_range(&self, chunk_parts: &[Bytes]) -> Bytes {
        self.store.reconstruction_cache.record_read(self.stripe.chunk_id, &self.range);
        let mut bytes = Vec::with_capacity(self.range.len());
        let mut offset = 0;
        for part in chunk_parts {
            let offset_in_part = |chunk_offset: u32| (chunk_offset as usize).saturating_sub(offset).min(part.len());
            bytes.extend_from_slice(&part[offset_in_part(self.range.start)..offset_in_part(self.range.end)]);
            offset += part.len();
        }

        bytes.into()
    }
}
