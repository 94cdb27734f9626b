//! All bounds of a transfer worker.

pub mod backups;
pub mod standbys;
pub mod workers;

use std::time::Duration;

/// How often a kept copy asks for changes once it has caught up, and the pause after a failure.
pub const COPY_FOLLOW_EVERY: Duration = Duration::from_secs(1);
pub const COPY_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long running jobs may take to end at shutdown.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
