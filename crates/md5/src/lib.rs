//! MD5 for ETags.
//!
//! One stream cannot be parallelised, but [`LANES`] streams can be hashed side by side in one vector, which takes about
//! 1.5 times as long as one of them alone. The vector instructions are chosen at run time.

mod compress;

pub use compress::LANES;

use compress::{BLOCK_BYTES, Block, State};
use fearless_simd::Level;

/// The running hash of one stream.
#[derive(Debug, Clone)]
pub struct Md5 {
    state: State,
    /// Bytes added so far.
    len: u64,
    /// A buffer that starts with the bytes after the last complete block.
    partial_block: Block,
}

impl Default for Md5 {
    fn default() -> Self {
        Self { state: [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476], len: 0, partial_block: [0; BLOCK_BYTES] }
    }
}

impl Md5 {
    /// Adds bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        let blocks = self.buffer_partial_blocks(bytes);
        compress::compress_one_stream(&mut self.state, blocks);
    }

    /// The hash of all bytes added.
    pub fn finish(mut self) -> [u8; 16] {
        let bit_length = self.len.wrapping_mul(8).to_le_bytes();
        self.update(&[0x80]);
        let padding_len = (2 * BLOCK_BYTES - bit_length.len() - self.partial_block_len()) % BLOCK_BYTES;
        self.update(&[0; BLOCK_BYTES][..padding_len]);
        self.update(&bit_length);
        std::array::from_fn(|i| self.state[i / 4].to_le_bytes()[i % 4])
    }

    fn partial_block_len(&self) -> usize {
        (self.len % BLOCK_BYTES as u64) as usize
    }

    /// Completes and compresses the partial block, and buffers the trailing bytes. Returns the complete blocks in
    /// between, which the caller must compress.
    fn buffer_partial_blocks<'a>(&mut self, mut bytes: &'a [u8]) -> &'a [Block] {
        let buffered_len = self.partial_block_len();
        self.len += bytes.len() as u64;
        if buffered_len > 0 {
            let completing_bytes;
            (completing_bytes, bytes) = bytes.split_at(bytes.len().min(BLOCK_BYTES - buffered_len));
            self.partial_block[buffered_len..][..completing_bytes.len()].copy_from_slice(completing_bytes);
            if buffered_len + completing_bytes.len() == BLOCK_BYTES {
                compress::compress_one_stream(&mut self.state, &[self.partial_block]);
            }
        }

        let (blocks, rest) = bytes.as_chunks();
        self.partial_block[..rest.len()].copy_from_slice(rest);
        blocks
    }
}

/// Adds bytes to each of several streams. Fastest with [`LANES`] streams that each get the same number of bytes.
pub fn update_all<'a>(streams: impl IntoIterator<Item = (&'a mut Md5, &'a [u8])>) {
    update_all_with(Level::new(), streams);
}

fn update_all_with<'a>(level: Level, streams: impl IntoIterator<Item = (&'a mut Md5, &'a [u8])>) {
    let mut remaining: Vec<_> =
        streams.into_iter().map(|(md5, bytes)| (md5.buffer_partial_blocks(bytes), &mut md5.state)).collect();
    loop {
        remaining.retain(|(blocks, _)| !blocks.is_empty());
        let used_lanes = remaining.len().min(LANES);
        match &mut remaining[..used_lanes] {
            [] => return,
            [(blocks, state)] => return compress::compress_one_stream(state, blocks),
            lanes => {
                let common_blocks = lanes.iter().map(|(blocks, _)| blocks.len()).min().unwrap_or(0);
                // Unused lanes duplicate the stream of another lane.
                let mut states = std::array::from_fn(|lane| *lanes[lane % used_lanes].1);
                compress::compress_streams(
                    level,
                    &mut states,
                    std::array::from_fn(|lane| &lanes[lane % used_lanes].0[..common_blocks]),
                );

                for ((blocks, state), new_state) in lanes.iter_mut().zip(states) {
                    (*blocks, **state) = (&blocks[common_blocks..], new_state);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use md5::Digest as _;
    use proptest::{collection::vec, prelude::*};

    #[test]
    fn hash_matches_reference_for_every_length_up_to_four_blocks() {
        let bytes: Vec<u8> = (0..=255).collect();
        for len in 0..=bytes.len() {
            let mut md5 = Md5::default();
            md5.update(&bytes[..len]);
            assert_eq!(md5.finish()[..], md5::Md5::digest(&bytes[..len])[..], "{len} bytes");
        }
    }

    proptest! {
        #[test]
        fn every_lane_has_the_hash_of_another_implementation(streams in vec(vec(vec(any::<u8>(), 0..400), 3), 0..2 * LANES + 2)) {
            for level in [Level::new(), Level::baseline()] {
                let mut hashers = vec![Md5::default(); streams.len()];
                for piece in 0..3 {
                    update_all_with(level, hashers.iter_mut().zip(streams.iter().map(|pieces| &pieces[piece][..])));
                }
                for (md5, pieces) in hashers.into_iter().zip(&streams) {
                    prop_assert_eq!(md5.finish(), <[u8; 16]>::from(md5::Md5::digest(pieces.concat())));
                }
            }
        }
    }
}
