//! Limits of the repair of chunks that are damaged on all nodes of a cell.

use std::time::Duration;

/// Pause between two requests for the lost chunks of all cells.
pub const LOST_CHUNKS_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often the search for intact copies is repeated for chunks that it could not recover. It reads the index files of
/// all backups of their accounts.
pub const INTACT_COPY_SEARCH_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);
/// Damaged objects of one cell that `health` lists.
pub const DAMAGED_OBJECTS_LISTED_MAX: usize = 20;
/// The maximum pause after a search for intact copies of lost chunks. The pause grows with the duration of the search.
pub const INTACT_COPY_SEARCH_PAUSE_MAX: Duration = Duration::from_secs(10);
