//! A chunk's bytes with the CRC32C of each 64 KiB block.
//!
//! The CRCs are computed once, when the bytes enter the cell. They are sent with the chunk to every replica, which
//! verifies them before it writes the chunk. They are stored next to the chunk and are verified again before any of its
//! bytes are returned. The bytes are reference-counted and never copied.
//!
//! A chunk that was already damaged in another cell or in a backup has *lost blocks*. They are stored as zeros with an
//! inverted CRC, so every read rejects them like blocks that were damaged on this cell's disks.

use bulkhead_model::AccountId;
use bytes::Bytes;
use std::{ops::Range, sync::Arc};

use crate::ChunkId;

/// Bytes covered by one CRC. Part of the on-disk format and of the peer protocol.
pub const BLOCK_BYTES: usize = 64 << 10;

/// The bytes do not match their CRCs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("block {block} does not match its CRC32C")]
pub struct BlockCrcMismatch {
    pub block: usize,
}

/// Bytes that match their CRCs, except in lost blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Payload {
    data: Bytes,
    crcs: Arc<[u32]>,
}

impl Payload {
    /// Computes the CRCs of `data`. Use this only for bytes that enter the cell. After that, CRCs are verified and
    /// never recomputed.
    pub fn with_crcs(data: Bytes) -> Self {
        let crcs = data.chunks(BLOCK_BYTES).map(crc_fast::crc32_iscsi).collect();
        Self { data, crcs }
    }

    /// Like [`Self::with_crcs`], but marks each block of zeros as lost.
    pub(crate) fn with_lost_blocks(data: Bytes) -> Self {
        let crc = |block: &[u8]| crc_fast::crc32_iscsi(block) ^ if is_zeros(block) { u32::MAX } else { 0 };
        let crcs = data.chunks(BLOCK_BYTES).map(crc).collect();
        Self { data, crcs }
    }

    pub(crate) fn has_lost_blocks(&self) -> bool {
        self.data.chunks(BLOCK_BYTES).zip(self.crcs()).any(|(block, crc)| is_marked_lost(block, *crc))
    }

    /// Like [`Self::verify`], but accepts lost blocks. Use this only for a chunk that is about to be written.
    pub(crate) fn verify_for_write(data: Bytes, crcs: Vec<u32>) -> Result<Self, BlockCrcMismatch> {
        check_crcs_except_lost(&data, &crcs)?;
        Ok(Self { data, crcs: crcs.into() })
    }

    /// Like [`Self::with_crcs`], but first appends a trailer that depends on the CRC32C of `data`. Reads `data` only
    /// once.
    pub(crate) fn with_trailer_and_crcs(mut data: Vec<u8>, make_trailer: impl FnOnce(u32) -> Vec<u8>) -> Self {
        let (blocks, rest) = data.as_chunks::<BLOCK_BYTES>();
        let mut crcs: Vec<_> = blocks.iter().map(|block| crc_fast::crc32_iscsi(block)).collect();
        let crc = crc_of_blocks(&crcs, rest);
        data.extend(make_trailer(crc));
        let remaining_bytes = &data[crcs.len() * BLOCK_BYTES..];
        crcs.extend(remaining_bytes.chunks(BLOCK_BYTES).map(crc_fast::crc32_iscsi));
        Self { data: data.into(), crcs: crcs.into() }
    }

    /// Returns the CRC32C of the first `len` bytes. `len` must not exceed the payload's length. The CRCs of whole
    /// blocks are reused, so less than one block of data is read.
    pub(crate) fn prefix_crc(&self, len: usize) -> u32 {
        let block_count = len / BLOCK_BYTES;
        crc_of_blocks(&self.crcs[..block_count], &self.data[block_count * BLOCK_BYTES..len])
    }

    /// Creates a payload from bytes and CRCs that were received from a peer or read from a disk, after checking that
    /// they match.
    ///
    /// # Errors
    /// Returns [`BlockCrcMismatch`] with the first block that does not match. A missing or an additional CRC counts as
    /// a mismatch.
    pub fn verify(data: Bytes, crcs: impl Into<Arc<[u32]>>) -> Result<Self, BlockCrcMismatch> {
        let crcs = crcs.into();
        check_crcs(&data, &crcs)?;
        Ok(Self { data, crcs })
    }

    pub fn data(&self) -> &Bytes {
        &self.data
    }

    /// One CRC32C per block.
    pub fn crcs(&self) -> &[u32] {
        &self.crcs
    }
}

/// Checks that `data` matches its CRCs.
///
/// # Errors
/// Returns [`BlockCrcMismatch`] with the first block that does not match.
pub fn check_crcs(data: &[u8], crcs: &[u32]) -> Result<(), BlockCrcMismatch> {
    let block_count = data.len().div_ceil(BLOCK_BYTES);
    if block_count != crcs.len() {
        return Err(BlockCrcMismatch { block: block_count.min(crcs.len()) });
    }
    let matches = |(block, crc): (&[u8], &u32)| crc_fast::crc32_iscsi(block) == *crc;
    let bad_block = data.chunks(BLOCK_BYTES).zip(crcs).position(|pair| !matches(pair));
    bad_block.map_or(Ok(()), |block| Err(BlockCrcMismatch { block }))
}

/// Like [`check_crcs`], but accepts lost blocks.
pub(crate) fn check_crcs_except_lost(data: &[u8], crcs: &[u32]) -> Result<(), BlockCrcMismatch> {
    let mut expected_crcs = crcs.to_vec();
    for (block, crc) in data.chunks(BLOCK_BYTES).zip(&mut expected_crcs) {
        if is_marked_lost(block, *crc) {
            *crc = !*crc;
        }
    }
    check_crcs(data, &expected_crcs)
}

