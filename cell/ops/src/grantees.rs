//! Resolves the canonical ids in ACL grants to account names. A canonical id is a hash of the account id.

use super::{NodeContext, OpError, context::run_blocking};
use bulkhead_cell_index::{
    access::{Grantee, Grants},
    inventory,
};
use bulkhead_cell_limits::CANONICAL_IDS_SCAN_INTERVAL;
use bulkhead_model::AccountId;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};
use tokio::time::Instant;

/// A cache that maps canonical ids to the accounts of this cell. Cheap to clone.
#[derive(Clone, Default)]
pub struct CanonicalIdCache(Arc<Mutex<CacheState>>);

#[derive(Default)]
struct CacheState {
    accounts: HashMap<String, AccountId>,
    /// When all accounts were last scanned.
    last_scan_at: Option<Instant>,
}

impl CanonicalIdCache {
    fn find(&self, id: &str) -> Option<AccountId> {
        self.0.lock().accounts.get(id).copied()
    }

    /// Returns whether the caller should scan all accounts now, and if so records the scan. Allows at most one scan per
    /// [`CANONICAL_IDS_SCAN_INTERVAL`], regardless of the number of requests.
    fn try_start_scan(&self, now: Instant) -> bool {
        let mut cache = self.0.lock();
        let is_due = cache.last_scan_at.is_none_or(|last_scan_at| now >= last_scan_at + CANONICAL_IDS_SCAN_INTERVAL);
        if is_due {
            cache.last_scan_at = Some(now);
        }
        is_due
    }
}

/// Returns the display names of the accounts in these grants, by canonical id. Accounts that another cell serves are
/// omitted. An account that was created after the last scan may be missing too.
///
/// # Errors
/// Fails if the index cannot be read.
pub(super) async fn display_names(node: &NodeContext, grants: &Grants) -> Result<HashMap<String, String>, OpError> {
    let ids = grants.iter().filter_map(|grant| match &grant.grantee {
        Grantee::Account(id) => Some(id.clone()),
        Grantee::AllUsers | Grantee::AuthenticatedUsers => None,
    });

    let ids: Vec<String> = ids.collect();
    let cache = &node.canonical_id_cache;
    if ids.iter().any(|id| cache.find(id).is_none()) && cache.try_start_scan(node.env.clock.now()) {
        let view = node.index.local_view();
        let accounts = run_blocking(node, move || Ok(inventory::accounts_by_canonical_id(view.reader())?)).await?;
        cache.0.lock().accounts = accounts;
    }

    let mut names = HashMap::new();
    for id in ids {
        let Some(account) = cache.find(&id) else { continue };
        if let Some(record) = node.index.local_view().account(account)? {
            names.insert(id, record.display_name);
        }
    }

    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_scans_are_rate_limited() {
        let cache = CanonicalIdCache::default();
        let now = bulkhead_service::env::Clock::system().now();
        assert!(cache.try_start_scan(now) && !cache.try_start_scan(now));
        assert!(
            !cache.try_start_scan(now + CANONICAL_IDS_SCAN_INTERVAL / 2)
                && cache.try_start_scan(now + CANONICAL_IDS_SCAN_INTERVAL)
        );
    }
}
