//! Chooses the worker for a job. Pure.
//!
//! Invariant: the worker is in one of the account's allowed regions.

use super::connections::{Connection, State};
use bulkhead_model::AccountId;
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

/// Where the control plane runs.
#[derive(Debug, Clone)]
pub struct Site {
    /// The region of this node, and so of its built-in worker.
    pub node: String,
    /// The region of cells and workers that specify none.
    pub default: String,
    /// All cells run on the control plane's machine, whatever their regions are called.
    pub is_local: bool,
}

/// The directory's facts about a job. The job is restarted when they change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Route {
    pub account: AccountId,
    pub allowed: Vec<String>,
    /// The region and the nodes of each cell. The last cell is the target.
    pub cells: Vec<(String, Vec<SocketAddr>)>,
}

impl Site {
    /// Whether a worker with this configured region may handle the account's data.
    pub(super) fn allows(&self, route: &Route, region: Option<&String>) -> bool {
        region.is_none() && self.is_local || route.allowed.contains(region.unwrap_or(&self.default))
    }

    pub(super) fn allows_built_in(&self, route: &Route) -> bool {
        self.is_local || route.allowed.contains(&self.node)
    }

    /// Prefers the target's region, then the source's. Rendezvous hashing spreads accounts so that a change of workers restarts few jobs.
    pub(super) fn choose(&self, route: &Route, state: &State, declined: &Declined) -> Option<Arc<Connection>> {
        let is_eligible = |worker: &&Arc<Connection>| {
            self.allows(route, worker.record.region.as_ref())
                && declined.get(&worker.name).is_none_or(|(connection, _)| *connection != worker.id)
        };
        let rank = |worker: &&Arc<Connection>| {
            let region = worker.record.region.as_ref().unwrap_or(&self.default);
            let hash: [u8; 32] = Sha256::digest(format!("{} {}", worker.name, route.account)).into();
            (route.cells.iter().rposition(|(of_cell, _)| of_cell == region), hash)
        };
        state.workers.values().filter(is_eligible).max_by_key(rank).cloned()
    }
}

/// The workers that have declined a job, each with its connection and its reason.
pub(super) type Declined = BTreeMap<String, (u64, String)>;
