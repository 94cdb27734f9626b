//! Splits data into pieces (content-defined units of deduplication), computes their fingerprints, and encodes the
//! messages of `docs/reference/archive-protocol.md`. Cells and clients must do all of this identically. This crate
//! performs no I/O.

pub mod delta;
pub mod filter;
pub mod frame;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub mod limits;
pub mod messages;
mod split;

pub use split::{Fingerprint, FingerprintKey, PIECE_BYTES_MAX, PIECE_BYTES_MIN, is_all_zeros, split_into_pieces};

/// The key suffix of an archive manifest, the object that lists an archive's files. Cells do not deduplicate such
/// objects.
pub const ARCHIVE_MANIFEST_SUFFIX: &str = ".bulkhead-archive";
