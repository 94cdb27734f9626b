//! Writes and reads packs. A pack is an ordinary encrypted blob that holds pieces, the units of deduplication, followed
//! by a table of them:
//!
//! ```text
//! pack  = piece │ piece │ … │ entry │ entry │ …       one entry for each piece
//! entry = fingerprint (16 bytes) │ length of the piece (4 bytes, big-endian)
//! ```
//!
//! The number of pieces, and thus the size of the table, is not stored in the pack but in the metadata of each object
//! that references it. Reading an object does not need the table.

use crate::{
    OpError,
    blob_io::{self, AccountBlobStore},
    encryption::blocks::{BlobCipher, ChunkPosition},
    range::chunk_id,
};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    manifest::{Run, SourceBlob},
    record::{BlobId, Segment},
    upload_epochs::BlobLease,
};
use bulkhead_cell_limits::{
    CHUNKS_IN_FLIGHT_MAX,
    dedup::{FINGERPRINT_SAMPLE_INTERVAL_BYTES, PACK_TARGET_BYTES},
};
use bulkhead_pieces::Fingerprint;
use bytes::Bytes;
use futures::{FutureExt as _, TryStreamExt as _, future::BoxFuture, stream};

pub const TABLE_ENTRY_BYTES: usize = 20;

/// An entry in a pack's table, which describes one piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableEntry {
    pub fingerprint: Fingerprint,
    pub offset: u64,
    pub len: u32,
}

/// Reads the table of a pack. A blob that is not a pack has no entries.
///
/// # Errors
/// Fails if the pack cannot be read or its table is inconsistent with its length.
pub async fn read_table(blob_store: &AccountBlobStore, pack: SourceBlob) -> Result<Vec<TableEntry>, OpError> {
    let damaged_table_error =
        || OpError::Internal(format!("the table of pack {:x} is damaged", u128::from(pack.segment.blob)));
    let table_start = pack
        .segment
        .len
        .checked_sub(u64::from(pack.piece_count) * TABLE_ENTRY_BYTES as u64)
        .ok_or_else(damaged_table_error)?;
    let bytes = blob_store.read(pack, table_start..pack.segment.len).await?.concat();
    let mut entries = Vec::new();
    let mut offset = 0;

    for &[fingerprint @ .., a, b, c, d] in bytes.as_chunks::<TABLE_ENTRY_BYTES>().0 {
        let len = u32::from_be_bytes([a, b, c, d]);
        entries.push(TableEntry { fingerprint: Fingerprint(fingerprint), offset, len });
        offset += u64::from(len);
    }

    if offset == table_start || entries.is_empty() { Ok(entries) } else { Err(damaged_table_error()) }
}

/// Returns the fingerprint prefixes under which the index lists the pack, so that later uploads can find it. Only a
/// sample is indexed: the first piece in each span of `FINGERPRINT_SAMPLE_INTERVAL_BYTES`.
pub fn indexed_fingerprint_prefixes(table: &[TableEntry]) -> Vec<u64> {
    let groups = table.chunk_by(|entry, next| {
        entry.offset / FINGERPRINT_SAMPLE_INTERVAL_BYTES == next.offset / FINGERPRINT_SAMPLE_INTERVAL_BYTES
    });
    let mut fingerprint_prefixes: Vec<u64> = groups.map(|group| group[0].fingerprint.prefix()).collect();
    // Also index the second-to-last piece. If bytes are inserted into a file and it is uploaded again, its content
    // shifts, so an upload part can begin with the last pieces of an old pack. The very last piece is of no use for
    // this: it was cut short by the end of its part, so it will not occur again.
    let penultimate_prefix = table.iter().nth_back(1).map(|entry| entry.fingerprint.prefix());
    let penultimate_prefix = penultimate_prefix.filter(|prefix| !fingerprint_prefixes.contains(prefix));
    fingerprint_prefixes.extend(penultimate_prefix);
    fingerprint_prefixes
}

/// A newly written pack. It can be garbage-collected unless a committed command references it.
pub struct NewPack {
    pub source_blob: SourceBlob,
    pub fingerprint_prefixes: Vec<u64>,
    /// Protects the pack from garbage collection. Must be held until the outcome of the command is known.
    pub lease: BlobLease,
}

/// Appends pieces to new packs. Full chunks stay in memory until the caller flushes them.
pub struct PackWriter<'b> {
    blob_store: &'b AccountBlobStore,
    open_pack: Option<OpenPack>,
    closed_packs: Vec<NewPack>,
    full_chunks: Vec<(ChunkId, Bytes)>,
}

struct OpenPack {
    lease: BlobLease,
    cipher: Box<BlobCipher>,
    table: Vec<TableEntry>,
    len: u64,
    chunk_bytes: u32,
    /// The index of the chunk that is being filled, whose plaintext is in `chunk`.
    chunk_index: u32,
    chunk: Vec<u8>,
}

