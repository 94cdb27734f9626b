//! Decides whether the cell may act on an account. The cell endpoint asks, and so does every job that deletes,
//! expires or sends a tenant's data.
//!
//! The index alone cannot tell, because a forced failover or a write-off takes an account without the cell's consent.

use crate::{keys, residence};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_moves::Presence;
use bulkhead_replica::{Reader, StoreError};
use std::sync::Arc;

/// A node's view of the fleet's routing.
pub trait Routing: Send + Sync {
    /// False from the node's start until it has checked the routes of its accounts.
    fn is_confirmed(&self) -> bool;

    /// Whether the node's index is older than the checkpoint that the control plane reported when the node started.
    /// Either the node is still catching up, or the cell was started from older disks and awaits its recovery.
    fn is_outdated(&self) -> bool;

    /// Whether the fleet has taken away an account that the index serves at `epoch`.
    fn is_revoked(&self, account: AccountId, epoch: Epoch) -> bool;
}

/// The default gate is that of a cell without a fleet.
#[derive(Clone, Default)]
pub struct Gate(Option<Arc<dyn Routing>>);

impl Gate {
    pub fn new(routing: Arc<dyn Routing>) -> Self {
        Self(Some(routing))
    }

    pub fn is_confirmed(&self) -> bool {
        self.0.as_ref().is_none_or(|routing| routing.is_confirmed())
    }

    pub fn is_outdated(&self) -> bool {
        self.0.as_ref().is_some_and(|routing| routing.is_outdated())
    }

    /// Whether the cell owns the account, and the account is neither suspended nor deleted.
    pub fn may_act(&self, view: &dyn Reader, account: AccountId) -> Result<bool, StoreError> {
        let Presence::Serving { epoch } = residence::of(view, account)?.presence else { return Ok(false) };
        let is_routed =
            self.0.as_ref().is_none_or(|routing| routing.is_confirmed() && !routing.is_revoked(account, epoch));
        let is_suspended = keys::accounts::settings(account).get(view)?.is_some_and(|settings| settings.suspended);
        Ok((is_routed || account.is_reserved()) && !is_suspended && !self.is_outdated())
    }
}
