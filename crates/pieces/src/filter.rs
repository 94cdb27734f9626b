//! A Bloom filter of the fingerprints (hashes of pieces) in an account's deduplication index. The false positive rate
//! is about 1 in 1,700.

use crate::Fingerprint;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const BYTES_PER_FINGERPRINT: usize = 2;
const BYTES_MIN: usize = 64;
const HASH_COUNT: u64 = 8;

/// The default filter has no bits and matches every fingerprint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BloomFilter(Bytes);

impl BloomFilter {
    /// Builds a filter from these [fingerprint prefixes](Fingerprint::prefix).
    pub fn from_prefixes(prefixes: &[u64]) -> Self {
        let len = (prefixes.len() * BYTES_PER_FINGERPRINT).max(BYTES_MIN);
        let mut bits = vec![0; len];
        for (byte, mask) in prefixes.iter().flat_map(|prefix| bit_positions(*prefix, len)) {
            bits[byte] |= mask;
        }
        Self(bits.into())
    }

    /// Whether the piece may be in the index. Only about one stored piece in eight is indexed, so callers should also
    /// ask the server about the piece's neighbours.
    pub fn may_contain(&self, fingerprint: Fingerprint) -> bool {
        self.0.is_empty()
            || bit_positions(fingerprint.prefix(), self.0.len()).all(|(byte, mask)| self.0[byte] & mask != 0)
    }
}

/// Returns the byte index and bit mask of each bit that represents a fingerprint prefix. The prefix is already a hash,
/// so its two halves are used for double hashing.
fn bit_positions(prefix: u64, len: usize) -> impl Iterator<Item = (usize, u8)> {
    let first = prefix >> 32;
    let step = (prefix & 0xffff_ffff) | 1;
    let bits = (0..HASH_COUNT).map(move |i| (first + i * step) % (len as u64 * 8));
    bits.map(|bit| (usize::try_from(bit / 8).expect("the index is less than `len`, which is a usize"), 1 << (bit % 8)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FingerprintKey;

    #[test]
    fn filter_matches_all_members_with_few_false_positives() {
        let fingerprints: Vec<_> =
            (0..21_000u32).map(|n| FingerprintKey([7; 32]).fingerprint(&n.to_be_bytes())).collect();
        let (indexed, others) = fingerprints.split_at(1_000);
        let filter =
            BloomFilter::from_prefixes(&indexed.iter().map(|fingerprint| fingerprint.prefix()).collect::<Vec<_>>());
        assert!(indexed.iter().all(|fingerprint| filter.may_contain(*fingerprint)));
        assert!(others.iter().filter(|other| filter.may_contain(**other)).count() < 40);
        assert!(
            BloomFilter::default().may_contain(fingerprints[0])
                && !BloomFilter::from_prefixes(&[]).may_contain(fingerprints[0])
        );
    }
}
