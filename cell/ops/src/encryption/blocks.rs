//! Encrypts chunks and inline bodies in blocks of 64 KiB, with AES-256-GCM. Pure.
//!
//! ```text
//! stored = block │ tag │ block │ tag │ … │ last block, perhaps shorter │ tag
//! key    = HKDF(the object's key, "blob", blob id)
//! nonce  = 0000 │ number of the chunk │ number of the block in it           (big-endian)
//! AAD    = blob id │ nonce │ 1 for the last block of the blob, else 0
//! ```
//!
//! Invariant: no nonce is used twice with one key, because a blob is written once and its id is never used again. A block decrypts only at its own
//! place in its own blob, and a blob that was cut short has no last block. Only this file knows where a plain byte lies in the ciphertext.

use super::{NotAuthentic, Secret};
use bulkhead_cell_index::{
    encryption::{BLOCK_BYTES, TAG_BYTES, stored_bytes},
    record::BlobId,
};
use bytes::{Buf as _, Bytes, BytesMut};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use std::ops::Range;

const BLOCK: usize = BLOCK_BYTES as usize;
const TAG: usize = TAG_BYTES as usize;
const STORED_BLOCK: usize = BLOCK + TAG;

/// A chunk of a blob. An inline body is the only chunk of its blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkPlace {
    pub index: u32,
    /// Its plain bytes.
    pub len: u32,
    pub is_last: bool,
}

impl ChunkPlace {
    /// The only chunk of a blob.
    pub fn only(len: u32) -> Self {
        Self { index: 0, len, is_last: true }
    }

    /// The stored bytes that are needed for these plain ones: whole blocks with their tags.
    pub fn stored_range(&self, plain: &Range<u32>) -> Range<u32> {
        let blocks = self.blocks_around(plain);
        stored_bytes(blocks.start)..stored_bytes(blocks.end)
    }

    /// The plain bytes of the blocks that `plain` touches.
    fn blocks_around(&self, plain: &Range<u32>) -> Range<u32> {
        plain.start / BLOCK_BYTES * BLOCK_BYTES..plain.end.next_multiple_of(BLOCK_BYTES).min(self.len)
    }
}

/// Encrypts and decrypts one blob.
pub struct BlobCipher {
    key: LessSafeKey,
    blob: [u8; 16],
}

impl BlobCipher {
    pub fn new(secret: &Secret, blob: BlobId) -> Self {
        let blob = u128::from(blob).to_be_bytes();
        let key = UnboundKey::new(&AES_256_GCM, &secret.derive_bytes::<32>("blob", &blob)).expect("a key of 32 bytes");
        Self { key: LessSafeKey::new(key), blob }
    }

    /// The stored form of a chunk, which has `chunk.len` bytes.
    pub fn encrypt(&self, chunk: ChunkPlace, plain: &[u8]) -> Vec<u8> {
        let mut stored = Vec::with_capacity(stored_bytes(chunk.len) as usize);
        for (number, block) in (0..).zip(plain.chunks(BLOCK)) {
            let at = stored.len();
            let (nonce, aad) = self.of_block(chunk, number);
            stored.extend_from_slice(block);
            let tag = self.key.seal_in_place_separate_tag(nonce, aad, &mut stored[at..]).expect("far below 64 GiB");
            stored.extend_from_slice(tag.as_ref());
        }
        stored
    }

    /// Bytes `range` of a chunk, from the bytes that [`ChunkPlace::stored_range`] names. Decrypts in place if nobody shares `stored`.
    ///
    /// # Errors
    /// When `stored` is anything but those blocks of this blob.
    pub fn decrypt(&self, chunk: ChunkPlace, range: &Range<u32>, stored: Bytes) -> Result<Bytes, NotAuthentic> {
        if range.end > chunk.len || stored.len() != chunk.stored_range(range).len() {
            return Err(NotAuthentic);
        }
        let blocks = chunk.blocks_around(range);
        let mut buffer = BytesMut::from(stored);
        for (passed, number) in (blocks.start / BLOCK_BYTES..blocks.end.div_ceil(BLOCK_BYTES)).enumerate() {
            let (nonce, aad) = self.of_block(chunk, number);
            let end = ((passed + 1) * (BLOCK + TAG)).min(buffer.len());
            // The plain block moves forward, over the tags of the blocks before it.
            let window = &mut buffer[passed * BLOCK..end];
            self.key.open_within(nonce, aad, window, passed * TAG..).map_err(|_| NotAuthentic)?;
        }
        let start = (range.start - blocks.start) as usize;
        Ok(buffer.freeze().slice(start..start + range.len()))
    }

