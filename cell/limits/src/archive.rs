//! Server-side limits of the archive protocol, which `bulkhead archive` uses to transfer directories. The limits that
//! clients must know are in the crate `bulkhead-pieces`.

use std::time::Duration;

/// The maximum number of objects of a batch request that are read or written concurrently.
pub const ITEMS_IN_FLIGHT_MAX: usize = 16;
/// A PutObjects request starts no further object after this time, so that its response arrives before the client times
/// out.
pub const BATCH_TIME_MAX: Duration = Duration::from_secs(15);
/// The maximum number of pack tables (lists of the deduplicated pieces in a blob) that one ListPieces or FindPieces
/// request reads.
pub const PACK_TABLES_READ_MAX: usize = 32;
/// `FINGERPRINTS_PER_PAGE` entries of the fingerprint index are read each time the request passes admission control,
/// and [`FINGERPRINTS_PER_ADMISSION_UNIT`] entries cost one admission unit.
pub const FINGERPRINTS_PER_PAGE: usize = 16_384;
pub const FINGERPRINTS_PER_ADMISSION_UNIT: u64 = 256;
