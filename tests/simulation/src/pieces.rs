//! Generates small object bodies that have deduplication pieces (content-defined chunks) in common.

use crate::{entropy::splitmix64, recorder::generate_content};
use bulkhead_pieces::{PIECE_BYTES_MIN, split_into_pieces};
use bytes::Bytes;
use std::sync::LazyLock;

/// The number of distinct pieces. There are few, so that bodies overlap.
const PIECE_COUNT: u64 = 12;
/// The size of the rolling-hash window, that is, the number of preceding bytes that determine a piece boundary.
const WINDOW_BYTES: usize = 64;
pub const PIECE_BYTES: usize = PIECE_BYTES_MIN + 2 * WINDOW_BYTES;

/// The distinct pieces. Each ends with the bytes that precede a real piece boundary and starts with the bytes that
/// follow it, so that any sequence of them is split exactly between them. This keeps the pieces small: random data
/// would give pieces four times as large.
static PIECE_POOL: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let boundary_bytes = (0..1_000).find_map(|seed| {
        let data = generate_content(seed, 2 * PIECE_BYTES);
        let boundary = split_into_pieces(&data, false).next()?.len();
        data.get(boundary - WINDOW_BYTES..boundary + WINDOW_BYTES).map(<[u8]>::to_vec)
    });

    let boundary_bytes = boundary_bytes.expect("random data has boundaries");
    let piece = |seed| {
        [&boundary_bytes[WINDOW_BYTES..], &generate_content(seed, PIECE_BYTES_MIN)[..], &boundary_bytes[..WINDOW_BYTES]]
            .concat()
    };

    let pieces: Vec<_> = (0..PIECE_COUNT).map(piece).collect();
    assert!(
        split_into_pieces(&pieces.concat(), true).all(|piece| piece.len() == PIECE_BYTES),
        "the boundaries have moved"
    );
    pieces
});

/// `len` bytes of random pieces, or sometimes of zeros.
pub fn generate_body(seed: u64, len: usize) -> Bytes {
    if splitmix64(seed).is_multiple_of(12) {
        return vec![0; len].into();
    }
    let piece = |index| PIECE_POOL[(splitmix64(splitmix64(seed) ^ index as u64) % PIECE_COUNT) as usize].as_slice();
    Bytes::from((0..len.div_ceil(PIECE_BYTES)).map(piece).collect::<Vec<_>>().concat()).slice(..len)
}
