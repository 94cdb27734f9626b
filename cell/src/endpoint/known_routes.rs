//! The routing information that a node saves across restarts: the addresses of routers and nodes, and a route
//! revocation for each account that the fleet no longer routes to this cell.

use bulkhead_cell_limits::endpoint::ROUTER_TTL;
use bulkhead_model::{AccountId, Epoch, api::endpoint::CellRoutes, routing::NodeRoute};
use bulkhead_service::{durable, durable_dir};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fs, io, net::SocketAddr, path::Path};
use tokio::time::Instant;

const FILE: &str = "endpoint.json";

/// The routers, the cell's nodes, and the accounts that the fleet no longer routes to this cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownRoutes {
    pub routers: Vec<SocketAddr>,
    pub nodes: Vec<NodeRoute>,
    #[serde(rename = "revoked")]
    pub revocations: BTreeMap<AccountId, RouteRevocation>,
    /// Whether revocations may be missing because the saved file was unreadable. Stays set until the routes of all
    /// accounts have been looked up.
    #[serde(rename = "is_incomplete")]
    pub may_lack_revocations: bool,
    #[serde(skip)]
    routers_unlisted_since: BTreeMap<SocketAddr, Instant>,
}

/// Records that a routing table did not route an account to this cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteRevocation {
    /// The account's epoch in the other cell; `None` if the table did not have the account.
    epoch: Option<Epoch>,
    /// The version of the routing table that caused the revocation. Older tables cannot remove the revocation.
    #[serde(rename = "version")]
    table_version: u64,
}

impl KnownRoutes {
    pub fn load(dir: &Path) -> Self {
        let file = dir.join(FILE);
        match fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(known_routes) => known_routes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::default(),
            Err(error) => {
                let file = file.display();
                tracing::error!(%file, %error, "cannot read the saved routes; serving only confirmed accounts");
                Self { may_lack_revocations: true, ..Self::default() }
            }
        }
    }

    pub fn save(&self, dir: &Path) -> io::Result<()> {
        durable_dir::create_durably(dir)?;
        durable::replace(&dir.join(FILE), durable::DEFAULT_MODE, &serde_json::to_vec(self)?)
    }

    /// Whether the account, which the index serves at `epoch`, has been routed away from this cell. If `epoch` is
    /// greater than the revocation's epoch, the account has moved back.
    pub fn is_revoked(&self, account: AccountId, epoch: Epoch) -> bool {
        self.revocations
            .get(&account)
            .is_some_and(|revocation| revocation.epoch.is_none_or(|revocation_epoch| revocation_epoch >= epoch))
    }

    /// Merges another node's revocations into this node's.
    pub fn merge(&mut self, other: Self) {
        self.may_lack_revocations |= other.may_lack_revocations;
        for (account, revocation) in other.revocations {
            let current = self.revocations.entry(account).or_insert(revocation);
            *current = std::cmp::max_by_key(*current, revocation, |candidate| candidate.table_version);
        }
    }

    /// Applies the result of a lookup of `accounts`.
    pub fn update(&mut self, accounts: &[AccountId], routes: &CellRoutes, now: Instant) {
        for account in accounts {
            match (self.revocations.get(account), routes.accounts_not_routed_here.get(account)) {
                (Some(existing), _) if existing.table_version > routes.version => {}
                // Keep the entry if only the table's version has changed, which avoids a write to disk.
                (Some(existing), Some(epoch)) if existing.epoch == *epoch => {}
                (_, Some(&epoch)) => {
                    self.revocations.insert(*account, RouteRevocation { epoch, table_version: routes.version });
                }
                (_, None) => drop(self.revocations.remove(account)),
            }
        }

        if !routes.nodes.is_empty() {
            self.nodes.clone_from(&routes.nodes);
        }
        if !routes.routers.is_empty() {
            self.update_routers(&routes.routers, now);
        }
    }

    /// Replaces the routers with `listed`, but keeps routers that are missing from that list for `ROUTER_TTL`, because
    /// a control plane that has just started does not know all routers yet.
    fn update_routers(&mut self, listed: &[SocketAddr], now: Instant) {
        let unlisted = self.routers.iter().filter(|router| !listed.contains(router));
        self.routers_unlisted_since = unlisted
            .map(|router| (*router, self.routers_unlisted_since.get(router).copied().unwrap_or(now)))
            .filter(|(_, since)| now < *since + ROUTER_TTL)
            .collect();
        self.routers = listed.iter().chain(self.routers_unlisted_since.keys()).copied().collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn revocation_survives_restart_and_older_tables() {
        let dir = tempfile::tempdir().expect("a directory");
        let now = Clock::system().now();
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let table_routing_here = |version| CellRoutes { version, ..CellRoutes::default() };
        let mut known_routes = KnownRoutes::load(dir.path());

        known_routes.update(
            &[account],
            &CellRoutes { accounts_not_routed_here: [(account, Some(Epoch(3)))].into(), ..table_routing_here(7) },
            now,
        );

        known_routes.save(dir.path()).expect("saved");

        let mut known_routes = KnownRoutes::load(dir.path());
        known_routes.update(&[account], &table_routing_here(6), now);
        known_routes.update(&[], &table_routing_here(8), now);
        assert!(known_routes.is_revoked(account, Epoch(2)));
        assert!(!known_routes.is_revoked(account, Epoch(4)), "the account has moved back");
        known_routes.update(
            &[account],
            &CellRoutes { accounts_not_routed_here: [(account, None)].into(), ..table_routing_here(8) },
            now,
        );
        assert!(known_routes.is_revoked(account, Epoch(4)), "the account was written off");
        known_routes.update(&[account], &table_routing_here(9), now);
        assert_eq!(known_routes, KnownRoutes::default());

        fs::write(dir.path().join(FILE), "{").expect("written");
        assert!(KnownRoutes::load(dir.path()).may_lack_revocations);
    }

    #[test]
    fn unlisted_router_is_dropped_after_ttl() {
        let mut known_routes = KnownRoutes::default();
        let start = Clock::system().now();
        let [a, b] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let steps = [(vec![a, b], 2), (vec![], 2), (vec![], 2), (vec![a], 2), (vec![a], 1)];
        for (step, (routers, expected)) in (0..).zip(steps) {
            known_routes.update(&[], &CellRoutes { routers, ..CellRoutes::default() }, start + ROUTER_TTL * step);
            assert_eq!(known_routes.routers.len(), expected, "step {step}");
        }
    }
}
