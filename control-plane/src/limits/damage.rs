//! Limits of the repair of chunks that are damaged on all nodes of a cell.

use std::time::Duration;

/// Pause between two requests for the lost chunks of all cells.
pub const LOST_CHUNKS_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often the search for unrecoverable chunks is repeated. It reads the indexes of all backups of their accounts.
pub const SEARCH_REPEAT_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);
/// Damaged objects of one cell that `health` lists.
pub const DAMAGED_OBJECTS_LISTED_MAX: usize = 20;
/// The longest pause that is inserted after a slow search for intact copies of lost chunks.
pub const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(10);
