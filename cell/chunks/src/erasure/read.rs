//! Reads a range of a chunk in a cell that codes chunks.
//!
//! A healthy read fetches only the data shards that cover the range, and decodes nothing. If one of them is missing,
//! damaged or slow, the chunk is reconstructed.

use super::{
    Layout, Layouts, Stripe,
    codec::crc_of_parts,
    reconstruct::{read_piece, reconstruct_parts},
};
use crate::{ChunkId, ChunkRepairError, GetError, ReadError, pace::Class, replicate::Shared};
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

/// A chunk is coded, loses its copies and is deleted, so a read can meet at most four layouts.
const LAYOUTS_MAX: usize = 4;

/// Reads bytes `range` of a chunk. Reports it as missing only if the index then confirms the layout that was read.
pub(crate) async fn get(
    shared: &Arc<Shared>,
    layouts: &dyn Layouts,
    id: ChunkId,
    range: Range<u32>,
    deadline: Instant,
) -> Result<Vec<Bytes>, GetError> {
    let mut layout = shared.local_layout(id);
    for _ in 0..LAYOUTS_MAX {
        let error = match get_as(shared, layout, id, range.clone(), deadline).await {
            Err(error @ (GetError::Missing { .. } | GetError::Unavailable { .. })) => error,
            outcome => return outcome,
        };
        match layouts.confirmed(id, deadline).await {
            Ok(confirmed) if confirmed == layout => return Err(error),
            Ok(confirmed) => layout = confirmed,
            Err(why) => return Err(GetError::Unavailable { why: format!("the layout is unknown: {why} ({error})") }),
        }
    }
    Err(GetError::Unavailable { why: "the layout changed during the read".to_owned() })
}

/// Prefers shards to copies, which may have been freed since the layout was looked up.
async fn get_as(
    shared: &Arc<Shared>,
    layout: Option<Layout>,
    id: ChunkId,
    range: Range<u32>,
    deadline: Instant,
) -> Result<Vec<Bytes>, GetError> {
    let Some(layout) = layout else {
        return crate::get::get(shared, id, range, deadline).await.map(|bytes| vec![bytes]);
    };
    if range.is_empty() || range.end > layout.len {
        return Err(GetError::Range { range, len: layout.len });
    }
    let read = Read { shared, stripe: layout.stripe(id), range: range.clone(), deadline };
    match read.run().await {
        Err(of_shards) if layout.has_copies => match crate::get::get(shared, id, range, deadline).await {
            Err(GetError::Missing { .. }) => Err(of_shards),
            outcome => outcome.map(|bytes| vec![bytes]),
        },
        outcome => outcome,
    }
}

/// A read from shards.
struct Read<'a> {
    shared: &'a Shared,
    stripe: Stripe,
    range: Range<u32>,
    deadline: Instant,
}

/// The part of a read that one data shard serves.
struct Part {
    number: usize,
    member: Member,
    /// The bytes within the shard.
    range: Range<u32>,
    is_read: AtomicBool,
}