    /// Like [`Self::decrypt`], for stored bytes in consecutive parts of any lengths.
    ///
    /// # Errors
    /// As [`Self::decrypt`].
    pub fn decrypt_parts(
        &self,
        chunk: ChunkPlace,
        range: &Range<u32>,
        stored: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, NotAuthentic> {
        let len: usize = stored.iter().map(Bytes::len).sum();
        if range.end > chunk.len || len != chunk.stored_range(range).len() {
            return Err(NotAuthentic);
        }
        let mut start = range.start;
        let decrypt = |run: Bytes| {
            let blocks = run.len().div_ceil(STORED_BLOCK) as u32;
            let plain = start..range.end.min((start / BLOCK_BYTES + blocks) * BLOCK_BYTES);
            start = plain.end;
            self.decrypt(chunk, &plain, run)
        };
        whole_blocks(stored, len).into_iter().map(decrypt).collect()
    }

    fn of_block(&self, chunk: ChunkPlace, number: u32) -> (Nonce, Aad<[u8; 29]>) {
        let mut nonce = [0; NONCE_LEN];
        nonce[4..8].copy_from_slice(&chunk.index.to_be_bytes());
        nonce[8..].copy_from_slice(&number.to_be_bytes());
        let mut aad = [0; 29];
        aad[..16].copy_from_slice(&self.blob);
        aad[16..28].copy_from_slice(&nonce);
        aad[28] = u8::from(chunk.is_last && number + 1 == chunk.len.div_ceil(BLOCK_BYTES));
        (Nonce::assume_unique_for_key(nonce), Aad::from(aad))
    }
}

/// Regroups parts with a total of `len` bytes, so that no block spans two of them.
fn whole_blocks(parts: Vec<Bytes>, len: usize) -> Vec<Bytes> {
    if parts.len() <= 1 {
        return parts;
    }
    // The block at each boundary is copied, and then takes memory twice. Allows that for one block in eight.
    if parts.len() - 1 > len / (8 * STORED_BLOCK) {
        return vec![Bytes::from(parts.concat())];
    }
    let mut runs = Vec::new();
    let mut block = Vec::<u8>::new();
    for mut part in parts {
        if !block.is_empty() {
            let taken = part.len().min(STORED_BLOCK - block.len());
            block.reserve_exact(taken);
            block.extend_from_slice(&part[..taken]);
            part.advance(taken);
        }
        if block.len() == STORED_BLOCK {
            runs.push(Bytes::from(std::mem::take(&mut block)));
        }
        let whole = part.len() / STORED_BLOCK * STORED_BLOCK;
        block.extend_from_slice(&part[whole..]);
        part.truncate(whole);
        runs.push(part);
    }
    runs.push(Bytes::from(block));
    runs.retain(|run| !run.is_empty());
    runs
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::record::UploadEpoch;
    use proptest::prelude::*;
    use std::collections::HashSet;

    fn cipher(number: u64) -> BlobCipher {
        BlobCipher::new(&Secret::new([7; 32]), BlobId { epoch: UploadEpoch(3), number })
    }

    fn content(len: u32) -> Vec<u8> {
        (0..len).map(|at| (at % 251) as u8).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn any_range_has_the_plain_bytes_at_its_plain_offsets(
            (blocks, more) in (0_u32..4, prop::sample::select(vec![1, 15, 16, 17, BLOCK_BYTES - 1, BLOCK_BYTES])),
            (from, to) in (any::<prop::sample::Index>(), any::<prop::sample::Index>()),
            is_last: bool,
        ) {
            let chunk = ChunkPlace { index: 2, len: blocks * BLOCK_BYTES + more, is_last };
            let plain = content(chunk.len);
            let stored = Bytes::from(cipher(1).encrypt(chunk, &plain));
            prop_assert_eq!(stored.len(), stored_bytes(chunk.len) as usize);
            let start = from.index(plain.len());
            let end = start + 1 + to.index(plain.len() - start);
            for (start, end) in [(start, end), (0, plain.len()), (start, plain.len())] {
                let range = start as u32..end as u32;
                let needed = chunk.stored_range(&range);
                let read = cipher(1).decrypt(chunk, &range, stored.slice(needed.start as usize..needed.end as usize));
                prop_assert!(read.is_ok_and(|read| read == plain[start..end]), "{:?} of {:?}", range, chunk);
            }
        }
    }

    #[test]
    fn parts_are_decrypted_in_place_wherever_they_are_cut() {
        let chunk = ChunkPlace::only(18 * BLOCK_BYTES + 9);
        let plain = content(chunk.len);
        let range = BLOCK_BYTES + 3..chunk.len - 2;
        let stored = cipher(1).encrypt(chunk, &plain).split_off(STORED_BLOCK);
        let edge = 2 * STORED_BLOCK;
        let len = stored.len();
        for (first, second) in [(edge, 2 * edge), (edge - 1, edge + 1), (edge + 1, edge + 2), (edge + 5, len - 1)] {
            let parts = [0..first, first..second, second..len].map(|part| Bytes::copy_from_slice(&stored[part]));
            assert!(cipher(1).decrypt_parts(chunk, &range, parts[..2].to_vec()).is_err(), "a part is missing");
            let address = parts[0][3..].as_ptr();
            let read = cipher(1).decrypt_parts(chunk, &range, parts.into()).expect("authentic");
            assert!(read.concat() == plain[BLOCK + 3..plain.len() - 2], "cut at {first} and {second}");
            assert_eq!(read[0].as_ptr(), address);
        }
        assert_eq!(whole_blocks(vec![Bytes::from(vec![0_u8; edge + 1]); 2], 2 * edge + 2).len(), 1, "short parts");
    }

    #[test]
    fn equal_blocks_never_have_equal_ciphertext() {
        let plain = vec![0; 3 * BLOCK];
        let mut seen = HashSet::new();
        for (blob, index) in [(1, 0), (1, 1), (1, 2), (2, 0)] {
            let stored = cipher(blob).encrypt(ChunkPlace { index, len: 3 * BLOCK_BYTES, is_last: false }, &plain);
            for block in stored.chunks(BLOCK + TAG) {
                assert!(seen.insert(block[..32].to_vec()), "a nonce is used twice: blob {blob}, chunk {index}");
            }
        }
    }

    #[test]
    fn a_block_decrypts_only_at_its_own_place() {
        let chunk = ChunkPlace { index: 1, len: 2 * BLOCK_BYTES, is_last: false };
        let stored = Bytes::from(cipher(1).encrypt(chunk, &content(chunk.len)));
        let all = 0..chunk.len;
        assert!(cipher(1).decrypt(chunk, &all, stored.clone()).is_ok());
        assert_eq!(cipher(2).decrypt(chunk, &all, stored.clone()), Err(NotAuthentic), "of another object");
        assert_eq!(cipher(1).decrypt(ChunkPlace { index: 0, ..chunk }, &all, stored.clone()), Err(NotAuthentic));
        let swapped = [&stored[BLOCK + TAG..], &stored[..BLOCK + TAG]].concat();
        assert_eq!(cipher(1).decrypt(chunk, &all, swapped.into()), Err(NotAuthentic));
        let mut flipped = stored.to_vec();
        flipped[BLOCK + TAG + 5] ^= 1;
        assert_eq!(cipher(1).decrypt(chunk, &all, flipped.into()), Err(NotAuthentic));
    }

    #[test]
    fn a_blob_that_was_cut_short_does_not_decrypt() {
        let whole = ChunkPlace::only(2 * BLOCK_BYTES);
        let stored = Bytes::from(cipher(1).encrypt(whole, &content(whole.len)));
        let first = stored.slice(..BLOCK + TAG);
        assert_eq!(cipher(1).decrypt(whole, &(0..whole.len), first.clone()), Err(NotAuthentic));
        // Also if the index says that the blob ends there.
        assert_eq!(cipher(1).decrypt(ChunkPlace::only(BLOCK_BYTES), &(0..BLOCK_BYTES), first), Err(NotAuthentic));
        let not_last = Bytes::from(cipher(1).encrypt(ChunkPlace { is_last: false, ..whole }, &content(whole.len)));
        assert_eq!(cipher(1).decrypt(whole, &(0..whole.len), not_last), Err(NotAuthentic));
    }

    /// These bytes were computed with another implementation of HKDF and AES-GCM, from the description at the top of this file.
    #[test]
    fn ciphertext_has_the_bytes_it_was_released_with() {
        assert_eq!(
            hex::encode(cipher(300).encrypt(ChunkPlace::only(8), b"Bulkhead")),
            "1942f26af86155959c4a1dd4517abdf475f84be600b549f6"
        );
        let stored =
            cipher(300).encrypt(ChunkPlace { index: 5, len: BLOCK_BYTES + 1, is_last: false }, &[1; BLOCK + 1]);
        assert_eq!(hex::encode(&stored[BLOCK..]), "0a14c50e3f558eaf844d2fe19140248c4b2e76965b42e8b83272f3a198354d2314");
    }
}
