//! Decides from the local index which requests the endpoint serves without a router.

use super::{
    route_checks::RouteChecks,
    routes::{LookupFreshness, Routes},
};
use bulkhead_cell_index::{
    custom_keys, feed::CONSUMER_NEVER_EXPIRES, index::IndexHandle, keys, ownership_gate::FleetRouting as _,
    view::IndexView,
};
use bulkhead_cell_limits::endpoint::CACHE_ENTRIES_MAX;
use bulkhead_model::{AccessKeyId, AccountId, Epoch};
use bulkhead_raft_store::{RaftStatus, StoreError};
use bulkhead_router::endpoint::LocalAccountLookup;
use bulkhead_service::env::Clock;
use bulkhead_transfer::call::feed_consumer_cell;
use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::RwLock;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

/// Results of index reads, each with the log position at which it is valid. Only existing rows are cached.
type Cache<K, V> = RwLock<BTreeMap<K, (u64, V)>>;

pub struct LocalAccounts {
    index: IndexHandle,
    clock: Clock,
    routes: Arc<Routes>,
    route_checks: Arc<RouteChecks>,
    status: watch::Receiver<RaftStatus>,
    applied_position: watch::Receiver<u64>,
    bucket_owners: Cache<String, AccountId>,
    access_key_owners: Cache<AccessKeyId, AccountId>,
    account_epochs: Cache<AccountId, Epoch>,
}

impl LocalAccounts {
    pub fn new(index: IndexHandle, clock: Clock, routes: Arc<Routes>, route_checks: Arc<RouteChecks>) -> Self {
        let status = index.replica().watch_status();
        let applied_position = index.replica().watch_applied();
        let (bucket_owners, access_key_owners, account_epochs) = Default::default();
        Self {
            index,
            clock,
            routes,
            route_checks,
            status,
            applied_position,
            bucket_owners,
            access_key_owners,
            account_epochs,
        }
    }

    fn read_through_cache<Q: Ord + ToOwned<Owned = K> + ?Sized, K: Ord + std::borrow::Borrow<Q>, V: Copy>(
        &self,
        cache: &Cache<K, V>,
        key: &Q,
        read: impl FnOnce(&IndexView) -> Result<Option<V>, StoreError>,
    ) -> Option<V> {
        let applied_position = *self.applied_position.borrow();
        if let Some((_, value)) = cache.read().get(key).filter(|(position, _)| *position == applied_position) {
            return Some(*value);
        }

        let value = read(&self.index.local_view()).unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read the index; relaying the request");
            None
        })?;

        let mut cache = cache.write();
        if cache.len() >= CACHE_ENTRIES_MAX {
            cache.clear();
        }

        cache.insert(key.to_owned(), (applied_position, value));
        Some(value)
    }

    fn epoch_if_directly_servable(&self, account: AccountId) -> Option<Epoch> {
        self.read_through_cache(&self.account_epochs, &account, |view| {
            // Accounts that are reserved for the cell's certification load test must not be reachable by clients.
            if account.is_reserved_for_testing() || has_standby(view, account)? {
                Ok(None)
            } else {
                view.account_epoch(account)
            }
        })
    }
}

/// Whether the account has a standby. A standby appears as a consumer of the account's change feed that is in another
/// cell and is marked as never expiring. Such a consumer stays registered even if the feed exceeds its size limit.
fn has_standby(view: &IndexView, account: AccountId) -> Result<bool, StoreError> {
    let mut feed_consumers = keys::feeds::feed(account).get(view.reader())?.into_iter().flat_map(|feed| feed.consumers);
    Ok(feed_consumers.any(|consumer| {
        consumer.last_reported_at == CONSUMER_NEVER_EXPIRES && feed_consumer_cell(&consumer.name).is_some()
    }))
}

impl LocalAccountLookup for LocalAccounts {
    fn bucket_owner(&self, bucket: &str) -> Option<AccountId> {
        self.read_through_cache(&self.bucket_owners, bucket, |view| Ok(view.bucket(bucket)?.map(|bucket| bucket.owner)))
    }

    fn key_owner(&self, key: &AccessKeyId) -> Option<AccountId> {
        self.read_through_cache(&self.access_key_owners, key, |view| {
            if let Some(credential) = view.credential(key)? {
                return Ok(Some(credential.account));
            }

            // Let a router decide unless there is exactly one such key, and it is enabled. The id may belong to another
            // account by now.
            Ok(match custom_keys::with_public_id(view.reader(), key)?.as_slice() {
                [only] if only.record.is_active => Some(only.account),
                _ => None,
            })
        })
    }

    fn epoch_if_served_directly(&self, account: AccountId) -> Option<Epoch> {
        let check = self.route_checks.last_check(account).filter(|check| check.is_index_current)?;
        let epoch = self.epoch_if_directly_servable(account)?;
        let is_confirmed = match check.lookup_freshness {
            LookupFreshness::Current => true,
            LookupFreshness::Stale | LookupFreshness::NoUsableReply
                if self.routes.known_routes.borrow().may_lack_revocations =>
            {
                false
            }
            LookupFreshness::Stale | LookupFreshness::NoUsableReply => self.routes.has_checked_routes(),
        };
        (is_confirmed && !self.routes.is_reassigned(account, epoch)).then_some(epoch)
    }

    fn is_ready(&self) -> bool {
        self.status.borrow().is_ready && !self.index.replica().is_quorum_lost() && !self.clock.may_be_wrong()
    }

    fn wait_for_route_check(&self, account: AccountId) -> Option<BoxFuture<'_, ()>> {
        self.epoch_if_directly_servable(account)?;
        Some(self.route_checks.wait_for_check_if_needed(account)?.boxed())
    }
}
