//! Encodes a chunk into shards and decodes it again. The code does no I/O, and the layout is part of the on-disk
//! format. The *body* of a shard is the shard without its 12-byte trailer.
//!
//! ```text
//! shard = body │ chunk length │ CRC32C of the chunk │ trailer CRC     (4 bytes each, little-endian)
//! trailer CRC = CRC32C of: blob id (16 bytes) │ `index` of the shard's id │ chunk length
//!                          │ CRC32C of the chunk │ CRC32C of body
//! ```
//! The chunk is padded with zeros and cut into `k` consecutive bodies of equal length, where `k` is the number of data
//! shards. Parity bodies are a Reed-Solomon code over GF(2^8) with the polynomial 0x11d. The encoding matrix is the
//! Vandermonde matrix `V[r][c] = r^c` times the inverse of its first `k` rows.

use crate::{
    ChunkId,
    id::ShardIdParts,
    payload::{Payload, combine_crcs},
};
use bulkhead_model::erasure::ErasureScheme;
use bytes::Bytes;
use crc_fast::crc32_iscsi;
use rusty_erasure::{Coder, compat::reed_solomon_erasure_matrix};
use std::{collections::BTreeMap, sync::LazyLock};

const TRAILER_BYTES: u32 = 12;
/// Parity is verified in steps of this length, so that the decoded bytes stay in the CPU's cache.
const VERIFY_STEP_BYTES: usize = 32 << 10;

static CODERS: LazyLock<BTreeMap<ErasureScheme, Coder>> = LazyLock::new(|| {
    let coder = |scheme: ErasureScheme| {
        let matrix = reed_solomon_erasure_matrix(scheme.data_shards(), scheme.parity_shards());
        (scheme, matrix.and_then(rusty_erasure::coder).expect("every scheme has valid dimensions"))
    };
    ErasureScheme::ALL.map(coder).into()
});

/// The reason why a chunk cannot be decoded from its shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("too few shards are valid")]
    TooFewShards,
    #[error("the decoded bytes do not match the chunk's checksum")]
    ChecksumMismatch,
}

/// Identifies an erasure-coded chunk, and has the parameters needed to encode and decode its shards.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Stripe {
    pub chunk_id: ChunkId,
    pub scheme: ErasureScheme,
    /// The length of the whole chunk in bytes.
    pub chunk_len: u32,
}

/// The body of a shard that has been validated against its trailer.
pub(super) struct ShardBody {
    pub shard_number: usize,
    pub chunk_crc: u32,
    pub bytes: Bytes,
}

impl Stripe {
    pub(super) fn shard_id(self, number: usize) -> ChunkId {
        self.chunk_id.shard_id(self.scheme, number)
    }

    pub(super) fn shard_body_len(self) -> u32 {
        shard_len(self.scheme, self.chunk_len) - TRAILER_BYTES
    }

    pub(super) fn trailer(self, number: usize, chunk_crc: u32, body_crc: u32) -> Vec<u8> {
        let fields = [self.shard_id(number).index, self.chunk_len, chunk_crc, body_crc].map(u32::to_le_bytes);
        let trailer_crc = crc32_iscsi(&[self.chunk_id.blob.to_le_bytes().as_slice(), fields.as_flattened()].concat());
        [self.chunk_len, chunk_crc, trailer_crc].map(u32::to_le_bytes).concat()
    }

    /// Returns `None` unless `shard` is the intact shard `number` of this chunk.
    pub(super) fn validate_shard(self, number: usize, shard: &Payload) -> Option<ShardBody> {
        let (body, trailer) = shard.data().split_at_checked(self.shard_body_len() as usize)?;
        let chunk_crc = u32::from_le_bytes(trailer.get(4..8)?.try_into().ok()?);
        let is_valid = self.trailer(number, chunk_crc, shard.prefix_crc(body.len())) == trailer;
        is_valid.then(|| ShardBody { shard_number: number, chunk_crc, bytes: shard.data().slice(..body.len()) })
    }

