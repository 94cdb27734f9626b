//! Limits of the repair of lost chunks, which are chunks that are damaged on all nodes of a cell.

use std::time::Duration;

/// How often all cells are asked for their lost chunks.
pub const LOST_CHUNKS_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often the search for intact copies is repeated for chunks that it could not recover. The search reads the index
/// files (the lists of objects) of all backups of the affected accounts.
pub const INTACT_COPY_SEARCH_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);
/// The number of damaged objects of one cell that `bulkhead health` lists.
pub const DAMAGED_OBJECTS_LISTED_MAX: usize = 20;
/// The maximum pause after a search for intact copies of lost chunks. The pause grows with the duration of the search.
pub const INTACT_COPY_SEARCH_PAUSE_MAX: Duration = Duration::from_secs(10);
