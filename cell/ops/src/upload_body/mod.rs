//! Stores a request body: splits it into chunks, hashes, encrypts and stores them, and verifies the length and digests
//! that the client declared.
//!
//! At most [`CHUNKS_IN_FLIGHT_MAX`] chunks of a body are in memory. A chunk is hashed while it is stored, and the next
//! chunk arrives meanwhile. The bytes are copied once, into the chunk, because a slice of the connection's read buffer
//! would keep the whole buffer alive, and the budget does not count that buffer. Until an encrypted chunk is hashed,
//! both its plaintext and its ciphertext are in memory under one reservation. After an error the stored chunks are
//! unreferenced and are freed later.
//!
//! A chunk reserves its whole size before its first byte arrives, so uploads cannot deadlock on half-filled chunks. If
//! there is no memory, or the client is slow while others wait for memory, the chunk is filled in the [`Spool`]
//! instead. It returns to memory when it is complete, so the stored chunks do not depend on the client's speed.

use super::{
    OpError,
    body::{Body, BodyStream},
    digests::{self, BodyHasher},
    encryption::blocks::{BlobCipher, ChunkPosition},
    md5_pool::Md5Pool,
    memory_budget::{MemoryBudget, MemoryReservation},
    spool::Spool,
};
use bulkhead_cell_index::{
    command::Rejection,
    record::{Checksum, Etag},
};
use bulkhead_cell_limits::{
    CHUNK_FILL_TIMEOUT, CHUNKS_IN_FLIGHT_MAX, FREE_PERCENT_AFTER_ANY_CLIENT, PART_BYTES_MAX,
    RUNNING_TRANSFER_MEMORY_WAIT_MAX, SLOW_CHUNK_FILL_TIME,
};
use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    stream::{self, Fuse},
};
use std::{
    future::{Future, ready},
    pin::pin,
    time::Duration,
};

/// Determines whether a body is stored inline, and the size of its chunks otherwise.
#[derive(Debug, Clone, Copy)]
pub struct ChunkingPolicy {
    /// Bodies up to this size are stored inline in the index instead of as chunks. With `None`, only empty bodies are
    /// inline.
    pub inline_bytes_max: Option<u32>,
    pub chunk_bytes: u32,
}

/// A complete and verified body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedBody {
    pub len: u64,
    pub etag: Etag,
    pub checksum: Option<Checksum>,
    /// The stored form of the body, if it is small enough for the index; `None` if it is stored as chunks.
    pub inline_data: Option<Bytes>,
}

/// Reads `body` and passes each chunk, numbered from 0, to `store`. If `cipher` is given, the chunks and the inline
/// body are encrypted.
///
/// # Errors
/// Fails if the body does not match its declared length or digests, if it is larger than [`PART_BYTES_MAX`], or if a
/// chunk cannot be stored.
pub async fn receive_and_store<S, F>(
    body: Body,
    chunking: ChunkingPolicy,
    cipher: Option<&BlobCipher>,
    budget: &MemoryBudget,
    spool: &Spool,
    md5_pool: &Md5Pool,
    store: S,
) -> Result<VerifiedBody, OpError>
where
    S: Fn(u32, Bytes) -> F,
    F: Future<Output = Result<(), OpError>> + Send,
{
    let Body { stream, len: declared_len, declared_digests } = body;
    if let Some(declared_len) = declared_len {
        check_size_limit(declared_len)?;
    }

    let algorithm = declared_digests.checksum.as_ref().map(|checksum| checksum.algorithm);
    let body_hasher = BodyHasher::new(md5_pool, algorithm, declared_digests.sha256.is_some());
    let mut reader = ChunkReader::new(stream, declared_len, chunking.chunk_bytes, cipher, budget, spool);
    let first_chunk = reader.next_chunk().await?.unwrap_or_default();
    let fits_inline = chunking.inline_bytes_max.is_some_and(|max| first_chunk.plaintext.len() <= max as usize)
        || first_chunk.plaintext.is_empty();

    let (body_digests, inline_data) = if fits_inline && reader.is_at_end().await? {
        (body_hasher.update(first_chunk.plaintext).await?.finish().await?, Some(first_chunk.stored))
    } else {
        (store_chunks(&mut reader, first_chunk, body_hasher, store).await?, None)
    };

    digests::verify_declared(declared_digests, &body_digests)?;
    Ok(VerifiedBody {
        len: reader.received_bytes,
        etag: body_digests.etag,
        checksum: body_digests.checksum,
        inline_data,
    })
}

