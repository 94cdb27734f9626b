//! The ids of chunks and of their erasure-coded shards.
//!
//! A shard is stored like a chunk. The `index` field of its id is `1 << 31 | scheme << 28 | chunk << 5 |
//! shard`, where `scheme` is the number of the erasure coding scheme, `chunk` is the chunk's position in its blob, and
//! `shard` is the shard's number. This is part of the on-disk format.

use bulkhead_model::erasure::ErasureScheme;
use std::fmt;

const SHARD_FLAG: u32 = 1 << 31;
const SCHEME_SHIFT: u32 = 28;
const CHUNK_INDEX_SHIFT: u32 = 5;
const CHUNK_INDEX_MASK: u32 = (1 << (SCHEME_SHIFT - CHUNK_INDEX_SHIFT)) - 1;
const SHARD_NUMBER_MASK: u32 = (1 << CHUNK_INDEX_SHIFT) - 1;

/// Identifies chunk `index` of a blob. To the chunk store, a blob is only a 16-byte id that is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkId {
    pub blob: u128,
    pub index: u32,
}

/// The parts of a shard's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardIdParts {
    /// The chunk that the shard belongs to.
    pub chunk_id: ChunkId,
    pub scheme: ErasureScheme,
    /// Data shards are numbered from 0, and parity shards follow them.
    pub number: usize,
}

impl ChunkId {
    /// Returns the id of shard `number` of this chunk. If `self` is itself a shard, the result is a shard of the same
    /// chunk.
    ///
    /// # Panics
    /// Panics if the scheme has no such shard, or if the chunk's index is 2^23 or more. No blob has that many chunks.
    pub fn shard_id(self, scheme: ErasureScheme, number: usize) -> Self {
        let chunk_index = self.whole_chunk_id().index;
        assert!(
            chunk_index <= CHUNK_INDEX_MASK && number < scheme.total_shards(),
            "chunk {self} has no shard {number}"
        );
        let scheme_bits = u32::from(scheme.number()) << SCHEME_SHIFT;
        Self { blob: self.blob, index: SHARD_FLAG | scheme_bits | (chunk_index << CHUNK_INDEX_SHIFT) | number as u32 }
    }

    /// Returns whether this id can have shards, which requires that it is not a shard itself and that its index fits
    /// into a shard id.
    pub(crate) fn can_be_erasure_coded(self) -> bool {
        self.index <= CHUNK_INDEX_MASK
    }

    /// The ids of all shards, in the order of their numbers.
    pub fn shard_ids(self, scheme: ErasureScheme) -> impl ExactSizeIterator<Item = Self> + Clone {
        (0..scheme.total_shards()).map(move |number| self.shard_id(scheme, number))
    }

    /// Decodes the id as a shard id. Returns `None` unless it identifies a shard of a known erasure coding scheme.
    pub fn as_shard(self) -> Option<ShardIdParts> {
        let scheme = ErasureScheme::from_number((self.index.checked_sub(SHARD_FLAG)? >> SCHEME_SHIFT) as u8)?;
        let chunk = Self { blob: self.blob, index: (self.index >> CHUNK_INDEX_SHIFT) & CHUNK_INDEX_MASK };
        let number = (self.index & SHARD_NUMBER_MASK) as usize;
        (number < scheme.total_shards()).then_some(ShardIdParts { chunk_id: chunk, scheme, number })
    }

    /// The chunk that this shard belongs to. Any other id is returned unchanged.
    pub fn whole_chunk_id(self) -> Self {
        self.as_shard().map_or(self, |shard| shard.chunk_id)
    }
}

impl fmt::Display for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}/{}", self.blob, self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_ids_are_stable_and_decode_to_their_parts() {
        let id = |index| ChunkId { blob: 7, index };
        for (scheme, chunk_index, number, shard_id_index) in [
            (ErasureScheme::FivePlusFour, 0, 0, 0x9000_0000),
            (ErasureScheme::NinePlusSix, 3, 14, 0xa000_006e),
            (ErasureScheme::FourPlusTwo, CHUNK_INDEX_MASK, 5, 0xbfff_ffe5),
        ] {
            assert_eq!(id(chunk_index).shard_id(scheme, number), id(shard_id_index));
            assert_eq!(id(shard_id_index).as_shard(), Some(ShardIdParts { chunk_id: id(chunk_index), scheme, number }));
            assert!(id(shard_id_index).shard_ids(scheme).eq(id(chunk_index).shard_ids(scheme)));
        }

        for index in [0, 0x1000_0000, 0x8000_0000, 0x9000_0009, u32::MAX] {
            assert_eq!((id(index).as_shard(), id(index).whole_chunk_id()), (None, id(index)));
        }
    }
}
