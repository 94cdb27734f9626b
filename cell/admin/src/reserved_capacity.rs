//! Capacity that accounts have reserved but do not use yet. Like used capacity, it is not available to new accounts.

use super::AdminState;
use bulkhead_cell_limits::RESERVATIONS_CACHE_TTL;
use bulkhead_model::api::{cell::StorageAmount, control_plane::Quota};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Computes the unused reserved capacity on demand, and caches it for [`RESERVATIONS_CACHE_TTL`].
#[derive(Debug)]
pub struct ReservedCapacity {
    /// The quota that every new account gets. An account with this quota reserves no capacity.
    pub(super) default_quota: Quota,
    cache: Mutex<Option<(Instant, StorageAmount)>>,
}

impl ReservedCapacity {
    pub fn new(default_quota: Quota) -> Self {
        Self { default_quota, cache: Mutex::default() }
    }

    /// Returns the cached amount, or recomputes it if the cache is too old. Returns `None` on failure, so that the
    /// node's status can still be reported.
    pub(super) async fn unused(&self, admin: &AdminState) -> Option<StorageAmount> {
        let now = admin.env.clock.now();
        let cached = *self.cache.lock();
        if let Some((_, amount)) =
            cached.filter(|(counted_at, _)| now.saturating_duration_since(*counted_at) < RESERVATIONS_CACHE_TTL)
        {
            return Some(amount);
        }

        let index = admin.index.clone();
        let default_quota = self.default_quota;
        let result = admin
            .env
            .tasks
            .run_blocking_work(move || index.local_view().unused_reserved_capacity(&default_quota))
            .await;
        match result {
            Ok(Ok(amount)) => {
                *self.cache.lock() = Some((now, amount));
                Some(amount)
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
