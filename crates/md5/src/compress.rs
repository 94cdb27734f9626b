//! MD5's compression function (RFC 1321), in a scalar version and a SIMD version that hashes one stream in each vector
//! lane.
//!
//! Helpers are always inlined, because they would otherwise be compiled without the vector instructions that are chosen
//! at run time.

use fearless_simd::{Level, dispatch, prelude::*, u8x32, u32x8};
use std::ops::{BitAnd, BitOr, BitXor, Not};

pub const BLOCK_BYTES: usize = 64;
/// The number of streams that fit in one 256-bit vector.
pub const LANES: usize = 8;

pub type Block = [u8; BLOCK_BYTES];
pub type State = [u32; 4];

/// The constants of RFC 1321: the integer part of 2³² × |sin(i)|, for i from 1 to 64.
#[rustfmt::skip]
const SINES: [u32; 64] = [
    0xd76a_a478, 0xe8c7_b756, 0x2420_70db, 0xc1bd_ceee, 0xf57c_0faf, 0x4787_c62a, 0xa830_4613, 0xfd46_9501,
    0x6980_98d8, 0x8b44_f7af, 0xffff_5bb1, 0x895c_d7be, 0x6b90_1122, 0xfd98_7193, 0xa679_438e, 0x49b4_0821,
    0xf61e_2562, 0xc040_b340, 0x265e_5a51, 0xe9b6_c7aa, 0xd62f_105d, 0x0244_1453, 0xd8a1_e681, 0xe7d3_fbc8,
    0x21e1_cde6, 0xc337_07d6, 0xf4d5_0d87, 0x455a_14ed, 0xa9e3_e905, 0xfcef_a3f8, 0x676f_02d9, 0x8d2a_4c8a,
    0xfffa_3942, 0x8771_f681, 0x6d9d_6122, 0xfde5_380c, 0xa4be_ea44, 0x4bde_cfa9, 0xf6bb_4b60, 0xbebf_bc70,
    0x289b_7ec6, 0xeaa1_27fa, 0xd4ef_3085, 0x0488_1d05, 0xd9d4_d039, 0xe6db_99e5, 0x1fa2_7cf8, 0xc4ac_5665,
    0xf429_2244, 0x432a_ff97, 0xab94_23a7, 0xfc93_a039, 0x655b_59c3, 0x8f0c_cc92, 0xffef_f47d, 0x8584_5dd1,
    0x6fa8_7e4f, 0xfe2c_e6e0, 0xa301_4314, 0x4e08_11a1, 0xf753_7e82, 0xbd3a_f235, 0x2ad7_d2bb, 0xeb86_d391,
];
/// The rotations of each of the four rounds.
const ROTATIONS: [[u32; 4]; 4] = [[7, 12, 17, 22], [5, 9, 14, 20], [4, 11, 16, 23], [6, 10, 15, 21]];
/// For each round, the index of the first word of the block that it uses, and its stride.
const WORD_ORDER: [(usize, usize); 4] = [(0, 1), (1, 5), (5, 3), (0, 7)];

/// A 32-bit word of one stream, or a vector with one word of each of several streams.
trait Word: Copy + BitAnd<Output = Self> + BitOr<Output = Self> + BitXor<Output = Self> + Not<Output = Self> {
    fn plus(self, other: Self) -> Self;
    fn plus_constant(self, constant: u32) -> Self;
    fn rotated(self, bits: u32) -> Self;
}

impl Word for u32 {
    #[inline(always)]
    fn plus(self, other: Self) -> Self {
        self.wrapping_add(other)
    }
    #[inline(always)]
    fn plus_constant(self, constant: u32) -> Self {
        self.wrapping_add(constant)
    }
    #[inline(always)]
    fn rotated(self, bits: u32) -> Self {
        self.rotate_left(bits)
    }
}

impl<S: Simd> Word for u32x8<S> {
    #[inline(always)]
    fn plus(self, other: Self) -> Self {
        self + other
    }
    #[inline(always)]
    fn plus_constant(self, constant: u32) -> Self {
        self + constant
    }
    #[inline(always)]
    fn rotated(self, bits: u32) -> Self {
        (self << bits) | (self >> (32 - bits))
    }
}

