//! Limits of the archive protocol, with which clients upload deduplicated data. A piece is the unit of deduplication.

/// The maximum number of objects in one batch request.
pub const BATCH_ITEMS_MAX: usize = 250;
/// The maximum total size of the objects in a PutObjects or GetObjects request.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a message, whether or not it is compressed. It fits a full batch with its keys and errors.
pub const MESSAGE_BYTES_MAX: usize = BATCH_BYTES_MAX + (1 << 20);
/// The maximum number of pieces in one FindPieces request, or in one step (instruction) of a delta upload.
pub const PIECES_PER_MESSAGE_MAX: usize = 1_024;
/// The maximum number of pieces in one page of ListPieces.
pub const PIECES_PER_PAGE_MAX: usize = 16_384;
/// The maximum number of literal bytes in one step of a delta.
pub const LITERAL_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a step without its literal bytes.
pub const DELTA_STEP_OVERHEAD_BYTES_MAX: usize = 32 << 10;
/// A delta upload may have this many steps (instructions), and one more for each [`BYTES_PER_DELTA_STEP`] of its
/// decoded length.
pub const BASE_DELTA_STEPS_MAX: u64 = 16;
pub const BYTES_PER_DELTA_STEP: u64 = 8 << 10;
/// The maximum number of fingerprints in a Bloom filter. They cover about 500 GiB of unique data, and take 2 MiB.
pub const FILTER_FINGERPRINTS_MAX: usize = 1 << 20;
