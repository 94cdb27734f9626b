//! Encrypts chunks and inline bodies in blocks of 64 KiB, with AES-256-GCM. This module performs no I/O.
//!
//! ```text
//! stored = block │ tag │ block │ tag │ … │ last block, perhaps shorter │ tag
//! key    = HKDF(the object's key, "blob", blob id)
//! nonce  = 0000 │ number of the chunk │ number of the block in it (big-endian)
//! AAD    = blob id │ nonce │ 1 for the last block of the blob, else 0
//! ```
//!
//! Invariant: no nonce is used twice with one key, because a blob is written once and its id is never reused. A block
//! decrypts only at its original position in its original blob, and a truncated blob has no last block. Only this file
//! knows how plaintext offsets map to ciphertext offsets.

use super::{DecryptionError, Secret};
use bulkhead_cell_index::{
    encryption::{BLOCK_BYTES, TAG_BYTES, encrypted_size},
    record::BlobId,
};
use bytes::{Buf as _, Bytes, BytesMut};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use std::ops::Range;

const BLOCK_LEN: usize = BLOCK_BYTES as usize;
const TAG_LEN: usize = TAG_BYTES as usize;
const STORED_BLOCK_LEN: usize = BLOCK_LEN + TAG_LEN;

/// The position and length of a chunk within its blob. An inline body is the only chunk of its blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkPosition {
    pub index: u32,
    /// The plaintext length in bytes.
    pub len: u32,
    pub is_last: bool,
}

impl ChunkPosition {
    /// Describes the only chunk of a blob.
    pub fn only_chunk(len: u32) -> Self {
        Self { index: 0, len, is_last: true }
    }

    /// Returns the range of stored bytes needed to decrypt the range `plaintext`: complete blocks with their tags.
    pub fn stored_range(&self, plaintext: &Range<u32>) -> Range<u32> {
        let blocks = self.block_aligned_range(plaintext);
        encrypted_size(blocks.start)..encrypted_size(blocks.end)
    }

    /// Returns the plaintext range of the blocks that overlap `plaintext`.
    fn block_aligned_range(&self, plaintext: &Range<u32>) -> Range<u32> {
        plaintext.start / BLOCK_BYTES * BLOCK_BYTES..plaintext.end.next_multiple_of(BLOCK_BYTES).min(self.len)
    }
}

/// Encrypts and decrypts one blob.
pub struct BlobCipher {
    key: LessSafeKey,
    blob_id: [u8; 16],
}

impl BlobCipher {
    pub fn new(secret: &Secret, blob: BlobId) -> Self {
        let blob = u128::from(blob).to_be_bytes();
        let key = UnboundKey::new(&AES_256_GCM, &secret.derive_bytes::<32>("blob", &blob)).expect("a key of 32 bytes");
        Self { key: LessSafeKey::new(key), blob_id: blob }
    }

    /// Returns the stored form of a chunk. `plaintext` must have `chunk.len` bytes.
    pub fn encrypt(&self, chunk: ChunkPosition, plaintext: &[u8]) -> Vec<u8> {
        let mut stored = Vec::with_capacity(encrypted_size(chunk.len) as usize);
        for (block_number, block) in (0..).zip(plaintext.chunks(BLOCK_LEN)) {
            let offset = stored.len();
            let (nonce, aad) = self.nonce_and_aad(chunk, block_number);
            stored.extend_from_slice(block);
            let tag = self
                .key
                .seal_in_place_separate_tag(nonce, aad, &mut stored[offset..])
                .expect("a block is far below the AES-GCM limit of 64 GiB");
            stored.extend_from_slice(tag.as_ref());
        }

        stored
    }

