//! A chunk's bytes with the CRC32C of each 64 KiB block.
//!
//! The CRCs are computed once, where the bytes enter the cell. They go with the chunk to every replica, which verifies them before it
//! writes the chunk, are stored beside it, and are verified again before any of its bytes are returned. Bytes are shared, never copied.

use bulkhead_model::AccountId;
use bytes::Bytes;
use std::{ops::Range, sync::Arc};

use crate::ChunkId;

/// Bytes covered by one CRC. Part of the on-disk format and of the peer protocol.
pub const BLOCK_BYTES: usize = 64 << 10;

/// The bytes do not match their CRCs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("block {block} does not match its CRC32C")]
pub struct BadBlock {
    pub block: usize,
}

/// Bytes that match their CRCs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Payload {
    data: Bytes,
    crcs: Arc<[u32]>,
}

impl Payload {
    /// Computes the CRCs of `data`. Only for bytes that enter the cell: afterwards CRCs are verified, never computed anew.
    pub fn seal(data: Bytes) -> Self {
        let crcs = data.chunks(BLOCK_BYTES).map(crc_fast::crc32_iscsi).collect();
        Self { data, crcs }
    }

    /// Like [`Self::seal`], but first appends a trailer that depends on the CRC32C of `data`. Reads `data` only once.
    pub(crate) fn seal_with_trailer(mut data: Vec<u8>, trailer: impl FnOnce(u32) -> Vec<u8>) -> Self {
        let (blocks, rest) = data.as_chunks::<BLOCK_BYTES>();
        let mut crcs: Vec<_> = blocks.iter().map(|block| crc_fast::crc32_iscsi(block)).collect();
        let crc = crc_of_blocks(&crcs, rest);
        data.extend(trailer(crc));
        let unsealed = &data[crcs.len() * BLOCK_BYTES..];
        crcs.extend(unsealed.chunks(BLOCK_BYTES).map(crc_fast::crc32_iscsi));
        Self { data: data.into(), crcs: crcs.into() }
    }

    /// The CRC32C of the first `len` bytes, which must exist. Reads less than one block.
    pub(crate) fn prefix_crc(&self, len: usize) -> u32 {
        let blocks = len / BLOCK_BYTES;
        crc_of_blocks(&self.crcs[..blocks], &self.data[blocks * BLOCK_BYTES..len])
    }

    /// Verifies bytes and CRCs that came from elsewhere.
    ///
    /// # Errors
    /// [`BadBlock`] names the first block that does not match. A missing or an additional CRC counts as a mismatch.
    pub fn verify(data: Bytes, crcs: impl Into<Arc<[u32]>>) -> Result<Self, BadBlock> {
        let crcs = crcs.into();
        check(&data, &crcs)?;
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

/// Whether `data` matches its CRCs.
///
/// # Errors
/// [`BadBlock`] names the first block that does not.
pub fn check(data: &[u8], crcs: &[u32]) -> Result<(), BadBlock> {
    let blocks = data.len().div_ceil(BLOCK_BYTES);
    if blocks != crcs.len() {
        return Err(BadBlock { block: blocks.min(crcs.len()) });
    }
    let matches = |(block, crc): (&[u8], &u32)| crc_fast::crc32_iscsi(block) == *crc;
    let bad = data.chunks(BLOCK_BYTES).zip(crcs).position(|pair| !matches(pair));
    bad.map_or(Ok(()), |block| Err(BadBlock { block }))
}

/// The CRC32C of whole blocks that have `crcs`, followed by `rest`.
fn crc_of_blocks(crcs: &[u32], rest: &[u8]) -> u32 {
    let blocks = crcs.iter().fold(0, |front, crc| multiply(front, const { shift(BLOCK_BYTES) }) ^ crc);
    append_crc(blocks, crc_fast::crc32_iscsi(rest), rest.len())
}

/// The CRC32C of two consecutive byte strings. The library's equivalent squares matrices in every call.
pub(crate) fn append_crc(front: u32, back: u32, back_len: usize) -> u32 {
    multiply(front, shift(back_len)) ^ back
}

/// `x` to the power of `8 * bytes`, in the representation of [`multiply`].
const fn shift(mut bytes: usize) -> u32 {
    let mut power = 1 << 31;
    let mut square = 1 << 23;
    while bytes != 0 {
        if bytes & 1 == 1 {
            power = multiply(power, square);
        }
        square = multiply(square, square);
        bytes >>= 1;
    }
    power
}

/// Multiplies polynomials over GF(2), modulo the polynomial of CRC32C. The highest bit is the constant term.
const fn multiply(mut left: u32, mut right: u32) -> u32 {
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

/// Whole blocks of a chunk that were read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocks {
    /// Offset of the first block in the chunk, bytes: a multiple of [`BLOCK_BYTES`].
    pub start: u32,
    pub payload: Payload,
}

impl Blocks {
    /// The bytes `range` of the chunk, if these blocks cover it.
    pub fn cut(&self, range: &Range<u32>) -> Option<Bytes> {
        let from = range.start.checked_sub(self.start)? as usize;
        let to = range.end.checked_sub(self.start)? as usize;
        (from <= to && to <= self.payload.data.len()).then(|| self.payload.data.slice(from..to))
    }
}

/// Numbers of the blocks that cover bytes `range`.
pub fn covering(range: &Range<u32>) -> Range<usize> {
    range.start as usize / BLOCK_BYTES..(range.end as usize).div_ceil(BLOCK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_names_its_block() {
        let good = Payload::seal(Bytes::from(vec![7; BLOCK_BYTES * 2 + 5]));
        let mut bad = good.data().to_vec();
        bad[BLOCK_BYTES * 2 + 1] ^= 4;
        assert_eq!(Payload::verify(bad.into(), good.crcs()), Err(BadBlock { block: 2 }));
        assert_eq!(Payload::verify(good.data().clone(), good.crcs()), Ok(good));
    }

    #[test]
    fn a_missing_or_additional_crc_does_not_match() {
        let payload = Payload::seal(Bytes::from(vec![7; BLOCK_BYTES + 1]));
        assert!(Payload::verify(payload.data().clone(), &payload.crcs()[..1]).is_err());
        assert!(Payload::verify(payload.data().slice(..BLOCK_BYTES), payload.crcs()).is_err());
    }

    #[test]
    fn derived_crcs_equal_computed_ones() {
        let all = Payload::seal(crate::tests::bytes(1, 3 << 16));
        for len in [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, 2 * BLOCK_BYTES + 77, 3 * BLOCK_BYTES] {
            let data = &all.data()[..len];
            let crc = crc_fast::crc32_iscsi(data);
            assert_eq!(all.prefix_crc(len), crc, "{len}");
            let sealed = Payload::seal_with_trailer(data.to_vec(), |crc| crc.to_le_bytes().to_vec());
            assert!(sealed == Payload::seal([data, crc.to_le_bytes().as_slice()].concat().into()), "{len}");
        }
    }

    #[test]
    fn a_range_is_covered_by_whole_blocks() {
        const BLOCK: u32 = 64 << 10;
        for (range, blocks) in [(0..1, 0..1), (0..BLOCK, 0..1), (0..BLOCK + 1, 0..2), (BLOCK..BLOCK * 2, 1..2)] {
            assert_eq!(covering(&range), blocks, "{range:?}");
        }
    }
}