/// Returns [`SINES`] through `black_box`, so that the compiler cannot treat the values as constants. It would otherwise
/// add them last in each step, which lengthens the dependency chain between steps.
#[inline(always)]
fn opaque_sines() -> &'static [u32; 64] {
    std::hint::black_box(&SINES)
}

/// Updates the state of one stream with these blocks.
pub fn compress_one_stream(state: &mut State, blocks: &[Block]) {
    let sines = opaque_sines();
    let mut working_state = *state;
    for block in blocks {
        working_state =
            compress(working_state, &std::array::from_fn(|i| u32::from_le_bytes(block.as_chunks().0[i])), sines);
    }
    *state = working_state;
}

/// Updates the state of each stream with its blocks. All streams must have the same number of blocks.
pub fn compress_streams(level: Level, states: &mut [State; LANES], blocks: [&[Block]; LANES]) {
    dispatch!(level, simd => compress_in_lanes(simd, states, blocks));
}

#[inline(always)]
fn compress_in_lanes<S: Simd>(simd: S, states: &mut [State; LANES], blocks: [&[Block]; LANES]) {
    let sines = opaque_sines();
    let mut lane_state = [u32x8::splat(simd, 0); 4];
    for (i, word) in lane_state.iter_mut().enumerate() {
        *word = u32x8::from_slice(simd, &states.map(|state| state[i]));
    }

    for block_index in 0..blocks[0].len() {
        let mut words = [u32x8::splat(simd, 0); 16];
        for (half, rows) in words.as_chunks_mut::<LANES>().0.iter_mut().enumerate() {
            for (row, stream) in rows.iter_mut().zip(blocks) {
                *row = u8x32::from_slice(simd, &stream[block_index][half * 32..][..32]).bitcast();
            }
            *rows = shuffle(shuffle(shuffle(*rows)));
        }
        lane_state = compress(lane_state, &words, sines);
    }

    for (lane, state) in states.iter_mut().enumerate() {
        *state = lane_state.map(|word| word[lane]);
    }
}

/// Performs a perfect shuffle of 64 words. Applying it three times transposes the 8×8 matrix.
#[inline(always)]
fn shuffle<S: Simd>(rows: [u32x8<S>; LANES]) -> [u32x8<S>; LANES] {
    let mut shuffled = rows;
    for i in 0..LANES / 2 {
        (shuffled[2 * i], shuffled[2 * i + 1]) = rows[i].interleave(rows[i + LANES / 2]);
    }
    shuffled
}

#[inline(always)]
fn compress<W: Word>(initial: [W; 4], words: &[W; 16], sines: &[u32; 64]) -> [W; 4] {
    let mut state = round::<W, 0>(initial, words, sines);
    state = round::<W, 1>(state, words, sines);
    state = round::<W, 2>(state, words, sines);
    state = round::<W, 3>(state, words, sines);
    [state[0].plus(initial[0]), state[1].plus(initial[1]), state[2].plus(initial[2]), state[3].plus(initial[3])]
}

#[inline(always)]
fn round<W: Word, const ROUND: usize>(mut state: [W; 4], words: &[W; 16], sines: &[u32; 64]) -> [W; 4] {
    macro_rules! steps {
        ($($step:literal)*) => {$({
            let [a, b, c, d] = state;
            let (first, stride) = WORD_ORDER[ROUND];
            // `early` is the part of the sum that does not need `b`. Only `b` depends on the previous step, so it is
            // used as late as possible.
            let early = a.plus(words[(first + stride * $step) % 16]).plus_constant(sines[16 * ROUND + $step]);
            let sum = match ROUND {
                0 => early.plus(d ^ (b & (c ^ d))),
                1 => early.plus(c & !d).plus(b & d),
                2 => early.plus(b ^ (c ^ d)),
                _ => early.plus(c ^ (b | !d)),
            };
            state = [d, b.plus(sum.rotated(ROTATIONS[ROUND][$step % 4])), b, c];
        })*};
    }

    steps!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15);
    state
}
