//! Replaces libc's `getrandom`, so that all randomness in the process is derived from one seed.
//!
//! The standard library's hash maps, tokio's `select!` and `rand` all seed themselves from `getrandom`. Tokio can also
//! be seeded directly, but that needs a compiler flag for the whole workspace.
#![expect(unsafe_code, reason = "a symbol of libc is replaced")]

use std::sync::atomic::{AtomicU64, Ordering};

static STATE: AtomicU64 = AtomicU64::new(0);

/// Sets the seed from which all randomness in this process is derived.
pub fn seed(seed: u64) {
    STATE.store(seed, Ordering::Relaxed);
}

/// A deterministic version of libc's `getrandom`.
///
/// # Safety
/// `buffer` must be valid for writes of `len` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, len: usize, _flags: u32) -> isize {
    // SAFETY: the caller guarantees that `buffer` is valid for `len` bytes, and that nothing else uses it during the
    // call.
    let bytes = unsafe { std::slice::from_raw_parts_mut(buffer, len) };
    for word in bytes.chunks_mut(8) {
        let state = STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        word.copy_from_slice(&splitmix64(state).to_le_bytes()[..word.len()]);
    }
    isize::try_from(len).unwrap_or(isize::MAX)
}

/// SplitMix64's output for a state.
pub fn splitmix64(state: u64) -> u64 {
    let z = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
