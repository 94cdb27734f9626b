//! Pure rules that choose the transfer worker for a job.
//!
//! Invariant: the worker is in one of the account's allowed regions.

use super::connections::{ConnectionTable, WorkerConnection};
use bulkhead_model::AccountId;
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeMap, net::SocketAddr, sync::Arc};

/// Where the control plane runs.
#[derive(Debug, Clone)]
pub struct ControlPlaneLocation {
    /// The region of this node, and so of its built-in worker.
    pub node_region: String,
    /// The region of any cell or worker that has no region configured.
    pub default_region: String,
    /// Whether all cells run on the control plane's machine, regardless of their region names.
    pub is_single_machine: bool,
    /// Whether this node is part of a standalone server. Its jobs may need files that joining hosts do not have.
    pub is_standalone_server: bool,
}

/// The regions and nodes that the directory records for a job's account and cells. The job is restarted when they
/// change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct JobTopology {
    pub account: AccountId,
    pub allowed_regions: Vec<String>,
    /// For each cell that the job accesses, its region and the admin addresses of its nodes. The last cell is the job's
    /// target.
    pub cells: Vec<(String, Vec<SocketAddr>)>,
}

impl ControlPlaneLocation {
    /// Whether a worker with this configured region may handle the account's data.
    pub(super) fn allows_worker_region(&self, topology: &JobTopology, region: Option<&String>) -> bool {
        region.is_none() && self.is_single_machine
            || topology.allowed_regions.contains(region.unwrap_or(&self.default_region))
    }

    pub(super) fn allows_built_in_worker(&self, topology: &JobTopology) -> bool {
        self.is_in_one_of(&topology.allowed_regions)
    }

    pub(super) fn is_in_one_of(&self, regions: &[String]) -> bool {
        self.is_single_machine || regions.contains(&self.node_region)
    }

    /// Chooses a worker, preferring the region of the target cell, then that of the source cell. Within a region,
    /// rendezvous hashing spreads the accounts, so that adding or removing a worker restarts few jobs.
    pub(super) fn choose_worker(
        &self,
        topology: &JobTopology,
        connections: &ConnectionTable,
        declined: &DeclinedWorkers,
    ) -> Option<Arc<WorkerConnection>> {
        let is_eligible = |worker: &&Arc<WorkerConnection>| {
            self.allows_worker_region(topology, worker.record.region.as_ref())
                && declined.get(&worker.name).is_none_or(|(connection_id, _)| *connection_id != worker.id)
        };

        let rank = |worker: &&Arc<WorkerConnection>| {
            let region = worker.record.region.as_ref().unwrap_or(&self.default_region);
            let hash: [u8; 32] = Sha256::digest(format!("{} {}", worker.name, topology.account)).into();
            (topology.cells.iter().rposition(|(cell_region, _)| cell_region == region), hash)
        };

        connections.workers.values().filter(is_eligible).max_by_key(rank).cloned()
    }
}

/// The workers that have declined a job. Maps each worker's name to its connection id and its reason.
pub(super) type DeclinedWorkers = BTreeMap<String, (u64, String)>;