async fn store_chunks<S, F>(
    reader: &mut ChunkReader<'_>,
    first_chunk: Chunk,
    body_hasher: BodyHasher<'_>,
    store: S,
) -> Result<digests::BodyDigests, OpError>
where
    S: Fn(u32, Bytes) -> F,
    F: Future<Output = Result<(), OpError>> + Send,
{
    let mut body_hasher = Some(body_hasher.update(first_chunk.plaintext).await?);
    let remaining_chunks = stream::try_unfold((reader, &mut body_hasher), |(reader, body_hasher)| async move {
        let Some(chunk) = reader.next_chunk().await? else { return Ok(None) };
        let hasher =
            body_hasher.take().expect("the hasher is put back after each chunk, and the stream stops after an error");
        *body_hasher = Some(hasher.update(chunk.plaintext).await?);
        Ok(Some((chunk.stored, (reader, body_hasher))))
    })
    .boxed();

    let chunks = stream::once(ready(Ok(first_chunk.stored))).chain(remaining_chunks);
    chunks
        .zip(stream::iter(0_u32..))
        .map(|(chunk, index): (Result<Bytes, OpError>, u32)| Ok(store(index, chunk?)))
        .try_buffer_unordered(CHUNKS_IN_FLIGHT_MAX)
        .try_for_each(|()| ready(Ok(())))
        .await?;

    body_hasher.expect("the stream ended without an error").finish().await
}

pub(super) fn check_size_limit(len: u64) -> Result<(), OpError> {
    let max = PART_BYTES_MAX;
    if len > max { Err(Rejection::EntityTooLarge { len, max }.into()) } else { Ok(()) }
}

/// A chunk in both its plaintext and its stored form, which is the ciphertext if the body is encrypted.
#[derive(Default)]
struct Chunk {
    plaintext: Bytes,
    stored: Bytes,
}

/// Reads a body chunk by chunk and enforces its declared length.
pub(super) struct ChunkReader<'a> {
    stream: Fuse<BodyStream>,
    declared_len: Option<u64>,
    received_bytes: u64,
    chunk_bytes: u32,
    /// Number of the next chunk.
    next_index: u32,
    cipher: Option<&'a BlobCipher>,
    budget: &'a MemoryBudget,
    spool: &'a Spool,
    /// The bytes that the current chunk still lacks.
    missing_bytes: usize,
    /// Whether the previous chunk was filled slowly in the spool.
    is_slow: bool,
    /// Bytes received beyond the last chunk.
    buffered: Bytes,
}

impl<'a> ChunkReader<'a> {
    pub fn new(
        stream: BodyStream,
        declared_len: Option<u64>,
        chunk_bytes: u32,
        cipher: Option<&'a BlobCipher>,
        budget: &'a MemoryBudget,
        spool: &'a Spool,
    ) -> Self {
        Self {
            stream: stream.fuse(),
            declared_len,
            received_bytes: 0,
            chunk_bytes,
            next_index: 0,
            cipher,
            budget,
            spool,
            missing_bytes: 0,
            is_slow: false,
            buffered: Bytes::new(),
        }
    }

    pub fn received_bytes(&self) -> u64 {
        self.received_bytes
    }

    /// Whether all bytes of the body are in chunks. This is known as soon as the last chunk is complete.
    pub fn is_finished(&self) -> bool {
        self.stream.is_done() && self.buffered.is_empty()
    }

    /// The next chunk, full unless it is the last; `None` at the end of the body.
    async fn next_chunk(&mut self) -> Result<Option<Chunk>, OpError> {
        let chunk_len = self.begin_chunk();
        if chunk_len == 0 {
            self.is_at_end().await?;
            return Ok(None);
        }

        let mut chunk = Vec::new();
        let reservation = self.try_reserve(chunk_len).await;
        let is_complete = reservation.is_some() && self.fill_in_memory(&mut chunk).await?;
        let (chunk, reservation) = match reservation {
            Some(reservation) if is_complete => (chunk, reservation),
            reservation => self.fill_in_spool(chunk, reservation, chunk_len).boxed().await?,
        };

        Ok((!chunk.is_empty()).then(|| self.finish_chunk(chunk, self.is_finished(), reservation)))
    }

    /// Starts the next chunk, and returns its maximum length. That is no more than the rest of the declared length, so
    /// that a small body uses little of the budget.
    pub fn begin_chunk(&mut self) -> u32 {
        let remaining_bytes = if self.is_finished() { 0 } else { self.remaining_bytes().unwrap_or(u64::MAX) };
        let chunk_len = u32::try_from(remaining_bytes).unwrap_or(u32::MAX).min(self.chunk_bytes);
        self.missing_bytes = chunk_len as usize;
        chunk_len
    }

    fn remaining_bytes(&self) -> Option<u64> {
        self.declared_len.map(|declared_len| declared_len - self.received_bytes + self.buffered.len() as u64)
    }

    /// Reserves memory in which to fill a chunk. Returns `None` if the chunk must be filled in the spool.
    pub async fn try_reserve(&mut self, bytes: u32) -> Option<MemoryReservation> {
        if self.is_slow {
            self.budget.try_acquire_spare(bytes, FREE_PERCENT_AFTER_ANY_CLIENT)
        } else {
            self.budget.acquire(bytes).await.ok()
        }
    }

