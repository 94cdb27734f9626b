//! Detects the delegations of cells that an account has left. A *guest* is an account that uses this cell's buckets
//! from another cell.
//!
//! Only the control plane is asked, because a router could lie. While it cannot be reached, its last answer applies, or
//! else the delegation alone, so that requests between cells continue.

use bulkhead_cell_limits::vouchers::{GUEST_ROUTE_LOOKUP_TIMEOUT, GUEST_ROUTE_TTL, GUEST_ROUTES_MAX};
use bulkhead_model::{
    AccountId, CellId,
    api::delegations::{DELEGATIONS_PATH, Delegation, DelegationRequest, DelegationResponse},
    routing::AccountRoute,
};
use bulkhead_service::client::{ClientError, FailoverClient};
use http::Method;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::Instant;

/// The routes of the accounts whose vouchers this node has received.
pub struct GuestRoutes {
    cell: CellId,
    control_plane: FailoverClient,
    /// The inner lock is held during a lookup, so that an account's requests share one.
    guests: Mutex<BTreeMap<AccountId, Arc<tokio::sync::Mutex<Guest>>>>,
}

#[derive(Default)]
struct Guest {
    route: Option<AccountRoute>,
    looked_up_at: Option<Instant>,
}

impl GuestRoutes {
    pub fn new(cell: CellId, control_plane: FailoverClient) -> Self {
        Self { cell, control_plane, guests: Mutex::default() }
    }

    /// Whether the account is known to have gone to another cell since this authentic delegation was issued.
    pub(super) async fn has_left(&self, delegation: &Delegation, now: Instant) -> bool {
        let guest = self.guest(delegation.account);
        let mut guest = guest.lock().await;
        guest.refresh(now, self.look_up(delegation.account)).await;
        guest.has_left(&delegation.route)
    }

    fn guest(&self, account: AccountId) -> Arc<tokio::sync::Mutex<Guest>> {
        let mut guests = self.guests.lock();
        if guests.len() >= GUEST_ROUTES_MAX && !guests.contains_key(&account) {
            guests.pop_first();
        }
        Arc::clone(guests.entry(account).or_default())
    }

    async fn look_up(&self, account: AccountId) -> Result<Option<AccountRoute>, ClientError> {
        let request = DelegationRequest { cell: self.cell.clone(), accounts: Vec::new(), guest: Some(account) };
        let response: DelegationResponse = self
            .control_plane
            .call_json_idempotent(Method::POST, DELEGATIONS_PATH, Some(&request), GUEST_ROUTE_LOOKUP_TIMEOUT)
            .await?;
        Ok(response.guest_route)
    }
}

impl Guest {
    async fn refresh(&mut self, now: Instant, lookup: impl Future<Output = Result<Option<AccountRoute>, ClientError>>) {
        if self.looked_up_at.is_some_and(|time| now < time + GUEST_ROUTE_TTL) {
            return;
        }

        match lookup.await {
            Ok(route) => self.route = route.or(self.route.take()),
            Err(error) => tracing::warn!(%error, "cannot check whether a guest has left the cell that vouches for it"),
        }
        self.looked_up_at = Some(now);
    }

    /// A delegation with a later epoch is newer than the known route. One for the same cell remains valid at any epoch,
    /// so that a cell need not renew it when only the epoch changes.
    fn has_left(&self, delegated: &AccountRoute) -> bool {
        self.route.as_ref().is_some_and(|route| route.cell != delegated.cell && route.epoch > delegated.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::Epoch;
    use bulkhead_service::{client::Client, env::Clock};

    fn route(cell: &str, epoch: u64) -> AccountRoute {
        AccountRoute { cell: cell.parse().expect("a valid name"), epoch: Epoch(epoch) }
    }

    #[tokio::test]
    async fn former_cell_is_refused_after_the_next_lookup_and_throughout_an_outage() {
        let start = Clock::system().now();
        let unreachable = GuestRoutes::new(route("c9", 1).cell, FailoverClient::new(Client::new(None, None), &[]));
        let failed_lookup = || unreachable.look_up(AccountId::new(AccountId::FIRST).expect("in range"));
        let mut guest = Guest::default();

        guest.refresh(start, failed_lookup()).await;
        assert!(!guest.has_left(&route("c1", 1)), "an outage must not stop a guest");

        guest.refresh(start + GUEST_ROUTE_TTL / 2, async { panic!("the last lookup is recent") }).await;
        guest.refresh(start + GUEST_ROUTE_TTL, async { Ok(Some(route("c2", 3))) }).await;
        guest.refresh(start + GUEST_ROUTE_TTL * 2, failed_lookup()).await;
        guest.refresh(start + GUEST_ROUTE_TTL * 3, async { Ok(None) }).await;

        assert!(guest.has_left(&route("c1", 1)));
        for valid in [route("c2", 2), route("c2", 3), route("c1", 4)] {
            assert!(!guest.has_left(&valid), "{valid:?}");
        }
    }
}
