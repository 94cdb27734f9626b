//! MD5's compression function (RFC 1321), for one stream and for one stream in each lane of a vector.
//!
//! Helpers are always inlined: otherwise they would be compiled without the vector instructions that are chosen at run time.

use fearless_simd::{Level, dispatch, prelude::*, u8x32, u32x8};
use std::ops::{BitAnd, BitOr, BitXor, Not};

pub const BLOCK_BYTES: usize = 64;
/// Streams in one vector of 256 bits.
pub const LANES: usize = 8;

pub type Block = [u8; BLOCK_BYTES];
pub type State = [u32; 4];

/// 2³² times the absolute sine of 1 to 64.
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
/// For each round: the word of the block that it begins with, and its stride.
const ORDER: [(usize, usize); 4] = [(0, 1), (1, 5), (5, 3), (0, 7)];

/// A word of one stream, or of each of several.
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

/// Hides the values from the compiler, which would add constants last, where each step has to wait for them.
#[inline(always)]
fn sines() -> &'static [u32; 64] {
    std::hint::black_box(&SINES)
}

/// Adds blocks to one stream.
pub fn one(state: &mut State, blocks: &[Block]) {
    let sines = sines();
    let mut now = *state;
    for block in blocks {
        now = compress(now, &std::array::from_fn(|at| u32::from_le_bytes(block.as_chunks().0[at])), sines);
    }
    *state = now;
}

/// Adds blocks to each stream. All must have the same number of them.
pub fn many(level: Level, states: &mut [State; LANES], blocks: [&[Block]; LANES]) {
    dispatch!(level, simd => in_lanes(simd, states, blocks));
}

#[inline(always)]
fn in_lanes<S: Simd>(simd: S, states: &mut [State; LANES], blocks: [&[Block]; LANES]) {
    let sines = sines();
    let mut now = [u32x8::splat(simd, 0); 4];
    for (at, word) in now.iter_mut().enumerate() {
        *word = u32x8::from_slice(simd, &states.map(|state| state[at]));
    }
    for number in 0..blocks[0].len() {
        let mut words = [u32x8::splat(simd, 0); 16];
        for (half, rows) in words.as_chunks_mut::<LANES>().0.iter_mut().enumerate() {
            for (row, stream) in rows.iter_mut().zip(blocks) {
                *row = u8x32::from_slice(simd, &stream[number][half * 32..][..32]).bitcast();
            }
            *rows = shuffle(shuffle(shuffle(*rows)));
        }
        now = compress(now, &words, sines);
    }
    for (lane, state) in states.iter_mut().enumerate() {
        *state = now.map(|word| word[lane]);
    }
}

/// A perfect shuffle of 64 words. Three of them turn rows into columns.
#[inline(always)]
fn shuffle<S: Simd>(rows: [u32x8<S>; LANES]) -> [u32x8<S>; LANES] {
    let mut shuffled = rows;
    for at in 0..LANES / 2 {
        (shuffled[2 * at], shuffled[2 * at + 1]) = rows[at].interleave(rows[at + LANES / 2]);
    }
    shuffled
}

#[inline(always)]
fn compress<W: Word>(before: [W; 4], words: &[W; 16], sines: &[u32; 64]) -> [W; 4] {
    let mut now = round::<W, 0>(before, words, sines);
    now = round::<W, 1>(now, words, sines);
    now = round::<W, 2>(now, words, sines);
    now = round::<W, 3>(now, words, sines);
    [now[0].plus(before[0]), now[1].plus(before[1]), now[2].plus(before[2]), now[3].plus(before[3])]
}

#[inline(always)]
fn round<W: Word, const ROUND: usize>(mut now: [W; 4], words: &[W; 16], sines: &[u32; 64]) -> [W; 4] {
    macro_rules! steps {
        ($($step:literal)*) => {$({
            let [a, b, c, d] = now;
            let (first, stride) = ORDER[ROUND];
            // Only `b` comes from the step before, so it is used as late as possible.
            let early = a.plus(words[(first + stride * $step) % 16]).plus_constant(sines[16 * ROUND + $step]);
            let sum = match ROUND {
                0 => early.plus(d ^ (b & (c ^ d))),
                1 => early.plus(c & !d).plus(b & d),
                2 => early.plus(b ^ (c ^ d)),
                _ => early.plus(c ^ (b | !d)),
            };
            now = [d, b.plus(sum.rotated(ROTATIONS[ROUND][$step % 4])), b, c];
        })*};
    }
    steps!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15);
    now
}