    /// Fills `chunk`, for which the caller has reserved memory. Returns `false` if that memory must be released before
    /// the chunk is complete.
    pub async fn fill_in_memory(&mut self, chunk: &mut Vec<u8>) -> Result<bool, OpError> {
        chunk.reserve_exact(self.missing_bytes);
        let budget = self.budget;
        let grace = if self.is_slow { Duration::ZERO } else { CHUNK_FILL_TIMEOUT };
        let mut must_release = pin!(budget.wait_until_must_release(grace));

        loop {
            let bytes = tokio::select! {
                biased;
                bytes = self.next_bytes() => bytes?,
                () = &mut must_release => return Ok(false),
            };
            let Some(bytes) = bytes else { break };
            chunk.extend_from_slice(&bytes);
        }

        self.is_slow = false;
        Ok(true)
    }

    /// Moves the start of a chunk to the spool, releases `reservation`, and receives the rest there. Returns the
    /// complete chunk with a new reservation of `reserved_bytes`.
    pub async fn fill_in_spool(
        &mut self,
        chunk: Vec<u8>,
        reservation: Option<MemoryReservation>,
        reserved_bytes: u32,
    ) -> Result<(Vec<u8>, MemoryReservation), OpError> {
        metrics::counter!("bulkhead_spooled_chunks_total").increment(1);
        let mut spooled = self.spool.store(chunk).await?;
        drop(reservation);

        let started_at = self.spool.clock().now();
        while let Some(bytes) = self.next_bytes().await? {
            spooled.append(bytes).await?;
        }
        self.is_slow = self.spool.clock().now().saturating_duration_since(started_at) > SLOW_CHUNK_FILL_TIME;

        let budget = self.budget.clone().with_timeout(RUNNING_TRANSFER_MEMORY_WAIT_MAX);
        let reservation = budget.acquire(reserved_bytes).await?;
        Ok((spooled.into_vec().await?, reservation))
    }

    /// Returns the next bytes of the current chunk, or `None` if it is complete. Cancelling the call loses no bytes.
    async fn next_bytes(&mut self) -> Result<Option<Bytes>, OpError> {
        // If a full chunk may be the last, only a further read reveals whether the body ends.
        let is_followed_by_chunk = self.missing_bytes == 0 && self.remaining_bytes().is_some_and(|bytes| bytes > 0);
        if is_followed_by_chunk || !self.fill_buffer().await? || self.missing_bytes == 0 {
            return Ok(None);
        }

        // Leave no empty slice behind, because it would keep the connection's read buffer allocated.
        let bytes = if self.buffered.len() <= self.missing_bytes {
            std::mem::take(&mut self.buffered)
        } else {
            self.buffered.split_to(self.missing_bytes)
        };
        self.missing_bytes -= bytes.len();
        Ok(Some(bytes))
    }

    fn finish_chunk(&mut self, plaintext: Vec<u8>, is_last: bool, reservation: MemoryReservation) -> Chunk {
        let len = u32::try_from(plaintext.len()).expect("a chunk's length fits in a u32");
        let position = ChunkPosition { index: self.next_index, len, is_last };
        self.next_index += 1;

        let Some(cipher) = self.cipher else {
            let plaintext = reservation.attach_to(plaintext);
            return Chunk { stored: plaintext.clone(), plaintext };
        };

        let encrypted = cipher.encrypt(position, &plaintext);
        let [plaintext, stored] = reservation.attach_to_pair([plaintext, encrypted]);
        Chunk { plaintext, stored }
    }

    /// Whether the body has ended. This reads ahead, which also detects a body that is longer than declared and
    /// consumes any trailer.
    async fn is_at_end(&mut self) -> Result<bool, OpError> {
        Ok(!self.fill_buffer().await?)
    }

    /// Reads until `buffered` has bytes or the body has ended, and returns whether `buffered` has bytes.
    async fn fill_buffer(&mut self) -> Result<bool, OpError> {
        while self.buffered.is_empty() {
            let Some(frame) = self.stream.next().await else { return self.check_length_at_end() };
            self.buffered = frame?;
            self.received_bytes += self.buffered.len() as u64;
            match self.declared_len {
                Some(declared_len) if self.received_bytes > declared_len => {
                    return Err(OpError::BodyLongerThanDeclared { declared: declared_len });
                }
                Some(_) => {}
                None => check_size_limit(self.received_bytes)?,
            }
        }

        Ok(true)
    }

    fn check_length_at_end(&self) -> Result<bool, OpError> {
        match self.declared_len {
            Some(declared_len) if self.received_bytes < declared_len => {
                Err(OpError::IncompleteBody { declared: declared_len, received: self.received_bytes })
            }
            Some(_) | None => Ok(false),
        }
    }
}

#[cfg(test)]
mod tests;
