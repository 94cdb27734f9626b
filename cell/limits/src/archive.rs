//! Server-side limits of the archive protocol, which `bulkhead archive` uses to transfer directories. The limits that
//! clients must know are in the crate `bulkhead-pieces`.

use std::time::Duration;

/// Objects of a batch that are read or written at a time.
pub const ITEMS_IN_FLIGHT_MAX: usize = 16;
/// A PutObjects request starts no further object after this time, so that its response arrives before the client times
/// out.
pub const BATCH_TIME_MAX: Duration = Duration::from_secs(15);
/// The maximum number of pack tables (lists of the deduplicated pieces in a blob) that one ListPieces or FindPieces
/// request reads.
pub const PACK_TABLES_READ_MAX: usize = 32;
/// The number of entries of the fingerprint index that are read in one admission stage, and the number that cost one
/// admission unit.
pub const FINGERPRINTS_PER_PAGE: usize = 16_384;
pub const FINGERPRINTS_PER_ADMISSION_UNIT: u64 = 256;
