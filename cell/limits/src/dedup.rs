//! Bounds of deduplication and of copies by reference.
//!
//! An upload is split into pieces of about 64 KiB, which are stored in blobs called packs. The fingerprint index maps
//! the fingerprints of some pieces to their packs. A manifest lists the runs (byte ranges of blobs) that form an
//! object.

use super::{RAFT_ENTRY_BYTES_MAX, READ_AHEAD_SLICES, READ_SLICE_BYTES};

/// A pack accepts no further piece once it has this size.
pub const PACK_TARGET_BYTES: u64 = 16 << 20;
/// The fingerprint index has entries for the first and the second-to-last piece of a pack, and one more for every this
/// many bytes.
pub const FINGERPRINT_SAMPLE_INTERVAL_BYTES: u64 = 512 << 10;
/// The number of bytes of a body that are looked up together as one batch. If the fingerprint index finds a pack for
/// any piece of a batch, all pieces of the batch are compared with that pack.
pub const LOOKUP_BATCH_BYTES: u32 = 2 << 20;
/// Limits fragmentation. A batch that matches more than `PACKS_PER_BATCH_MAX` packs uses only
/// [`PACKS_KEPT_IF_FRAGMENTED`] of them, and stores the other pieces again.
pub const PACKS_PER_BATCH_MAX: usize = 8;
pub const PACKS_KEPT_IF_FRAGMENTED: usize = 4;
/// The number of pack tables (lists of the pieces in a pack) that an upload reads for one batch, and the number that it
/// keeps in memory. A table takes about 10 KiB.
pub const TABLE_READS_PER_BATCH_MAX: usize = 16;
pub const TABLES_CACHED_MAX: usize = 48;
/// New pieces that an upload remembers to find duplicates within its own body. They cover about 1 GiB.
pub const RECENT_PIECES_MAX: usize = 16_384;
/// Replace [`TABLES_CACHED_MAX`] and [`RECENT_PIECES_MAX`] while an upload waits for a slow client without reserved
/// memory.
pub const SPOOLED_TABLES_CACHED_MAX: usize = 2;
pub const SPOOLED_RECENT_PIECES_MAX: usize = 256;

/// The estimated encoded sizes of two items in an object's record: a segment (a reference to a blob, with the id under
/// which that blob was encrypted), and a run.
pub const SEGMENT_METADATA_BYTES: u32 = 48;
pub const RUN_METADATA_BYTES: u32 = 12;
/// The maximum size that a manifest may add to the record of one PUT, copy or part. Once it is reached, the rest of the
/// data is stored without deduplication.
pub const WRITE_MANIFEST_BYTES_MAX: u32 = 512 << 10;
const _: () = assert!(WRITE_MANIFEST_BYTES_MAX as usize * 2 <= RAFT_ENTRY_BYTES_MAX);
/// The maximum size that the manifests of all parts may add to the object record of a multipart upload. The record must
/// fit into one command when the account moves to another cell.
pub const UPLOAD_MANIFEST_BYTES_MAX: u32 = 1_536 << 10;

/// An object with short runs is read in smaller slices, and more of them at a time.
pub const SHORT_SLICE_BYTES: u32 = 256 << 10;
pub const SHORT_READS_IN_FLIGHT_MAX: usize = READ_AHEAD_SLICES * (READ_SLICE_BYTES / SHORT_SLICE_BYTES) as usize;