    /// Decodes the chunk and verifies it against its checksum. Returns the chunk as consecutive parts, one for each
    /// data shard, without padding.
    pub(super) fn decode_parts(self, bodies: &[ShardBody]) -> Result<Vec<Bytes>, DecodeError> {
        let (chunk_crc, _) = most_common_chunk_crc(bodies).ok_or(DecodeError::TooFewShards)?;
        let mut present_bodies: Vec<Option<&[u8]>> = vec![None; self.scheme.total_shards()];
        let mut parts = vec![Bytes::new(); self.scheme.total_shards()];
        for body in bodies.iter().filter(|body| body.chunk_crc == chunk_crc) {
            present_bodies[body.shard_number] = Some(&body.bytes[..]);
            parts[body.shard_number] = body.bytes.clone();
        }

        let len = self.chunk_len as usize;
        let body_len = self.shard_body_len() as usize;
        let missing_shard_numbers: Vec<_> =
            (0..self.scheme.data_shards()).filter(|number| present_bodies[*number].is_none()).collect();
        for (number, body) in missing_shard_numbers.iter().zip(decode_missing_bodies(
            self.scheme,
            &present_bodies,
            &missing_shard_numbers,
            body_len,
        )?) {
            parts[*number] = body.into();
        }

        for (number, part) in parts.iter_mut().enumerate() {
            part.truncate(len.saturating_sub(number * body_len));
        }

        parts.retain(|part| !part.is_empty());
        if crc_of_parts(&parts) == chunk_crc { Ok(parts) } else { Err(DecodeError::ChecksumMismatch) }
    }

    fn for_chunk(id: ChunkId, scheme: ErasureScheme, chunk: &[u8]) -> Self {
        Self { chunk_id: id, scheme, chunk_len: u32::try_from(chunk.len()).expect("chunks are smaller than 4 GiB") }
    }

    fn encode(self, chunk: &[u8]) -> Vec<Payload> {
        let body_len = self.shard_body_len() as usize;
        let mut bodies = chunk.chunks(body_len);
        let padded_body = |_| {
            let mut shard = Vec::with_capacity(body_len + TRAILER_BYTES as usize);
            shard.extend_from_slice(bodies.next().unwrap_or_default());
            shard.resize(body_len, 0);
            shard
        };

        let mut shards: Vec<Vec<u8>> = (0..self.scheme.total_shards()).map(padded_body).collect();
        let (data, parity) = shards.split_at_mut(self.scheme.data_shards());
        let data: Vec<_> = data.iter().map(Vec::as_slice).collect();
        let mut parity: Vec<_> = parity.iter_mut().map(Vec::as_mut_slice).collect();
        CODERS[&self.scheme].encode(&data, &mut parity).expect("the bodies fit the scheme and have equal lengths");

        let chunk_crc = crc32_iscsi(chunk);
        let add_trailer =
            |(number, body)| Payload::with_trailer_and_crcs(body, |crc| self.trailer(number, chunk_crc, crc));
        shards.into_iter().enumerate().map(add_trailer).collect()
    }

    /// Whether the data shards hold `chunk`, and every trailer is valid and has the chunk's checksum.
    fn verify_data_shards(self, shards: &[Payload], chunk: &[u8]) -> bool {
        let mut crc = 0;
        for (shard, body) in shards.iter().zip(chunk.chunks(self.shard_body_len() as usize)) {
            if !shard.data().starts_with(body) {
                return false;
            }
            crc = combine_crcs(crc, shard.prefix_crc(body.len()), body.len());
        }

        (0..shards.len())
            .all(|number| self.validate_shard(number, &shards[number]).is_some_and(|body| body.chunk_crc == crc))
    }

    /// Checks the parity shards: omits as many data shards as there are parity shards, and returns whether decoding
    /// reproduces them.
    fn verify_parity_shards(self, shards: &[Payload]) -> bool {
        let body_len = self.shard_body_len() as usize;
        let omitted_shards = Vec::from_iter(0..self.scheme.parity_shards());
        (0..body_len).step_by(VERIFY_STEP_BYTES).all(|start| {
            let end = body_len.min(start + VERIFY_STEP_BYTES);
            let slices: Vec<&[u8]> = shards.iter().map(|shard| &shard.data()[start..end]).collect();
            let mut present_bodies: Vec<_> = slices.iter().copied().map(Some).collect();
            present_bodies[..omitted_shards.len()].fill(None);
            decode_missing_bodies(self.scheme, &present_bodies, &omitted_shards, end - start)
                .is_ok_and(|recovered| recovered == slices[..omitted_shards.len()])
        })
    }
}

/// Decodes the bodies of the shards in `missing_shard_numbers` from `present_bodies`, which all have `len` bytes.
fn decode_missing_bodies(
    scheme: ErasureScheme,
    present_bodies: &[Option<&[u8]>],
    missing_shard_numbers: &[usize],
    len: usize,
) -> Result<Vec<Vec<u8>>, DecodeError> {
    let mut bodies: Vec<_> = missing_shard_numbers.iter().map(|_| vec![0_u8; len]).collect();
    if !missing_shard_numbers.is_empty() {
        let mut output_buffers: Vec<_> = bodies.iter_mut().map(Vec::as_mut_slice).collect();
        // All lengths are equal, so a shortage of shards is the only possible error.
        CODERS[&scheme]
            .recover(present_bodies, missing_shard_numbers, &mut output_buffers)
            .map_err(|_| DecodeError::TooFewShards)?;
    }

    Ok(bodies)
}

