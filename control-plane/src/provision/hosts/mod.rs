//! The provisioner `hosts`: places each node of a cell on a different host, where the host's agent runs it.
//!
//! The provisioner only writes desired states into the directory. Each host fetches its desired state from any control
//! plane node, and sends status reports to all of them. Reports are kept only in memory.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

mod allocations;
mod desired_state;
mod host_config;
pub mod index;
pub mod maintenance;
mod nodes;
pub mod placement;
mod rollouts;
pub mod rules;
mod secrets;
#[cfg(test)]
mod tests;

pub use secrets::DueCertificates;

use super::{ProvisionError, blueprints::BlueprintStore, long_poll::LongPoll, reports::LatestReports};
use crate::{
    directory::{
        Directory, change_tracking::ChangeTracker, command::placement::PlacementCommand, keys, read,
        record::hosts::DesiredState,
    },
    limits::hosts::HOST_UNREACHABLE_AFTER,
};
use bulkhead_hosting::{
    host_config::DistributedConfig,
    host_dir::HostDir,
    protocol::{Host, HostReport, NodeRef},
};
use bulkhead_model::{CellId, HostName};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use rules::ObservedHost;
use schemars::JsonSchema;
use serde::Deserialize;
use std::{net::SocketAddr, path::PathBuf, sync::Arc};
use tokio::time::Instant;

/// Runs the nodes of cells on hosts, as an alternative to `[provision.local]`. See docs/operators/servers.md.
/// `bulkhead-host` writes this section.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostsConfig {
    /// This host's data directory, which contains the fleet's secrets and the builds.
    pub dir: PathBuf,
    /// Directory containing `bulkhead-loadtest`, which certifies cells.
    #[serde(rename = "binaries")]
    pub binaries_dir: PathBuf,
    /// TLS listen address for joining machines, which authenticate with an invitation instead of a certificate.
    #[serde(rename = "enrolment")]
    pub enrolment_address: SocketAddr,
    /// Default region for new cells.
    pub region: String,
    /// Base domains for virtual-host style requests. Hosts receive them when they join.
    #[serde(default)]
    pub domains: Vec<String>,
}

impl HostsConfig {
    pub fn host_dir(&self) -> HostDir {
        HostDir { dir: self.dir.clone() }
    }
}

pub struct HostProvisioner {
    pub config: HostsConfig,
    directory: Directory,
    blueprints: BlueprintStore,
    pub reports: LatestReports<HostName, HostReport>,
    /// The hosts whose drain or restart is delayed because a cell needs the data on them. Each is paired with that
    /// cell. The list is replaced whenever drains and restarts are checked.
    pub hosts_with_needed_data: Mutex<Vec<(HostName, CellId)>>,
    /// The cached result of `routers_serve_only_plain_http`, with the time at which it was computed.
    plain_http_only_cache: Mutex<Option<(Instant, Option<bool>)>>,
    /// The cached list of hosts that are not serving or report a problem, with the revision for which it is valid.
    pub cached_hosts_with_problems: Mutex<Option<(HostsRevision, Vec<Host>)>>,
    host_config_cache: Mutex<Option<Arc<DistributedConfig>>>,
    index: Mutex<(ChangeTracker, Arc<index::HostIndex>)>,
    long_poll: LongPoll<desired_state::SharedInputs>,
    clock: Clock,
}

/// The cache key for data derived from hosts: the version of the host index, the number of report changes, and the
/// number of hosts that are reporting.
pub type HostsRevision = (u64, u64, usize);

impl HostProvisioner {
    pub fn new(config: HostsConfig, directory: Directory, blueprints: BlueprintStore, clock: Clock) -> Self {
        Self {
            config,
            cached_hosts_with_problems: Mutex::default(),
            index: Mutex::new((ChangeTracker::new(keys::META, keys::HOST_PREFIX), Arc::default())),
            long_poll: LongPoll::new(directory.clone()),
            directory,
            blueprints,
            reports: LatestReports::new(HOST_UNREACHABLE_AFTER, clock.clone()),
            hosts_with_needed_data: Mutex::default(),
            plain_http_only_cache: Mutex::default(),
            host_config_cache: Mutex::default(),
            clock,
        }
    }

    /// Returns all hosts with their reports.
    pub fn observed_hosts(&self, view: &dyn StateReader) -> Result<Vec<ObservedHost>, StoreError> {
        let attach_report = |(name, record)| ObservedHost { report: self.reports.get(&name), name, record };
        Ok(read::hosts::hosts(view)?.into_iter().map(attach_report).collect())
    }

    /// Returns all hosts from this node's copy of the directory, which may be stale. This is safe because the leader
    /// sees all its own writes, and each command is validated again when it is applied.
    fn hosts_from_local_view(&self) -> Result<Vec<ObservedHost>, StoreError> {
        self.observed_hosts(&self.directory.local_view())
    }

    async fn set_desired_state(
        &self,
        host: &ObservedHost,
        node: &NodeRef,
        desired: Option<DesiredState>,
    ) -> Result<(), ProvisionError> {
        let name = host.name.clone();
        let node = node.clone();
        self.directory.propose(PlacementCommand::SetNodeState { name, node, desired }).await?;
        Ok(())
    }

    /// Deletes each node that its host has finished removing from that host's record, so that the host can take another
    /// node.
    ///
    /// # Errors
    /// Fails if the directory cannot be changed.
    pub async fn delete_removed_node_entries(&self, hosts: &[ObservedHost]) -> Result<(), ProvisionError> {
        for host in hosts {
            let Some(report) = host.up_to_date_report() else { continue };
            let is_removed =
                |node: &NodeRef| report.nodes.iter().all(|reported_node| reported_node.name() != node.name());
            for placed_node in
                host.record.nodes.iter().filter(|placed_node| {
                    placed_node.desired == DesiredState::Remove && is_removed(&placed_node.node_ref)
                })
            {
                self.set_desired_state(host, &placed_node.node_ref, None).await?;
            }
        }

        Ok(())
    }
}
