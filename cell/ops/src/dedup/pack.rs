//! Writes and reads packs. A pack is an ordinary encrypted blob:
//!
//! ```text
//! pack  = piece │ piece │ … │ entry │ entry │ …       one entry for each piece
//! entry = fingerprint (16 bytes) │ length of the piece (4 bytes, big-endian)
//! ```
//!
//! The manifests that reference a pack record its number of pieces. Reading an object does not need the table.

use crate::{
    OpError,
    encryption::blocks::{BlobCipher, ChunkPlace},
    range::chunk_id,
    store::{self, Blobs},
};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    epochs::BlobLease,
    manifest::{Run, Source},
    record::{BlobId, Segment},
};
use bulkhead_cell_limits::{
    CHUNKS_IN_FLIGHT_MAX,
    dedup::{HINT_EVERY_BYTES, PACK_BYTES},
};
use bulkhead_pieces::Fingerprint;
use bytes::Bytes;
use futures::{FutureExt as _, TryStreamExt as _, future::BoxFuture, stream};

pub const ENTRY_BYTES: usize = 20;

/// A piece of a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    pub fingerprint: Fingerprint,
    pub offset: u64,
    pub len: u32,
}

/// Reads the table of a pack. Other blobs have no entries.
///
/// # Errors
/// When the pack cannot be read, or its table does not describe it.
pub async fn table(blobs: &Blobs, pack: Source) -> Result<Vec<Entry>, OpError> {
    let invalid = || OpError::Internal(format!("the table of pack {:x} is damaged", u128::from(pack.segment.blob)));
    let start = pack.segment.len.checked_sub(u64::from(pack.pieces) * ENTRY_BYTES as u64).ok_or_else(invalid)?;
    let bytes = blobs.read(pack, start..pack.segment.len).await?.concat();
    let mut entries = Vec::new();
    let mut offset = 0;
    for &[fingerprint @ .., a, b, c, d] in bytes.as_chunks::<ENTRY_BYTES>().0 {
        let len = u32::from_be_bytes([a, b, c, d]);
        entries.push(Entry { fingerprint: Fingerprint(fingerprint), offset, len });
        offset += u64::from(len);
    }
    if offset == start || entries.is_empty() { Ok(entries) } else { Err(invalid()) }
}

/// The fingerprint prefixes under which a pack with this table is indexed.
pub fn hints(table: &[Entry]) -> Vec<u64> {
    let stretches = table.chunk_by(|one, next| one.offset / HINT_EVERY_BYTES == next.offset / HINT_EVERY_BYTES);
    let mut hints: Vec<u64> = stretches.map(|stretch| stretch[0].fingerprint.prefix()).collect();
    // After an insertion, a part begins with the end of an old pack. The very last piece ended with its part, and does not recur.
    let near_end = table.iter().nth_back(1).map(|entry| entry.fingerprint.prefix());
    let near_end = near_end.filter(|prefix| !hints.contains(prefix));
    hints.extend(near_end);
    hints
}

/// A pack that is garbage until a command references it.
pub struct NewPack {
    pub source: Source,
    pub hints: Vec<u64>,
    /// Hold this until the command has its outcome.
    pub lease: BlobLease,
}

/// Appends pieces to new packs. Full chunks stay in memory until the caller flushes them.
pub struct PackWriter<'b> {
    blobs: &'b Blobs,
    open: Option<OpenPack>,
    closed: Vec<NewPack>,
    full: Vec<(ChunkId, Bytes)>,
}

struct OpenPack {
    lease: BlobLease,
    cipher: Box<BlobCipher>,
    table: Vec<Entry>,
    len: u64,
    chunk_bytes: u32,
    /// The number and plain bytes of the last chunk.
    index: u32,
    chunk: Vec<u8>,
}

impl<'b> PackWriter<'b> {
    pub fn new(blobs: &'b Blobs) -> Self {
        Self { blobs, open: None, closed: Vec::new(), full: Vec::new() }
    }

    /// Appends a piece, and returns its place.
    ///
    /// # Errors
    /// When no blob id can be obtained.
    pub async fn add(&mut self, fingerprint: Fingerprint, piece: &[u8]) -> Result<Run<BlobId>, OpError> {
        let Blobs { cell, secret, .. } = self.blobs;
        let pack = match &mut self.open {
            Some(pack) => pack,
            None => {
                let lease = cell.index.lease_blob(cell.commit_deadline()).await?;
                let cipher = Box::new(BlobCipher::new(secret, lease.blob()));
                let chunk_bytes = cell.cut.chunk_bytes;
                let (table, chunk) = Default::default();
                self.open.insert(OpenPack { lease, cipher, table, len: 0, chunk_bytes, index: 0, chunk })
            }
        };
        let len = u32::try_from(piece.len()).expect("a piece is small");
        let run = Run { source: Some(pack.lease.blob()), offset: pack.len, len: len.into() };
        pack.table.push(Entry { fingerprint, offset: pack.len, len });
        pack.append(piece, &mut self.full);
        if pack.len >= PACK_BYTES {
            self.close();
        }
        Ok(run)
    }

    /// Stores the chunks that are full by now. More pieces can be added meanwhile. After an error, the writer must be dropped.
    pub fn flush(&mut self) -> BoxFuture<'b, Result<(), OpError>> {
        let Blobs { cell, caller, account, .. } = self.blobs;
        let put = move |(id, bytes)| store::put_chunk(cell, caller, *account, id, bytes);
        let chunks = stream::iter(std::mem::take(&mut self.full).into_iter().map(Ok));
        chunks.try_for_each_concurrent(CHUNKS_IN_FLIGHT_MAX, put).boxed()
    }

    /// Makes all packs durable.
    ///
    /// # Errors
    /// When a chunk cannot be stored.
    pub async fn finish(mut self) -> Result<Vec<NewPack>, OpError> {
        self.close();
        self.flush().await?;
        Ok(self.closed)
    }

    fn close(&mut self) {
        let Some(mut pack) = self.open.take() else { return };
        let table = std::mem::take(&mut pack.table);
        for entry in &table {
            pack.append(&entry.fingerprint.0, &mut self.full);
            pack.append(&entry.len.to_be_bytes(), &mut self.full);
        }
        self.full.push(pack.encrypt_chunk(true));
        let OpenPack { lease, len, chunk_bytes, .. } = pack;
        let blob = lease.blob();
        let pieces = u32::try_from(table.len()).expect("a pack is small");
        let source = Source { segment: Segment { blob, len, chunk_bytes }, origin: blob, pieces };
        self.closed.push(NewPack { source, hints: hints(&table), lease });
    }
}

impl OpenPack {
    /// A full chunk is encrypted only when more bytes follow, because the last chunk is encrypted differently.
    fn append(&mut self, mut bytes: &[u8], full: &mut Vec<(ChunkId, Bytes)>) {
        self.len += bytes.len() as u64;
        while !bytes.is_empty() {
            if self.chunk.len() == self.chunk_bytes as usize {
                full.push(self.encrypt_chunk(false));
            }
            let (taken, rest) = bytes.split_at(bytes.len().min(self.chunk_bytes as usize - self.chunk.len()));
            self.chunk.extend_from_slice(taken);
            bytes = rest;
        }
    }

    fn encrypt_chunk(&mut self, is_last: bool) -> (ChunkId, Bytes) {
        let index = self.index;
        let len = u32::try_from(self.chunk.len()).expect("at most a chunk");
        let stored = self.cipher.encrypt(ChunkPlace { index, len, is_last }, &self.chunk);
        self.chunk.clear();
        self.index += 1;
        (chunk_id(self.lease.blob(), index), stored.into())
    }
}