/// Returns the CRC32C of the concatenation of `parts`.
pub(super) fn crc_of_parts(parts: &[Bytes]) -> u32 {
    parts.iter().fold(0, |crc_so_far, part| combine_crcs(crc_so_far, crc32_iscsi(part), part.len()))
}

/// Concatenates parts. A single part is not copied.
pub(crate) fn concat_parts(parts: &[Bytes]) -> Bytes {
    if let [part] = parts { part.clone() } else { Bytes::from(parts.concat()) }
}

/// Returns the chunk checksum that the most shards report, and the number of those shards.
pub(super) fn most_common_chunk_crc(bodies: &[ShardBody]) -> Option<(u32, usize)> {
    let occurrences = |crc: u32| bodies.iter().filter(|body| body.chunk_crc == crc).count();
    bodies.iter().map(|body| (body.chunk_crc, occurrences(body.chunk_crc))).max_by_key(|(_, occurrences)| *occurrences)
}

/// Returns whether `id` is a shard id and the trailer of `payload` does not match that id and the payload's content.
pub(crate) fn is_invalid_shard(id: ChunkId, payload: &Payload) -> bool {
    let Some(ShardIdParts { chunk_id: chunk, scheme, number }) = id.as_shard() else { return false };
    let trailer = payload.data().last_chunk::<{ TRAILER_BYTES as usize }>();
    let len = trailer.and_then(|trailer| trailer.first_chunk::<4>()).copied().map(u32::from_le_bytes);
    len.and_then(|len| Stripe { chunk_id: chunk, scheme, chunk_len: len }.validate_shard(number, payload)).is_none()
}

/// Returns the length in bytes of each shard of a chunk.
pub fn shard_len(scheme: ErasureScheme, chunk_len: u32) -> u32 {
    chunk_len.div_ceil(scheme.data_shards() as u32) + TRAILER_BYTES
}

/// Returns all shards of a chunk, in the order of their numbers.
///
/// # Panics
/// Panics if the chunk is empty or is 4 GiB or larger.
pub fn encode(id: ChunkId, scheme: ErasureScheme, chunk: &[u8]) -> Vec<Bytes> {
    Stripe::for_chunk(id, scheme, chunk).encode(chunk).iter().map(|shard| shard.data().clone()).collect()
}

/// Like [`encode`], but also compares the data shards with the chunk, and decodes it using every parity shard. Wrong
/// parity would otherwise be detected only after the full copies were freed.
///
/// # Errors
/// Fails only if the CPU, the memory or the library is faulty.
pub fn encode_verified(id: ChunkId, scheme: ErasureScheme, chunk: &[u8]) -> Result<Vec<Payload>, DecodeError> {
    let stripe = Stripe::for_chunk(id, scheme, chunk);
    let shards = stripe.encode(chunk);
    if stripe.verify_data_shards(&shards, chunk) && stripe.verify_parity_shards(&shards) {
        Ok(shards)
    } else {
        Err(DecodeError::ChecksumMismatch)
    }
}

