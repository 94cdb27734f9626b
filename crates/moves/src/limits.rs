//! Every bound of the protocol of moves.

use std::time::Duration;

/// Size of a call or an answer: a chunk of the largest size, or a page.
pub const MESSAGE_BYTES_MAX: usize = 20 << 20;
/// Timeout of one call to one node.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a call for which the account waits, and that may be sent to another node as well.
pub const ORDER_TIMEOUT: Duration = Duration::from_secs(2);
/// Chunks of one page that are on their way at once. Small ones may be more, up to these bytes: between regions each takes a long round trip.
pub const CHUNKS_AT_ONCE: std::ops::RangeInclusive<usize> = 4..=32;
pub const CHUNK_BYTES_AT_ONCE: u64 = 2 << 20;
/// Versions that are copied from a deposed cell at once.
pub const RESCUES_AT_ONCE: usize = 8;
/// Pages of an undo log between two pages of rows. While the log is behind, rows mostly bring objects that are replaced before their records can share them.
pub const UNDO_PAGES_PER_ROUND: usize = 16;

/// The source is fenced once a round of catching up takes at most this long. The bound doubles with each round that takes longer.
pub const LAST_ROUND_FIRST: Duration = Duration::from_millis(50);
pub const LAST_ROUND_MAX: Duration = Duration::from_secs(1);
/// How long a node waits for uploads that have begun, before the fence ends them.
pub const UPLOADS_AWAITED: Duration = Duration::from_millis(150);
/// How long a node holds back new uploads for a fence that may never come.
pub const UPLOADS_HELD: Duration = Duration::from_secs(1);
/// How long a mover works inside the fence before it asks the directory to let the source serve again.
pub const FENCE_PATIENCE: Duration = Duration::from_millis(1_500);
/// Fences after which a move is given up.
pub const FENCES_MAX: u64 = 10;

/// While tenants keep a cell busy, a mover pauses so many times as long as it has worked.
pub const BUSY_PAUSE_FACTOR: u32 = 4;
pub const BUSY_PAUSE_MAX: Duration = Duration::from_secs(5);

const _: () = assert!(UPLOADS_AWAITED.as_millis() * 2 < UPLOADS_HELD.as_millis());