    /// Decrypts `range` of a chunk from the stored bytes in [`ChunkPosition::stored_range`]. Decrypts in place if
    /// `stored` is not shared.
    ///
    /// # Errors
    /// Fails unless `stored` is exactly those blocks of this blob.
    pub fn decrypt(&self, chunk: ChunkPosition, range: &Range<u32>, stored: Bytes) -> Result<Bytes, DecryptionError> {
        if range.end > chunk.len || stored.len() != chunk.stored_range(range).len() {
            return Err(DecryptionError);
        }

        let blocks = chunk.block_aligned_range(range);
        let mut buffer = BytesMut::from(stored);
        for (decrypted_block_count, block_number) in
            (blocks.start / BLOCK_BYTES..blocks.end.div_ceil(BLOCK_BYTES)).enumerate()
        {
            let (nonce, aad) = self.nonce_and_aad(chunk, block_number);
            let end = ((decrypted_block_count + 1) * (BLOCK_LEN + TAG_LEN)).min(buffer.len());
            // Shift the decrypted block towards the start of the buffer, to close the gap that the authentication tags
            // of earlier blocks leave.
            let window = &mut buffer[decrypted_block_count * BLOCK_LEN..end];
            self.key.open_within(nonce, aad, window, decrypted_block_count * TAG_LEN..).map_err(|_| DecryptionError)?;
        }

        let start = (range.start - blocks.start) as usize;
        Ok(buffer.freeze().slice(start..start + range.len()))
    }