/// Decodes a chunk of `len` bytes from numbered shards. Ignores shards that are damaged or belong to another chunk.
///
/// # Errors
/// Returns a [`DecodeError`] if too few shards are valid or the result does not match its checksum.
pub fn decode<'a>(
    id: ChunkId,
    scheme: ErasureScheme,
    len: u32,
    shards: impl Iterator<Item = (usize, &'a Bytes)>,
) -> Result<Bytes, DecodeError> {
    let stripe = Stripe { chunk_id: id, scheme, chunk_len: len };
    let bodies: Vec<_> = shards
        .filter_map(|(number, shard)| stripe.validate_shard(number, &Payload::with_crcs(shard.clone())))
        .collect();
    stripe.decode_parts(&bodies).map(|parts| concat_parts(&parts))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        format::record_bytes,
        tests::{chunk_data, chunk_id},
    };

    /// The expected values were computed from the description of the format, without the library.
    #[test]
    fn shard_format_matches_golden_file() {
        let chunk: Vec<_> = (0..10_007_u32).map(|i| (i * i % 251) as u8).collect();
        let mut lines = Vec::new();
        for scheme in ErasureScheme::ALL {
            // Also encode a long chunk, which is large enough to use the vector instructions. Only its trailers are
            // compared, because they contain checksums of the shard bodies.
            for (short_shard, long_shard) in
                encode(chunk_id(1), scheme, &chunk[..83]).iter().zip(encode(chunk_id(1), scheme, &chunk))
            {
                let trailer = &long_shard[long_shard.len() - TRAILER_BYTES as usize..];
                lines.push(format!("{} {} {}", scheme.number(), hex::encode(short_shard), hex::encode(trailer)));
            }
        }

        assert_eq!(lines, include_str!("golden_shards.txt").lines().collect::<Vec<_>>());
    }

    #[test]
    fn every_sufficient_set_of_shards_yields_the_chunk() {
        for (scheme, len) in ErasureScheme::ALL.into_iter().flat_map(|scheme| [1, 180, 1_001].map(|len| (scheme, len)))
        {
            let chunk = chunk_data(1, len);
            let shards = encode_verified(chunk_id(1), scheme, &chunk).expect("verified");
            let shards: Vec<_> = shards.iter().map(|shard| shard.data().clone()).collect();
            assert!(shards.iter().all(|shard| shard.len() == shard_len(scheme, len) as usize));
            for shard_mask in (0..1_u32 << scheme.total_shards())
                .filter(|shard_mask| shard_mask.count_ones() as usize == scheme.data_shards())
            {
                let selected_shards =
                    shards.iter().enumerate().filter(|(number, _)| shard_mask & (1_u32 << *number) != 0);
                assert_eq!(
                    decode(chunk_id(1), scheme, len, selected_shards.clone()),
                    Ok(chunk.clone()),
                    "{scheme}: {shard_mask:b}"
                );
                assert_eq!(decode(chunk_id(1), scheme, len, selected_shards.skip(1)), Err(DecodeError::TooFewShards));
            }
        }
    }

    #[test]
    fn wrong_shard_never_yields_wrong_bytes() {
        let scheme = ErasureScheme::FivePlusFour;
        let chunk = chunk_data(1, 500);
        let stripe = Stripe { chunk_id: chunk_id(1), scheme, chunk_len: 500 };
        let valid_shards = encode(chunk_id(1), scheme, &chunk);
        let decode_with = |bad_shard: &Bytes, valid_count: usize| {
            decode(chunk_id(1), scheme, 500, valid_shards.iter().enumerate().take(valid_count).chain([(8, bad_shard)]))
        };
        let mut flipped_shard = valid_shards[8].to_vec();
        flipped_shard[3] ^= 1;

        let flipped_shard_with_valid_trailer =
            [flipped_shard[..100].to_vec(), stripe.trailer(8, crc32_iscsi(&chunk), crc32_iscsi(&flipped_shard[..100]))]
                .concat();
        assert_eq!(decode_with(&Bytes::from(flipped_shard_with_valid_trailer), 4), Err(DecodeError::ChecksumMismatch));

        let other_blob_shard = encode(chunk_id(2), scheme, &chunk).remove(8);
        let shard_of_other_content = encode(chunk_id(1), scheme, &chunk_data(2, 500)).remove(8);
        for bad_shard in [
            Bytes::from(flipped_shard),
            valid_shards[7].clone(),
            valid_shards[8].slice(..105),
            other_blob_shard,
            shard_of_other_content,
        ] {
            assert_eq!(
                (decode_with(&bad_shard, 4), decode_with(&bad_shard, 5)),
                (Err(DecodeError::TooFewShards), Ok(chunk.clone()))
            );
        }
    }

    #[test]
    fn verification_finds_a_wrong_byte_in_any_new_shard() {
        let chunk = chunk_data(1, 5 * 70_000);
        let stripe = Stripe::for_chunk(chunk_id(1), ErasureScheme::FivePlusFour, &chunk);
        let valid_shards = encode_verified(stripe.chunk_id, stripe.scheme, &chunk).expect("verified");
        for (number, offset) in (0..9_usize).flat_map(|number| [(number, 0_usize), (number, 69_999)]) {
            let mut shards = valid_shards.clone();
            let mut body = valid_shards[number].data()[..70_000].to_vec();
            shards[number] = Payload::with_trailer_and_crcs(body.clone(), |crc| stripe.trailer(number, 0, crc));
            assert!(!stripe.verify_data_shards(&shards, &chunk), "the trailer has a wrong checksum of the chunk");
            body[offset] ^= 1;
            shards[number] =
                Payload::with_trailer_and_crcs(body, |crc| stripe.trailer(number, crc32_iscsi(&chunk), crc));
            assert_eq!(
                (stripe.verify_data_shards(&shards, &chunk), stripe.verify_parity_shards(&shards)),
                (number >= 5, false)
            );
        }
    }

    #[test]
    fn shards_of_large_chunk_take_less_than_1_84_times_its_size() {
        for plaintext_len in [512_u32 << 10, 1 << 20, 4 << 20, 16 << 20] {
            let encrypted_len = plaintext_len + plaintext_len / 4_096;
            assert!(
                9 * record_bytes(shard_len(ErasureScheme::FivePlusFour, encrypted_len)) * 100
                    < u64::from(plaintext_len) * 184
            );
        }
    }
}