/// Whether bytes `range` could be read after [`put_remains`](crate::ChunkStore::put_remains) has stored `remains`.
pub fn is_readable_in_remains(remains: &[u8], range: &Range<u32>) -> bool {
    covering_blocks(range).all(|number| remains.chunks(BLOCK_BYTES).nth(number).is_some_and(|block| !is_zeros(block)))
}

fn is_marked_lost(block: &[u8], crc: u32) -> bool {
    is_zeros(block) && crc == !crc_fast::crc32_iscsi(block)
}

fn is_zeros(block: &[u8]) -> bool {
    block.iter().all(|byte| *byte == 0)
}

/// Returns the CRC32C of a byte string that consists of whole blocks with the CRCs `crcs`, followed by the bytes
/// `rest`.
fn crc_of_blocks(crcs: &[u32], rest: &[u8]) -> u32 {
    let blocks_crc = crcs
        .iter()
        .fold(0, |prefix_crc, crc| multiply_polynomials(prefix_crc, const { shift_polynomial(BLOCK_BYTES) }) ^ crc);
    combine_crcs(blocks_crc, crc_fast::crc32_iscsi(rest), rest.len())
}

/// Returns the CRC32C of two consecutive byte strings. The equivalent function in `crc_fast` is slower, because it
/// squares matrices in every call.
pub(crate) fn combine_crcs(prefix_crc: u32, suffix_crc: u32, suffix_len: usize) -> u32 {
    multiply_polynomials(prefix_crc, shift_polynomial(suffix_len)) ^ suffix_crc
}

/// Returns the polynomial `x^(8 * bytes)`, in the representation that [`multiply_polynomials`] uses. Multiplying a CRC
/// by it shifts the CRC past `bytes` bytes.
const fn shift_polynomial(mut bytes: usize) -> u32 {
    let mut power = 1 << 31;
    let mut square = 1 << 23;
    while bytes != 0 {
        if bytes & 1 == 1 {
            power = multiply_polynomials(power, square);
        }
        square = multiply_polynomials(square, square);
        bytes >>= 1;
    }

    power
}

/// Multiplies polynomials over GF(2), modulo the polynomial of CRC32C. The highest bit is the constant term.
const fn multiply_polynomials(mut left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    while left != 0 {
        product ^= (left >> 31) * right;
        left <<= 1;
        right = (right >> 1) ^ ((right & 1) * 0x82f6_3b78);
    }
    product
}

/// A chunk to be written.
#[derive(Debug, Clone)]
pub struct Chunk {
    pub id: ChunkId,
    pub account: AccountId,
    pub payload: Payload,
}

/// The result of reading a byte range of a chunk: the whole blocks that cover the range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedBlocks {
    /// The byte offset of the first block in the chunk, which is a multiple of [`BLOCK_BYTES`].
    pub start_offset: u32,
    pub payload: Payload,
}

impl VerifiedBlocks {
    /// Returns the bytes at `range` in the chunk, if these blocks cover that range.
    pub fn slice_range(&self, range: &Range<u32>) -> Option<Bytes> {
        let from = range.start.checked_sub(self.start_offset)? as usize;
        let to = range.end.checked_sub(self.start_offset)? as usize;
        (from <= to && to <= self.payload.data.len()).then(|| self.payload.data.slice(from..to))
    }
}

/// Returns the indexes of the blocks that cover the byte range `range`.
pub fn covering_blocks(range: &Range<u32>) -> Range<usize> {
    range.start as usize / BLOCK_BYTES..(range.end as usize).div_ceil(BLOCK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flipped_bit_is_reported_with_its_block() {
        let intact = Payload::with_crcs(Bytes::from(vec![7; BLOCK_BYTES * 2 + 5]));
        let mut corrupted = intact.data().to_vec();
        corrupted[BLOCK_BYTES * 2 + 1] ^= 4;
        assert_eq!(Payload::verify(corrupted.into(), intact.crcs()), Err(BlockCrcMismatch { block: 2 }));
        assert_eq!(Payload::verify(intact.data().clone(), intact.crcs()), Ok(intact));
    }

    #[test]
    fn missing_or_additional_crc_is_a_mismatch() {
        let payload = Payload::with_crcs(Bytes::from(vec![7; BLOCK_BYTES + 1]));
        assert!(Payload::verify(payload.data().clone(), &payload.crcs()[..1]).is_err());
        assert!(Payload::verify(payload.data().slice(..BLOCK_BYTES), payload.crcs()).is_err());
    }

    #[test]
    fn combined_crcs_equal_directly_computed_crcs() {
        let payload = Payload::with_crcs(crate::tests::chunk_data(1, 3 << 16));
        for len in [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, 2 * BLOCK_BYTES + 77, 3 * BLOCK_BYTES] {
            let data = &payload.data()[..len];
            let crc = crc_fast::crc32_iscsi(data);
            assert_eq!(payload.prefix_crc(len), crc, "{len}");
            let payload_with_trailer = Payload::with_trailer_and_crcs(data.to_vec(), |crc| crc.to_le_bytes().to_vec());
            assert!(
                payload_with_trailer == Payload::with_crcs([data, crc.to_le_bytes().as_slice()].concat().into()),
                "{len}"
            );
        }
    }

    #[test]
    fn range_is_covered_by_whole_blocks() {
        const BLOCK: u32 = 64 << 10;
        for (range, blocks) in [(0..1, 0..1), (0..BLOCK, 0..1), (0..BLOCK + 1, 0..2), (BLOCK..BLOCK * 2, 1..2)] {
            assert_eq!(covering_blocks(&range), blocks, "{range:?}");
        }
    }
}
