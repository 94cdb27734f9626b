//! MD5 for ETags. Pure.
//!
//! One stream cannot be split, but [`LANES`] streams can be hashed side by side in one vector, which takes half as long again as one of them alone. The vector
//! instructions are chosen at run time.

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
    /// Begins with the bytes after the last whole block.
    partial: Block,
}

impl Default for Md5 {
    fn default() -> Self {
        Self { state: [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476], len: 0, partial: [0; BLOCK_BYTES] }
    }
}

impl Md5 {
    /// Adds bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        let blocks = self.take(bytes);
        compress::one(&mut self.state, blocks);
    }

    /// The hash of all bytes added.
    pub fn finish(mut self) -> [u8; 16] {
        let bits = self.len.wrapping_mul(8).to_le_bytes();
        self.update(&[0x80]);
        let zeros = (2 * BLOCK_BYTES - bits.len() - self.partial_bytes()) % BLOCK_BYTES;
        self.update(&[0; BLOCK_BYTES][..zeros]);
        self.update(&bits);
        std::array::from_fn(|at| self.state[at / 4].to_le_bytes()[at % 4])
    }

    fn partial_bytes(&self) -> usize {
        (self.len % BLOCK_BYTES as u64) as usize
    }

    /// Completes the partial block and keeps the next one. Returns the whole blocks in between, which the caller must compress.
    fn take<'a>(&mut self, mut bytes: &'a [u8]) -> &'a [Block] {
        let had = self.partial_bytes();
        self.len += bytes.len() as u64;
        if had > 0 {
            let first;
            (first, bytes) = bytes.split_at(bytes.len().min(BLOCK_BYTES - had));
            self.partial[had..][..first.len()].copy_from_slice(first);
            if had + first.len() == BLOCK_BYTES {
                compress::one(&mut self.state, &[self.partial]);
            }
        }
        let (blocks, rest) = bytes.as_chunks();
        self.partial[..rest.len()].copy_from_slice(rest);
        blocks
    }
}

/// Adds bytes to each of several streams. Fastest with [`LANES`] streams that get equally many.
pub fn update_all<'a>(streams: impl IntoIterator<Item = (&'a mut Md5, &'a [u8])>) {
    update_all_with(Level::new(), streams);
}

fn update_all_with<'a>(level: Level, streams: impl IntoIterator<Item = (&'a mut Md5, &'a [u8])>) {
    let mut left: Vec<_> = streams.into_iter().map(|(md5, bytes)| (md5.take(bytes), &mut md5.state)).collect();
    loop {
        left.retain(|(blocks, _)| !blocks.is_empty());
        let used = left.len().min(LANES);
        match &mut left[..used] {
            [] => return,
            [(blocks, state)] => return compress::one(state, blocks),
            lanes => {
                let common = lanes.iter().map(|(blocks, _)| blocks.len()).min().unwrap_or(0);
                // Lanes without a stream of their own repeat another.
                let mut states = std::array::from_fn(|lane| *lanes[lane % used].1);
                compress::many(level, &mut states, std::array::from_fn(|lane| &lanes[lane % used].0[..common]));
                for ((blocks, state), new) in lanes.iter_mut().zip(states) {
                    (*blocks, **state) = (&blocks[common..], new);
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
    fn every_length_up_to_a_few_blocks_has_the_hash_of_another_implementation() {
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
                let mut all = vec![Md5::default(); streams.len()];
                for piece in 0..3 {
                    update_all_with(level, all.iter_mut().zip(streams.iter().map(|pieces| &pieces[piece][..])));
                }
                for (md5, pieces) in all.into_iter().zip(&streams) {
                    prop_assert_eq!(md5.finish(), <[u8; 16]>::from(md5::Md5::digest(pieces.concat())));
                }
            }
        }
    }
}
