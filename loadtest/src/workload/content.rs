//! Object content that is generated from the object's key and a version number, which the test chooses and which is not
//! an S3 version id. The content is generated while it is sent and checked while it is received, so it is never held in
//! memory.
//!
//! Every 8 bytes depend on the key, the version and their offset, so bytes of another object, version or position are
//! always recognised as wrong.

use sha2::{Digest, Sha256};

/// The bytes of one version of one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectContent {
    seed: u64,
    length: u64,
}

/// A difference between received and expected bytes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ContentMismatch {
    #[error("the byte at offset {offset} is wrong")]
    Byte { offset: u64 },
    #[error("the object has {received} bytes instead of {expected}")]
    Length { expected: u64, received: u64 },
}

impl ObjectContent {
    /// The content of `version` of `key`, with `length` bytes.
    pub fn new(key: &str, version: u64, length: u64) -> Self {
        let digest = Sha256::new().chain_update(version.to_le_bytes()).chain_update(key).finalize();
        let mut seed = [0; 8];
        seed.copy_from_slice(&digest[..8]);
        Self { seed: u64::from_le_bytes(seed), length }
    }

    /// Like [`Self::new`], with a length that a reader can compute too: `choose_length` receives random bits that are
    /// derived from the key and the version.
    pub fn with_random_length(key: &str, version: u64, choose_length: impl FnOnce(u64) -> u64) -> Self {
        let empty = Self::new(key, version, 0);
        Self { length: choose_length(u64::from_le_bytes(empty.word(0))), ..empty }
    }

    /// Length in bytes.
    pub fn len(&self) -> u64 {
        self.length
    }

    /// Whether the content has no bytes.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Fills `out` with the bytes from `offset` on, regardless of the content's length.
    pub fn fill(&self, offset: u64, out: &mut [u8]) {
        let (head, body) = out.split_at_mut(bytes_to_alignment(offset).min(out.len()));
        if !head.is_empty() {
            let relative_offset = (offset % 8) as usize;
            head.copy_from_slice(&self.word(offset / 8)[relative_offset..relative_offset + head.len()]);
        }

        let mut index = (offset + head.len() as u64) / 8;
        let (words, tail) = body.as_chunks_mut::<8>();
        for word in words {
            *word = self.word(index);
            index += 1;
        }

        let tail_len = tail.len();
        tail.copy_from_slice(&self.word(index)[..tail_len]);
    }

    /// Compares `received`, which starts at `offset`, with the expected bytes.
    ///
    /// # Errors
    /// Returns [`ContentMismatch::Byte`] with the offset of the first wrong byte, or [`ContentMismatch::Length`] if the
    /// bytes continue past the end.
    pub fn check(&self, offset: u64, received: &[u8]) -> Result<(), ContentMismatch> {
        let end = offset + received.len() as u64;
        if end > self.length {
            return Err(ContentMismatch::Length { expected: self.length, received: end });
        }

        let mut expected = [0; 4096];
        for (index, block) in received.chunks(expected.len()).enumerate() {
            let start = offset + (index * expected.len()) as u64;
            self.fill(start, &mut expected[..block.len()]);
            if block != &expected[..block.len()] {
                let relative_offset = block.iter().zip(&expected).take_while(|(a, b)| a == b).count();
                return Err(ContentMismatch::Byte { offset: start + relative_offset as u64 });
            }
        }

        Ok(())
    }

    /// The SplitMix64 output at position `index`.
    fn word(&self, index: u64) -> [u8; 8] {
        let mut z = self.seed.wrapping_add(index.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (z ^ (z >> 31)).to_le_bytes()
    }
}

fn bytes_to_alignment(offset: u64) -> usize {
    ((8 - offset % 8) % 8) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn all_bytes(content: &ObjectContent) -> Vec<u8> {
        let mut bytes = vec![0; content.len() as usize];
        content.fill(0, &mut bytes);
        bytes
    }

    proptest! {
        #[test]
        fn any_range_matches_full_content(offset in 0_usize..5000, length in 0_usize..5000) {
            let content = ObjectContent::new("a/key", 3, 10_000);
            let mut range_bytes = vec![0; length];
            content.fill(offset as u64, &mut range_bytes);
            prop_assert_eq!(&range_bytes[..], &all_bytes(&content)[offset..offset + length]);
            prop_assert_eq!(content.check(offset as u64, &range_bytes), Ok(()));
        }

        #[test]
        fn corrupt_byte_is_reported_at_its_offset(position in 0_usize..10_000, flip in 1_u8..) {
            let content = ObjectContent::new("a/key", 3, 10_000);
            let mut bytes = all_bytes(&content);
            bytes[position] ^= flip;
            prop_assert_eq!(content.check(0, &bytes), Err(ContentMismatch::Byte { offset: position as u64 }));
        }
    }

    #[test]
    fn content_differs_by_version_and_key() {
        let bytes = all_bytes(&ObjectContent::new("k", 1, 64));
        for other in [ObjectContent::new("k", 2, 64), ObjectContent::new("l", 1, 64)] {
            assert_eq!(other.check(0, &bytes), Err(ContentMismatch::Byte { offset: 0 }));
        }
    }

    #[test]
    fn too_many_bytes_are_a_mismatch() {
        let content = ObjectContent::new("k", 1, 4);
        assert_eq!(content.check(0, &[0; 5]), Err(ContentMismatch::Length { expected: 4, received: 5 }));
    }
}
