//! Bounds of deduplication and of copies by reference.
//!
//! An upload is split into pieces of about 64 KiB, which are stored in blobs called packs. A hint is an entry of the
//! fingerprint index that refers to a pack. A manifest lists the runs (byte ranges of blobs) that form an object.

use super::{RAFT_ENTRY_BYTES_MAX, READ_AHEAD_SLICES, READ_SLICE_BYTES};

/// A pack accepts no further piece once it has this size.
pub const PACK_TARGET_BYTES: u64 = 16 << 20;
/// The fingerprint index has hints for the first and the second-to-last piece of a pack, and one more for every this
/// many bytes.
pub const HINT_INTERVAL_BYTES: u64 = 512 << 10;
/// The number of bytes of a body that are looked up together as one batch. If any piece of a batch has a hint, all its
/// pieces are compared with that hint's pack.
pub const LOOKUP_BATCH_BYTES: u32 = 2 << 20;
/// Limits fragmentation. A batch that matches more than `BATCH_PACKS_MAX` packs uses only [`BATCH_PACKS_KEPT`] of them,
/// and stores the other pieces again.
pub const BATCH_PACKS_MAX: usize = 8;
pub const BATCH_PACKS_KEPT: usize = 4;
/// Pack tables that an upload reads for one batch, and keeps in memory. A table takes about 10 KiB.
pub const BATCH_TABLES_MAX: usize = 16;
pub const TABLES_CACHED_MAX: usize = 48;
/// New pieces that an upload remembers to find duplicates within its own body. They cover about 1 GiB.
pub const UPLOAD_PIECES_REMEMBERED_MAX: usize = 16_384;

/// The weights (estimated encoded sizes in bytes) of a segment with its origin, and of a run, in an object's record.
pub const SEGMENT_WEIGHT: u32 = 48;
pub const RUN_WEIGHT: u32 = 12;
/// The maximum size that a manifest may add to the record of one PUT, copy or part. Once it is reached, the rest of the
/// data is stored without deduplication.
pub const WRITE_WEIGHT_MAX: u32 = 512 << 10;
const _: () = assert!(WRITE_WEIGHT_MAX as usize * 2 <= RAFT_ENTRY_BYTES_MAX);
/// The maximum size that the manifests of all parts may add to the record of a multipart upload. The record must fit
/// into one command when the account moves to another cell.
pub const UPLOAD_WEIGHT_MAX: u32 = 1_536 << 10;

/// An object with short runs is read in smaller slices, and more of them at a time.
pub const SHORT_SLICE_BYTES: u32 = 256 << 10;
pub const READ_AHEAD_SHORT_SLICES: usize = READ_AHEAD_SLICES * (READ_SLICE_BYTES / SHORT_SLICE_BYTES) as usize;
