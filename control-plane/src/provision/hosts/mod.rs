//! The provisioner `hosts`: places each node of a cell on a machine of its own, whose agent runs it.
//!
//! The provisioner only writes desired states into the directory. Hosts fetch them as orders from any node of the control plane, and report to all of them; reports are kept in
//! memory.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

pub mod index;
mod nodes;
mod orders;
mod programs;
pub mod rules;
#[cfg(test)]
mod tests;
pub mod turns;

use super::{ProvisionError, blueprints::Blueprints, long_poll::LongPoll, reports::Reports};
use crate::{
    directory::{Directory, changes::Tracker, command::hosts::HostCommand, keys, read, record::hosts::DesiredState},
    limits::hosts::SILENT_AFTER,
};
use bulkhead_hosting::{
    home::Home,
    wire::{Host, NodeRef, Report},
};
use bulkhead_model::{CellId, HostName};
use bulkhead_replica::{Reader, StoreError};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use rules::Seen;
use schemars::JsonSchema;
use serde::Deserialize;
use std::{net::SocketAddr, path::PathBuf, sync::Arc};
use tokio::time::Instant;

/// Instead of `[provision.local]`: the nodes of cells run on hosts (docs/operators/servers.md). `bulkhead-host` writes this.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostsConfig {
    /// This host's data directory, which contains the fleet's secrets and the builds.
    pub dir: PathBuf,
    /// Directory containing `bulkhead-loadtest`, which certifies cells.
    pub binaries: PathBuf,
    /// TLS listen address for joining machines, which authenticate with an invitation instead of a certificate.
    pub enrolment: SocketAddr,
    /// Default region for new cells.
    pub region: String,
    /// Base domains for virtual-host style requests. Hosts receive them when they join.
    #[serde(default)]
    pub domains: Vec<String>,
}

impl HostsConfig {
    pub fn home(&self) -> Home {
        Home { dir: self.dir.clone() }
    }
}

pub struct Hosts {
    pub config: HostsConfig,
    directory: Directory,
    blueprints: Blueprints,
    pub reports: Reports<HostName, Report>,
    /// The hosts whose turn is delayed because a cell needs their data, as of the last check.
    pub needed_for_data: Mutex<Vec<(HostName, CellId)>>,
    /// The cached value of [`bulkhead_hosting::wire::Orders::routers_are_unrestricted`], with its time.
    unrestricted_routers: Mutex<Option<(Instant, Option<bool>)>>,
    /// The cached list of hosts that need attention.
    pub troubled: Mutex<Option<(Revision, Vec<Host>)>>,
    index: Mutex<(Tracker, Arc<index::Index>)>,
    long_poll: LongPoll<orders::Shared>,
    clock: Clock,
}

/// The version of the index, the number of changed reports, and the number of hosts that report.
pub type Revision = (u64, u64, usize);

impl Hosts {
    pub fn new(config: HostsConfig, directory: Directory, blueprints: Blueprints, clock: Clock) -> Self {
        Self {
            config,
            troubled: Mutex::default(),
            index: Mutex::new((Tracker::new(keys::META, keys::HOSTS), Arc::default())),
            long_poll: LongPoll::new(directory.clone()),
            directory,
            blueprints,
            reports: Reports::new(SILENT_AFTER, clock.clone()),
            needed_for_data: Mutex::default(),
            unrestricted_routers: Mutex::default(),
            clock,
        }
    }

    /// All hosts with their reports.
    pub fn seen(&self, view: &dyn Reader) -> Result<Vec<Seen>, StoreError> {
        let seen = |(name, record)| Seen { report: self.reports.of(&name), name, record };
        Ok(read::hosts::hosts(view)?.into_iter().map(seen).collect())
    }

    /// As this node has them. The leader has all that it wrote, and `apply` checks again.
    fn all(&self) -> Result<Vec<Seen>, StoreError> {
        self.seen(&self.directory.local_view())
    }

    async fn desire(&self, host: &Seen, node: &NodeRef, desired: Option<DesiredState>) -> Result<(), ProvisionError> {
        let command = HostCommand::PlaceNode { name: host.name.clone(), node: node.clone(), desired };
        Ok(self.directory.propose(command).await.map(drop)?)
    }

    /// Forgets the nodes that their hosts have removed, which frees those hosts.
    ///
    /// # Errors
    /// When the directory cannot be changed.
    pub async fn forget_removed(&self, hosts: &[Seen]) -> Result<(), ProvisionError> {
        for host in hosts {
            let Some(report) = host.current() else { continue };
            let is_gone = |node: &NodeRef| report.nodes.iter().all(|kept| kept.name() != node.name());
            for placed in host
                .record
                .nodes
                .iter()
                .filter(|placed| placed.desired == DesiredState::Remove && is_gone(&placed.node))
            {
                self.desire(host, &placed.node, None).await?;
            }
        }
        Ok(())
    }
}
