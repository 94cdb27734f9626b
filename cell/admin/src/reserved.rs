//! Capacity that accounts have reserved and do not hold yet. Like held capacity, it is not available to new accounts.

use super::Admin;
use bulkhead_cell_limits::RESERVED_FRESH;
use bulkhead_model::api::{cell::StorageAmount, control_plane::Quota};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Counted on request, and cached for [`RESERVED_FRESH`].
#[derive(Debug)]
pub struct Reserved {
    /// The quota that every new account gets. It reserves nothing.
    pub(super) default: Quota,
    last: Mutex<Option<(Instant, StorageAmount)>>,
}

impl Reserved {
    pub fn new(default: Quota) -> Self {
        Self { default, last: Mutex::default() }
    }

    /// The cached count, or a new one if that is too old. `None` when counting fails, so that the node's status can still be shown.
    pub(super) async fn unused(&self, admin: &Admin) -> Option<StorageAmount> {
        let now = admin.env.clock.now();
        let known = *self.last.lock();
        if let Some((_, held)) = known.filter(|(at, _)| now.saturating_duration_since(*at) < RESERVED_FRESH) {
            return Some(held);
        }
        let index = admin.index.clone();
        let default = self.default;
        let counted = admin.env.tasks.blocking(move || index.local().reserved_unused(&default)).await;
        match counted {
            Ok(Ok(held)) => {
                *self.last.lock() = Some((now, held));
                Some(held)
            }
            Ok(Err(error)) => {
                tracing::error!(%error, "reserved capacity cannot be counted");
                None
            }
            Err(error) => {
                tracing::error!(%error, "counting reserved capacity did not finish");
                None
            }
        }
    }
}