impl Read<'_> {
    async fn run(&self) -> Result<Vec<Bytes>, GetError> {
        if let Some(bytes) = self.read_shared().await {
            return Ok(vec![bytes]);
        }
        let Some(parts) = self.parts(self.shared.env.clock.now()) else { return self.reconstruct(&[]).await };
        let mut direct = pin!(self.read_parts(&parts));
        match timeout(self.shared.hedge_delay.get(), &mut direct).await {
            Ok(Ok(bytes)) => return Ok(bytes),
            Ok(Err(failed)) => return self.reconstruct(&[failed]).await,
            Err(_) => metrics::counter!("bulkhead_chunk_reads_hedged_total").increment(1),
        }
        let slow = self.note_slow(&parts);
        let mut hedge = pin!(self.reconstruct(&slow));
        tokio::select! {
            biased;
            outcome = &mut direct => match outcome {
                Ok(bytes) => Ok(bytes),
                Err(_) => hedge.await,
            },
            outcome = &mut hedge => match outcome {
                Ok(bytes) => Ok(bytes),
                Err(error) => direct.await.or(Err(error)),
            },
        }
    }

    /// Uses the reconstruction of another read, unless that one fails or is slow.
    async fn read_shared(&self) -> Option<Bytes> {
        let found = self.shared.reconstructions.find(self.stripe.id, self.shared.env.clock.now());
        let result = found.filter(|_| !self.is_whole())?;
        // Waits for a running reconstruction, but starts none.
        let finished = result.get_or_try_init(|| ready(Err(())));
        let chunk = timeout(self.shared.hedge_delay.get(), finished).await.ok()?.ok()?;
        Some(self.cut(chunk))
    }

    /// Whole reads bypass the cache, because inspections use them to find out whether a chunk still exists.
    fn is_whole(&self) -> bool {
        self.range == (0..self.stripe.len)
    }

    /// The data shards that cover the range. `None` if the node of one is unknown or has stopped answering.
    fn parts(&self, now: Instant) -> Option<Vec<Part>> {
        let piece_len = self.stripe.piece_len();
        let part = |position: u32| {
            let number = position as usize;
            let start = position * piece_len;
            let member = self.shared.replicas(self.stripe.shard(number)).pop()?;
            let range = self.range.start.saturating_sub(start)..piece_len.min(self.range.end - start);
            let is_suspect = self.shared.breakers.is_suspect(member.node, now);
            (!is_suspect).then(|| Part { number, member, range, is_read: AtomicBool::new(false) })
        };
        (self.range.start / piece_len..self.range.end.div_ceil(piece_len)).map(part).collect()
    }

    /// Returns the shards that are still being read, and counts a timeout for their nodes. An abandoned read never
    /// times out by itself, so every later read would wait for a hung node again.
    fn note_slow(&self, parts: &[Part]) -> Vec<usize> {
        let slow = parts.iter().filter(|part| !part.is_read.load(Relaxed));
        for part in slow.clone().filter(|part| part.member.node != self.shared.node) {
            self.shared.breakers.timed_out(part.member.node, self.shared.env.clock.now());
        }
        slow.map(|part| part.number).collect()
    }

    /// The error is the number of a shard that could not be read, or that may be wrong.
    async fn read_parts(&self, parts: &[Part]) -> Result<Vec<Bytes>, usize> {
        let began = self.shared.env.clock.now();
        let reads: Vec<_> = parts.iter().map(|part| self.read_part(part)).collect();
        let (pieces, crcs): (Vec<_>, Vec<_>) = try_join_all(reads).await?.into_iter().unzip();
        self.shared.hedge_delay.record(self.shared.env.clock.now().saturating_duration_since(began));
        // Moves and backups copy whole chunks without decrypting them, so nothing else would notice wrong bytes.
        if self.is_whole() && crcs[0] != Some(crc_of_parts(&pieces)) {
            metrics::counter!("bulkhead_chunk_shards_invalid_total").increment(1);
            tracing::error!(chunk = %self.stripe.id, "the data shards do not match the chunk's checksum");
            return Err(0);
        }
        Ok(pieces)
    }

    async fn read_part(&self, part: &Part) -> Result<(Bytes, Option<u32>), usize> {
        let id = self.stripe.shard(part.number);
        let node = part.member.node;
        let span = tracing::debug_span!("chunk_read", chunk = %id, %node);
        let outcome = self.fetch(part).instrument(span).await;
        part.is_read.store(outcome.is_ok(), Relaxed);
        outcome.map_err(|error| {
            if matches!(error, ReadError::Missing | ReadError::Damaged(_)) {
                self.shared.lacks(id, node);
            }
            tracing::debug!(chunk = %id, %node, %error, "a shard could not serve a read");
            part.number
        })
    }

    /// Every read is verified by its record's id and block CRCs. A whole piece is also checked against its trailer,
    /// and is returned with the chunk's CRC.
    async fn fetch(&self, part: &Part) -> Result<(Bytes, Option<u32>), ReadError> {
        let shared = self.shared;
        let stripe = self.stripe;
        let deadline = self.deadline;
        if self.is_whole() || part.range == (0..stripe.piece_len()) {
            let piece = read_piece(shared, stripe, part.number, &part.member, Class::Foreground, deadline).await?;
            return Ok((piece.bytes.slice(..part.range.end as usize), Some(piece.chunk_crc)));
        }
        let id = stripe.shard(part.number);
        let blocks = shared.read_from(&part.member, id, part.range.clone(), Class::Foreground, deadline).await?;
        let requested = blocks.cut(&part.range).map(|bytes| (bytes, None));
        requested.ok_or_else(|| ReadError::Protocol("bytes that were not requested".to_owned()))
    }

    async fn reconstruct(&self, avoid: &[usize]) -> Result<Vec<Bytes>, GetError> {
        if self.is_whole() {
            return self.reconstruct_whole(avoid).await;
        }
        let result = self.shared.reconstructions.share(self.stripe, self.shared.env.clock.now());
        let chunk = result.get_or_try_init(|| self.reconstruct_whole(avoid)).await?;
        Ok(vec![self.cut(chunk)])
    }

    async fn reconstruct_whole(&self, avoid: &[usize]) -> Result<Vec<Bytes>, GetError> {
        let _memory = self.shared.reconstructions.admit(self.stripe).await;
        let outcome = reconstruct_parts(self.shared, self.stripe, avoid, Class::Foreground, self.deadline).await;
        if let Err(ChunkRepairError::Unavailable(_)) = &outcome {
            // Repair finds out which of them are missing, and reports the chunk while it is unreadable.
            for shard in self.stripe.id.shards(self.stripe.scheme).filter(|shard| !self.shared.local.has(*shard)) {
                self.shared.replicas(shard).iter().for_each(|member| self.shared.lacks(shard, member.node));
            }
        }
        outcome.map_err(|error| match error {
            ChunkRepairError::NoSource(why) => GetError::Missing { why },
            ChunkRepairError::Unavailable(why) => GetError::Unavailable { why },
            ChunkRepairError::Target(error) => GetError::Unavailable { why: error.to_string() },
        })
    }

    /// Copies the range, so that a slow client does not keep the whole chunk in memory.
    fn cut(&self, chunk: &[Bytes]) -> Bytes {
        self.shared.reconstructions.note_read(self.stripe.id, &self.range);
        let mut bytes = Vec::with_capacity(self.range.len());
        let mut offset = 0;
        for part in chunk {
            let within = |at: u32| (at as usize).saturating_sub(offset).min(part.len());
            bytes.extend_from_slice(&part[within(self.range.start)..within(self.range.end)]);
            offset += part.len();
        }
        bytes.into()
    }
}
