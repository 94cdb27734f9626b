//! Splits data into pieces (content-defined units of deduplication), computes their fingerprints, and encodes the
//! messages of `docs/reference/archive-protocol.md`. Cells and clients must do all of this identically. This crate
//! performs no I/O.

mod cut;
pub mod delta;
pub mod filter;
pub mod frame;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod limits;
pub mod messages;

pub use cut::{Fingerprint, FingerprintKey, PIECE_BYTES_MAX, PIECE_BYTES_MIN, is_zeros, split_into_pieces};

/// The key of an archive manifest ends with this. Cells do not deduplicate such objects.
pub const MANIFEST_SUFFIX: &str = ".bulkhead-archive";