    /// Like [`Self::decrypt`], for stored bytes that are split across consecutive buffers of any length.
    ///
    /// # Errors
    /// Fails like [`Self::decrypt`].
    pub fn decrypt_buffers(
        &self,
        chunk: ChunkPosition,
        range: &Range<u32>,
        stored: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, DecryptionError> {
        let len: usize = stored.iter().map(Bytes::len).sum();
        if range.end > chunk.len || len != chunk.stored_range(range).len() {
            return Err(DecryptionError);
        }

        let mut start = range.start;
        let decrypt = |aligned_buffer: Bytes| {
            let block_count = aligned_buffer.len().div_ceil(STORED_BLOCK_LEN) as u32;
            let plaintext_range = start..range.end.min((start / BLOCK_BYTES + block_count) * BLOCK_BYTES);
            start = plaintext_range.end;
            self.decrypt(chunk, &plaintext_range, aligned_buffer)
        };

        regroup_by_block(stored, len).into_iter().map(decrypt).collect()
    }

    fn nonce_and_aad(&self, chunk: ChunkPosition, block_number: u32) -> (Nonce, Aad<[u8; 29]>) {
        let mut nonce = [0; NONCE_LEN];
        nonce[4..8].copy_from_slice(&chunk.index.to_be_bytes());
        nonce[8..].copy_from_slice(&block_number.to_be_bytes());
        let mut aad = [0; 29];
        aad[..16].copy_from_slice(&self.blob_id);
        aad[16..28].copy_from_slice(&nonce);
        aad[28] = u8::from(chunk.is_last && block_number + 1 == chunk.len.div_ceil(BLOCK_BYTES));
        (Nonce::assume_unique_for_key(nonce), Aad::from(aad))
    }
}

/// Regroups `buffers`, which total `len` bytes, so that no encrypted block is split across two of them.
fn regroup_by_block(buffers: Vec<Bytes>, len: usize) -> Vec<Bytes> {
    if buffers.len() <= 1 {
        return buffers;
    }

    // A block that straddles two buffers must be copied, and then occupies memory twice. If more than one block in
    // eight could be affected, copy everything into a single buffer instead.
    if buffers.len() - 1 > len / (8 * STORED_BLOCK_LEN) {
        return vec![Bytes::from(buffers.concat())];
    }

    let mut aligned_buffers = Vec::new();
    let mut straddling_block = Vec::<u8>::new();
    for mut buffer in buffers {
        if !straddling_block.is_empty() {
            let copy_len = buffer.len().min(STORED_BLOCK_LEN - straddling_block.len());
            straddling_block.reserve_exact(copy_len);
            straddling_block.extend_from_slice(&buffer[..copy_len]);
            buffer.advance(copy_len);
        }

        if straddling_block.len() == STORED_BLOCK_LEN {
            aligned_buffers.push(Bytes::from(std::mem::take(&mut straddling_block)));
        }

        let aligned_len = buffer.len() / STORED_BLOCK_LEN * STORED_BLOCK_LEN;
        straddling_block.extend_from_slice(&buffer[aligned_len..]);
        buffer.truncate(aligned_len);
        aligned_buffers.push(buffer);
    }

    aligned_buffers.push(Bytes::from(straddling_block));
    aligned_buffers.retain(|part| !part.is_empty());
    aligned_buffers
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::record::UploadEpoch;
    use proptest::prelude::*;
    use std::collections::HashSet;

    fn cipher(blob_number: u64) -> BlobCipher {
        BlobCipher::new(&Secret::new([7; 32]), BlobId { epoch: UploadEpoch(3), number: blob_number })
    }

    fn content(len: u32) -> Vec<u8> {
        (0..len).map(|offset| (offset % 251) as u8).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn any_range_decrypts_to_matching_plaintext(
            (blocks, extra_bytes) in (0_u32..4, prop::sample::select(vec![1, 15, 16, 17, BLOCK_BYTES - 1, BLOCK_BYTES])),
            (from, to) in (any::<prop::sample::Index>(), any::<prop::sample::Index>()),
            is_last: bool,
        ) {
            let chunk = ChunkPosition { index: 2, len: blocks * BLOCK_BYTES + extra_bytes, is_last };
            let plaintext = content(chunk.len);
            let stored = Bytes::from(cipher(1).encrypt(chunk, &plaintext));
            prop_assert_eq!(stored.len(), encrypted_size(chunk.len) as usize);
            let start = from.index(plaintext.len());
            let end = start + 1 + to.index(plaintext.len() - start);
            for (start, end) in [(start, end), (0, plaintext.len()), (start, plaintext.len())] {
                let range = start as u32..end as u32;
                let stored_range = chunk.stored_range(&range);
                let read = cipher(1).decrypt(chunk, &range, stored.slice(stored_range.start as usize..stored_range.end as usize));
                prop_assert!(read.is_ok_and(|read| read == plaintext[start..end]), "{:?} of {:?}", range, chunk);
            }
        }
    }

    #[test]
    fn buffers_decrypt_in_place_for_any_split() {
        let chunk = ChunkPosition::only_chunk(18 * BLOCK_BYTES + 9);
        let plaintext = content(chunk.len);
        let range = BLOCK_BYTES + 3..chunk.len - 2;
        let stored = cipher(1).encrypt(chunk, &plaintext).split_off(STORED_BLOCK_LEN);
        let block_boundary = 2 * STORED_BLOCK_LEN;
        let len = stored.len();

        for (first_split, second_split) in [
            (block_boundary, 2 * block_boundary),
            (block_boundary - 1, block_boundary + 1),
            (block_boundary + 1, block_boundary + 2),
            (block_boundary + 5, len - 1),
        ] {
            let buffers = [0..first_split, first_split..second_split, second_split..len]
                .map(|part| Bytes::copy_from_slice(&stored[part]));
            assert!(cipher(1).decrypt_buffers(chunk, &range, buffers[..2].to_vec()).is_err(), "a buffer is missing");
            let first_byte_address = buffers[0][3..].as_ptr();
            let decrypted = cipher(1).decrypt_buffers(chunk, &range, buffers.into()).expect("the ciphertext is intact");
            assert!(
                decrypted.concat() == plaintext[BLOCK_LEN + 3..plaintext.len() - 2],
                "cut at {first_split} and {second_split}"
            );
            assert_eq!(decrypted[0].as_ptr(), first_byte_address);
        }

        assert_eq!(
            regroup_by_block(vec![Bytes::from(vec![0_u8; block_boundary + 1]); 2], 2 * block_boundary + 2).len(),
            1,
            "short buffers are merged into one"
        );
    }

    #[test]
    fn equal_blocks_never_have_equal_ciphertext() {
        let plaintext = vec![0; 3 * BLOCK_LEN];
        let mut ciphertexts = HashSet::new();
        for (blob, index) in [(1, 0), (1, 1), (1, 2), (2, 0)] {
            let stored =
                cipher(blob).encrypt(ChunkPosition { index, len: 3 * BLOCK_BYTES, is_last: false }, &plaintext);
            for block in stored.chunks(BLOCK_LEN + TAG_LEN) {
                assert!(ciphertexts.insert(block[..32].to_vec()), "a nonce is used twice: blob {blob}, chunk {index}");
            }
        }
    }

    #[test]
    fn block_decrypts_only_at_its_original_position() {
        let chunk = ChunkPosition { index: 1, len: 2 * BLOCK_BYTES, is_last: false };
        let stored = Bytes::from(cipher(1).encrypt(chunk, &content(chunk.len)));
        let full_range = 0..chunk.len;
        assert!(cipher(1).decrypt(chunk, &full_range, stored.clone()).is_ok());
        assert_eq!(
            cipher(2).decrypt(chunk, &full_range, stored.clone()),
            Err(DecryptionError),
            "the block belongs to another blob"
        );

        assert_eq!(
            cipher(1).decrypt(ChunkPosition { index: 0, ..chunk }, &full_range, stored.clone()),
            Err(DecryptionError)
        );

        let swapped = [&stored[BLOCK_LEN + TAG_LEN..], &stored[..BLOCK_LEN + TAG_LEN]].concat();
        assert_eq!(cipher(1).decrypt(chunk, &full_range, swapped.into()), Err(DecryptionError));
        let mut flipped = stored.to_vec();
        flipped[BLOCK_LEN + TAG_LEN + 5] ^= 1;
        assert_eq!(cipher(1).decrypt(chunk, &full_range, flipped.into()), Err(DecryptionError));
    }

    #[test]
    fn truncated_blob_does_not_decrypt() {
        let full_chunk = ChunkPosition::only_chunk(2 * BLOCK_BYTES);
        let stored = Bytes::from(cipher(1).encrypt(full_chunk, &content(full_chunk.len)));
        let first_block = stored.slice(..BLOCK_LEN + TAG_LEN);
        assert_eq!(cipher(1).decrypt(full_chunk, &(0..full_chunk.len), first_block.clone()), Err(DecryptionError));

        // Decryption fails even if the blob's length in the cell's index is also shortened to match.
        assert_eq!(
            cipher(1).decrypt(ChunkPosition::only_chunk(BLOCK_BYTES), &(0..BLOCK_BYTES), first_block),
            Err(DecryptionError)
        );

        let stored_as_non_last_chunk =
            Bytes::from(cipher(1).encrypt(ChunkPosition { is_last: false, ..full_chunk }, &content(full_chunk.len)));
        assert_eq!(cipher(1).decrypt(full_chunk, &(0..full_chunk.len), stored_as_non_last_chunk), Err(DecryptionError));
    }

    /// The expected bytes were computed with an independent implementation of HKDF and AES-GCM, from the description at
    /// the top of this file.
    #[test]
    fn ciphertext_matches_released_format() {
        assert_eq!(
            hex::encode(cipher(300).encrypt(ChunkPosition::only_chunk(8), b"Bulkhead")),
            "1942f26af86155959c4a1dd4517abdf475f84be600b549f6"
        );

        let stored =
            cipher(300).encrypt(ChunkPosition { index: 5, len: BLOCK_BYTES + 1, is_last: false }, &[1; BLOCK_LEN + 1]);
        assert_eq!(
            hex::encode(&stored[BLOCK_LEN..]),
            "0a14c50e3f558eaf844d2fe19140248c4b2e76965b42e8b83272f3a198354d2314"
        );
    }
}
