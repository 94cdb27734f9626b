//! Decides whether the cell may act on an account. The cell's S3 endpoint checks this, and so does every job that
//! deletes, expires or sends a tenant's data.
//!
//! The index alone cannot decide this, because the control plane reassigns an account without involving the cell when
//! it forces a failover or writes the cell off as lost.

use crate::{keys, move_state};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::AccountPresence;
use std::sync::Arc;

/// What a node knows about the fleet's routing.
pub trait FleetRouting: Send + Sync {
    /// Whether the node has checked, since it started, which cell the control plane assigns each of its accounts to.
    fn has_checked_routes(&self) -> bool;

    /// Whether the node's index is behind the last state that the control plane had recorded for the cell when the node
    /// started. Either the node is still catching up, or the cell was started from older disks and must be recovered.
    fn is_index_outdated(&self) -> bool;

    /// Whether the control plane has assigned the account to another cell, although this cell's index still shows it as
    /// served at `epoch`.
    fn is_reassigned(&self, account: AccountId, epoch: Epoch) -> bool;
}

/// Combines the index with the fleet's routing to decide whether the cell may act on an account. The default value is
/// for a cell that belongs to no fleet.
#[derive(Clone, Default)]
pub struct OwnershipGate(Option<Arc<dyn FleetRouting>>);

impl OwnershipGate {
    pub fn new(routing: Arc<dyn FleetRouting>) -> Self {
        Self(Some(routing))
    }

    pub fn has_checked_routes(&self) -> bool {
        self.0.as_ref().is_none_or(|routing| routing.has_checked_routes())
    }

    pub fn is_index_outdated(&self) -> bool {
        self.0.as_ref().is_some_and(|routing| routing.is_index_outdated())
    }

    /// Whether the cell owns the account, and the account is neither suspended nor deleted.
    pub fn may_act_on_account(&self, view: &dyn StateReader, account: AccountId) -> Result<bool, StoreError> {
        let AccountPresence::Serving { epoch } = move_state::load(view, account)?.presence else { return Ok(false) };
        let is_routed_here = self
            .0
            .as_ref()
            .is_none_or(|routing| routing.has_checked_routes() && !routing.is_reassigned(account, epoch));
        let is_suspended = keys::accounts::settings(account).get(view)?.is_some_and(|settings| settings.is_suspended);
        Ok((is_routed_here || account.is_reserved_for_testing()) && !is_suspended && !self.is_index_outdated())
    }
}
