//! The part of the fleet's routing that a node remembers across restarts.

use bulkhead_cell_limits::endpoint::ROUTER_KEPT;
use bulkhead_model::{AccountId, Epoch, api::endpoint::CellRoutes, routing::NodeRoute};
use bulkhead_service::{directory, durable};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fs, io, net::SocketAddr, path::Path};
use tokio::time::Instant;

const FILE: &str = "endpoint.json";

/// The routers, the cell's nodes, and the accounts that the fleet no longer routes to this cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownRoutes {
    pub routers: Vec<SocketAddr>,
    pub nodes: Vec<NodeRoute>,
    pub revoked: BTreeMap<AccountId, Revocation>,
    /// The file was unreadable, so revocations may be missing until all accounts have been checked.
    pub is_incomplete: bool,
    #[serde(skip)]
    unlisted_since: BTreeMap<SocketAddr, Instant>,
}

/// Records that a routing table did not route an account to this cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// The account's epoch in the other cell; `None` if the table did not have the account.
    epoch: Option<Epoch>,
    /// The version of that table. Older tables cannot lift the revocation.
    version: u64,
}

impl KnownRoutes {
    pub fn load(dir: &Path) -> Self {
        let file = dir.join(FILE);
        match fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(known) => known,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::default(),
            Err(error) => {
                let file = file.display();
                tracing::error!(%file, %error, "cannot read the saved routes; serving only confirmed accounts");
                Self { is_incomplete: true, ..Self::default() }
            }
        }
    }

    pub fn save(&self, dir: &Path) -> io::Result<()> {
        directory::make(dir)?;
        durable::replace(&dir.join(FILE), durable::ORDINARY, &serde_json::to_vec(self)?)
    }

    /// Whether the cell has lost an account that its index serves at `epoch`. A later epoch means that it came back.
    pub fn is_revoked(&self, account: AccountId, epoch: Epoch) -> bool {
        self.revoked.get(&account).is_some_and(|revocation| revocation.epoch.is_none_or(|other| other >= epoch))
    }

    /// Adds the revocations that another node knows.
    pub fn adopt(&mut self, other: Self) {
        self.is_incomplete |= other.is_incomplete;
        for (account, revocation) in other.revoked {
            let own = self.revoked.entry(account).or_insert(revocation);
            *own = std::cmp::max_by_key(*own, revocation, |one| one.version);
        }
    }

    /// Applies the result of a lookup of `accounts`.
    pub fn update(&mut self, accounts: &[AccountId], routes: &CellRoutes, now: Instant) {
        for account in accounts {
            match (self.revoked.get(account), routes.elsewhere.get(account)) {
                (Some(known), _) if known.version > routes.version => {}
                // An unchanged entry needs no write to disk.
                (Some(known), Some(epoch)) if known.epoch == *epoch => {}
                (_, Some(&epoch)) => drop(self.revoked.insert(*account, Revocation { epoch, version: routes.version })),
                (_, None) => drop(self.revoked.remove(account)),
            }
        }
        if !routes.nodes.is_empty() {
            self.nodes.clone_from(&routes.nodes);
        }
        if !routes.routers.is_empty() {
            self.update_routers(&routes.routers, now);
        }
    }

    /// Keeps unlisted routers for a while, because a control plane that has just started has heard from only some.
    fn update_routers(&mut self, listed: &[SocketAddr], now: Instant) {
        let unlisted = self.routers.iter().filter(|router| !listed.contains(router));
        self.unlisted_since = unlisted
            .map(|router| (*router, self.unlisted_since.get(router).copied().unwrap_or(now)))
            .filter(|(_, since)| now < *since + ROUTER_KEPT)
            .collect();
        self.routers = listed.iter().chain(self.unlisted_since.keys()).copied().collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn a_revocation_survives_a_restart_and_older_tables() {
        let dir = tempfile::tempdir().expect("a directory");
        let now = Clock::system().now();
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let here = |version| CellRoutes { version, ..CellRoutes::default() };
        let mut known = KnownRoutes::load(dir.path());
        known.update(&[account], &CellRoutes { elsewhere: [(account, Some(Epoch(3)))].into(), ..here(7) }, now);
        known.save(dir.path()).expect("saved");

        let mut known = KnownRoutes::load(dir.path());
        known.update(&[account], &here(6), now);
        known.update(&[], &here(8), now);
        assert!(known.is_revoked(account, Epoch(2)));
        assert!(!known.is_revoked(account, Epoch(4)), "the account has moved back");
        known.update(&[account], &CellRoutes { elsewhere: [(account, None)].into(), ..here(8) }, now);
        assert!(known.is_revoked(account, Epoch(4)), "the account was written off");
        known.update(&[account], &here(9), now);
        assert_eq!(known, KnownRoutes::default());

        fs::write(dir.path().join(FILE), "{").expect("written");
        assert!(KnownRoutes::load(dir.path()).is_incomplete);
    }

    #[test]
    fn a_router_is_forgotten_only_after_others_were_listed_without_it_for_a_while() {
        let mut known = KnownRoutes::default();
        let start = Clock::system().now();
        let [a, b] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let steps = [(vec![a, b], 2), (vec![], 2), (vec![], 2), (vec![a], 2), (vec![a], 1)];
        for (step, (routers, expected)) in (0..).zip(steps) {
            known.update(&[], &CellRoutes { routers, ..CellRoutes::default() }, start + ROUTER_KEPT * step);
            assert_eq!(known.routers.len(), expected, "step {step}");
        }
    }
}
