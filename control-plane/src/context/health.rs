//! The last result of the health checks.

use super::config::SnapshotConfig;
use bulkhead_model::api::health::Health;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::time::Instant;

/// The last answers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct HealthWatch {
    pub began: Instant,
    pub backup: Option<Arc<SnapshotConfig>>,
    pub latest: Arc<Mutex<Option<Health>>>,
}

impl HealthWatch {
    pub fn new(now: Instant, backup: Option<SnapshotConfig>) -> Self {
        Self { began: now, backup: backup.map(Arc::new), latest: Arc::default() }
    }

    /// The last answers; `None` before the first.
    pub fn latest(&self) -> Option<Health> {
        self.latest.lock().clone()
    }
}
