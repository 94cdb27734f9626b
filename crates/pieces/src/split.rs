//! Splits data into pieces, the content-defined units of deduplication, and computes their fingerprints. If either
//! algorithm changed, new uploads would no longer match stored data.

use fastcdc::v2020::{FastCDC, Normalization};
use serde::{Deserialize, Serialize};

/// The minimum size of a piece. Only the last piece of a stream can be smaller.
pub const PIECE_BYTES_MIN: usize = 16 << 10;
const PIECE_BYTES_TARGET: usize = 64 << 10;
pub const PIECE_BYTES_MAX: usize = 256 << 10;

/// Returns the pieces of `data`, in order. Unless `data` is the end of its stream, the last piece is omitted, and the
/// caller must prepend those bytes to the next data.
pub fn split_into_pieces(data: &[u8], is_end_of_stream: bool) -> impl Iterator<Item = &[u8]> {
    // Use FastCDC's normalization level 2. Level 1 finds too few boundaries in repetitive data such as database dumps.
    // With level 3, it takes too long after the start of a multipart upload's part until the boundaries match those of
    // the whole file again.
    FastCDC::with_level(data, PIECE_BYTES_MIN, PIECE_BYTES_TARGET, PIECE_BYTES_MAX, Normalization::Level2)
        .map(|piece| piece.offset..piece.offset + piece.length)
        .filter(move |piece| is_end_of_stream || piece.end < data.len())
        .map(|piece| &data[piece])
}

/// Returns whether the piece consists only of zeros. Such pieces are never stored.
pub fn is_all_zeros(piece: &[u8]) -> bool {
    piece.chunks(256).all(|block| block.iter().fold(0, |bits, byte| bits | byte) == 0)
}

/// The first 128 bits of a piece's keyed hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Fingerprint(pub [u8; 16]);

impl Fingerprint {
    pub fn from_hash(hash: &[u8; 32]) -> Self {
        Self(std::array::from_fn(|i| hash[i]))
    }

    /// The first 64 bits, under which the piece is indexed.
    pub fn prefix(self) -> u64 {
        u64::from_be_bytes(std::array::from_fn(|i| self.0[i]))
    }
}

/// The per-account key with which fingerprints are computed.
#[derive(Clone)]
pub struct FingerprintKey(pub [u8; 32]);

impl FingerprintKey {
    /// Returns the keyed BLAKE3 hash of a piece.
    pub fn hash(&self, piece: &[u8]) -> [u8; 32] {
        blake3::keyed_hash(&self.0, piece).into()
    }

    pub fn fingerprint(&self, piece: &[u8]) -> Fingerprint {
        Fingerprint::from_hash(&self.hash(piece))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data() -> Vec<u8> {
        let mut data = vec![0; 600_000];
        blake3::Hasher::new().finalize_xof().fill(&mut data);
        data
    }

    #[test]
    fn boundaries_and_fingerprints_match_golden_values() {
        let lengths: Vec<_> = split_into_pieces(&data(), true).map(<[u8]>::len).collect();
        let prefix = FingerprintKey([1; 32]).fingerprint(b"piece").prefix();
        assert_eq!(
            (lengths, prefix),
            (vec![32798, 86550, 67403, 69942, 97559, 90224, 66926, 19813, 68785], 15749859027517186652)
        );
    }

    #[test]
    fn boundaries_do_not_depend_on_how_the_data_arrives() {
        let data = data();
        for split in (0..data.len()).step_by(9_973) {
            let first: Vec<_> = split_into_pieces(&data[..split], false).collect();
            let rest = split_into_pieces(&data[first.concat().len()..], true);
            assert!(first.into_iter().chain(rest).eq(split_into_pieces(&data, true)), "split at {split}");
        }
    }
}
