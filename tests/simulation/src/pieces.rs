//! Small bodies that have pieces in common.

use crate::{book::content, entropy::mixed};
use bulkhead_pieces::{PIECE_BYTES_MIN, cut};
use bytes::Bytes;
use std::sync::LazyLock;

/// Few, so that bodies overlap.
const PIECES: u64 = 12;
/// The bytes before a boundary that determine it.
const WINDOW: usize = 64;
pub const PIECE_BYTES: usize = PIECE_BYTES_MIN + 2 * WINDOW;

/// Random data has pieces that are four times as large. These begin and end with the bytes around a real boundary, so every sequence is cut between them.
static ALL: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let around = (0..1_000).find_map(|seed| {
        let data = content(seed, 2 * PIECE_BYTES);
        let at = cut(&data, false).next()?.len();
        data.get(at - WINDOW..at + WINDOW).map(<[u8]>::to_vec)
    });
    let around = around.expect("random data has boundaries");
    let piece = |seed| [&around[WINDOW..], &content(seed, PIECE_BYTES_MIN)[..], &around[..WINDOW]].concat();
    let all: Vec<_> = (0..PIECES).map(piece).collect();
    assert!(cut(&all.concat(), true).all(|piece| piece.len() == PIECE_BYTES), "the boundaries have moved");
    all
});

/// `len` bytes of random pieces, or sometimes of zeros.
pub fn body(seed: u64, len: usize) -> Bytes {
    if mixed(seed).is_multiple_of(12) {
        return vec![0; len].into();
    }
    let piece = |at| ALL[(mixed(mixed(seed) ^ at as u64) % PIECES) as usize].as_slice();
    Bytes::from((0..len.div_ceil(PIECE_BYTES)).map(piece).collect::<Vec<_>>().concat()).slice(..len)
}