impl<'b> PackWriter<'b> {
    pub fn new(blob_store: &'b AccountBlobStore) -> Self {
        Self { blob_store, open_pack: None, closed_packs: Vec::new(), full_chunks: Vec::new() }
    }

    /// Appends a piece and returns its location.
    ///
    /// # Errors
    /// Fails if no blob id can be obtained.
    pub async fn add(&mut self, fingerprint: Fingerprint, piece: &[u8]) -> Result<Run<BlobId>, OpError> {
        let AccountBlobStore { node, secret, .. } = self.blob_store;
        let pack = match &mut self.open_pack {
            Some(pack) => pack,
            None => {
                let lease = node.index.lease_blob_id(node.commit_deadline()).await?;
                let cipher = Box::new(BlobCipher::new(secret, lease.blob()));
                let chunk_bytes = node.chunking.chunk_bytes;
                let (table, chunk) = Default::default();
                self.open_pack.insert(OpenPack { lease, cipher, table, len: 0, chunk_bytes, chunk_index: 0, chunk })
            }
        };

        let len = u32::try_from(piece.len()).expect("a piece's length fits in a u32");
        let run = Run { source: Some(pack.lease.blob()), offset: pack.len, len: len.into() };
        pack.table.push(TableEntry { fingerprint, offset: pack.len, len });
        pack.append(piece, &mut self.full_chunks);
        if pack.len >= PACK_TARGET_BYTES {
            self.close_pack();
        }
        Ok(run)
    }

    /// Returns a future that stores the chunks that are currently full. More pieces can be added while it runs. After
    /// an error, the writer must be dropped.
    pub fn flush(&mut self) -> BoxFuture<'b, Result<(), OpError>> {
        let AccountBlobStore { node, caller, account, .. } = self.blob_store;
        let put = move |(id, bytes)| blob_io::put_chunk(node, caller, *account, id, bytes);
        let chunks = stream::iter(std::mem::take(&mut self.full_chunks).into_iter().map(Ok));
        chunks.try_for_each_concurrent(CHUNKS_IN_FLIGHT_MAX, put).boxed()
    }

    /// Returns the plaintext of the chunk that is being filled.
    pub(super) fn unfinished_chunk(&mut self) -> Option<&mut Vec<u8>> {
        self.open_pack.as_mut().map(|pack| &mut pack.chunk)
    }

    /// Makes all packs durable.
    ///
    /// # Errors
    /// Fails if a chunk cannot be stored.
    pub async fn finish(mut self) -> Result<Vec<NewPack>, OpError> {
        self.close_pack();
        self.flush().await?;
        Ok(self.closed_packs)
    }

    fn close_pack(&mut self) {
        let Some(mut pack) = self.open_pack.take() else { return };
        let table = std::mem::take(&mut pack.table);
        for entry in &table {
            pack.append(&entry.fingerprint.0, &mut self.full_chunks);
            pack.append(&entry.len.to_be_bytes(), &mut self.full_chunks);
        }

        self.full_chunks.push(pack.encrypt_chunk(true));
        let OpenPack { lease, len, chunk_bytes, .. } = pack;
        let blob = lease.blob();
        let piece_count = u32::try_from(table.len()).expect("a pack's piece count fits in a u32");
        let source = SourceBlob { segment: Segment { blob, len, chunk_bytes }, origin_blob_id: blob, piece_count };
        self.closed_packs.push(NewPack {
            source_blob: source,
            fingerprint_prefixes: indexed_fingerprint_prefixes(&table),
            lease,
        });
    }
}

impl OpenPack {
    /// Appends bytes to the pack. A full chunk is encrypted only when more bytes follow, because the last chunk of a
    /// blob is encrypted differently.
    fn append(&mut self, mut bytes: &[u8], full_chunks: &mut Vec<(ChunkId, Bytes)>) {
        self.len += bytes.len() as u64;
        while !bytes.is_empty() {
            if self.chunk.len() == self.chunk_bytes as usize {
                full_chunks.push(self.encrypt_chunk(false));
            }
            let (head, rest) = bytes.split_at(bytes.len().min(self.chunk_bytes as usize - self.chunk.len()));
            self.chunk.extend_from_slice(head);
            bytes = rest;
        }
    }

    fn encrypt_chunk(&mut self, is_last: bool) -> (ChunkId, Bytes) {
        let index = self.chunk_index;
        let len = u32::try_from(self.chunk.len()).expect("a chunk's length fits in a u32");
        let ciphertext = self.cipher.encrypt(ChunkPosition { index, len, is_last }, &self.chunk);
        self.chunk.clear();
        self.chunk_index += 1;
        (chunk_id(self.lease.blob(), index), ciphertext.into())
    }
}
