//! Finds the names of accounts that ACLs grant something, by their canonical ids. Such an id is a hash of the account's own.

use super::{NodeContext, OpError, context::off_thread};
use bulkhead_cell_index::{
    access::{Grantee, Grants},
    holdings,
};
use bulkhead_cell_limits::CANONICAL_IDS_LOOK;
use bulkhead_model::AccountId;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};
use tokio::time::Instant;

/// The accounts of the cell by canonical id. Cheap to clone.
#[derive(Clone, Default)]
pub struct CanonicalIds(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    accounts: HashMap<String, AccountId>,
    /// When all accounts were last looked through.
    at: Option<Instant>,
}

impl CanonicalIds {
    fn find(&self, id: &str) -> Option<AccountId> {
        self.0.lock().accounts.get(id).copied()
    }

    /// Whether to look through all accounts now. No more often than every [`CANONICAL_IDS_LOOK`], whatever the requests.
    fn begin_look(&self, now: Instant) -> bool {
        let mut seen = self.0.lock();
        let is_due = seen.at.is_none_or(|at| now >= at + CANONICAL_IDS_LOOK);
        if is_due {
            seen.at = Some(now);
        }
        is_due
    }
}

/// The display names of the accounts in these grants, by canonical id. Without those that another cell serves, and perhaps without the newest.
///
/// # Errors
/// When the index cannot be read.
pub(super) async fn names(cell: &NodeContext, grants: &Grants) -> Result<HashMap<String, String>, OpError> {
    let ids = grants.iter().filter_map(|grant| match &grant.to {
        Grantee::Account(id) => Some(id.clone()),
        Grantee::Everyone | Grantee::AnyAccount => None,
    });
    let ids: Vec<String> = ids.collect();
    let known = &cell.canonical_ids;
    if ids.iter().any(|id| known.find(id).is_none()) && known.begin_look(cell.env.clock.now()) {
        let view = cell.index.local();
        let accounts = off_thread(cell, move || Ok(holdings::canonical_ids(view.reader())?)).await?;
        known.0.lock().accounts = accounts;
    }
    let mut names = HashMap::new();
    for id in ids {
        let Some(account) = known.find(&id) else { continue };
        if let Some(record) = cell.index.local().account(account)? {
            names.insert(id, record.display_name);
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_accounts_are_looked_through_once_in_a_while_whatever_is_asked_for() {
        let ids = CanonicalIds::default();
        let now = bulkhead_service::env::Clock::system().now();
        assert!(ids.begin_look(now) && !ids.begin_look(now));
        assert!(!ids.begin_look(now + CANONICAL_IDS_LOOK / 2) && ids.begin_look(now + CANONICAL_IDS_LOOK));
    }
}
