//! The limits, timeouts and intervals of a transfer worker.

pub mod backups;
pub mod standbys;
pub mod workers;

use std::time::Duration;

/// How often a kept copy (the copy that a move leaves in the source cell) fetches changes once it has caught up.
/// `COPY_RETRY_PAUSE` is the pause after a failed update of a kept copy or a standby.
pub const KEPT_COPY_POLL_INTERVAL: Duration = Duration::from_secs(1);
pub const COPY_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long running jobs may take to stop at shutdown.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
