//! Builds a host's desired state, which its agent applies, from the host's record.

use super::{HostProvisioner, rollouts};
use crate::{
    directory::{
        read,
        record::hosts::{DesiredState, HostRecord, MaintenanceState, WorkerRole},
        rules::cell::is_being_stamped,
    },
    provision::{ProvisionError, long_poll::desired_state_etag},
};
use bulkhead_hosting::{
    files::to_toml,
    limits::REPORT_POLL_INTERVAL,
    protocol::{
        CONTROL_PLANE_PROCESS, FleetSecret, HostDesiredState, HostMode, NodeAction, NodeDesiredState, NodeRef,
        NodeSetup, ROUTER_PROCESS, Secret, WORKER_PROCESS, WorkerSetup, is_standalone_az,
    },
};
use bulkhead_model::{HostName, Timestamp};
use bulkhead_raft_store::StateReader;
use bulkhead_service::auth::Token;
use std::{collections::BTreeMap, net::IpAddr};

/// The inputs that the desired states of all hosts share: the version of the in-memory index of host records, the
/// control plane's addresses, the result of `routers_serve_only_plain_http`, the time at which the configuration of the
/// hosts was changed, and the revision of the fleet's secrets.
pub(super) type SharedInputs = (u64, Vec<IpAddr>, Option<bool>, Option<Timestamp>, u64);

impl HostProvisioner {
    /// The addresses of the control plane's voters. A standalone server comes last, and is listed even after it has
    /// stopped voting, because it needs the hosts' reports to serve the API.
    pub fn control_plane_addresses(&self) -> Vec<IpAddr> {
        let status = self.directory.raft_replica().status();
        let hosts = status.members.iter().filter(|member| !is_standalone_az(&member.az));
        let server = status.members.iter().chain(&status.learners).find(|member| is_standalone_az(&member.az));
        hosts.chain(server).map(|member| member.peer_address.ip()).collect()
    }

    /// Whether the control plane still depends on a standalone server, because three hosts have not taken over yet.
    pub fn is_standalone_server_voting(&self) -> bool {
        self.directory.raft_replica().status().members.iter().any(|member| is_standalone_az(&member.az))
    }

    /// Builds the current desired state of a host.
    ///
    /// # Errors
    /// Fails if the directory or a file cannot be read. The same applies to all methods below.
    pub fn build_desired_state(
        &self,
        view: &dyn StateReader,
        name: &HostName,
        host: &HostRecord,
    ) -> Result<HostDesiredState, ProvisionError> {
        let rollout = self.long_poll.rollout()?;
        let mut nodes = Vec::new();
        for placed_node in &host.nodes {
            let action = match placed_node.desired {
                DesiredState::Run => {
                    self.node_setup(view, &placed_node.node_ref)?.map(|setup| NodeAction::Run(Box::new(setup)))
                }
                DesiredState::Stop => Some(NodeAction::Stop),
                DesiredState::Remove => Some(NodeAction::Remove),
            };
            nodes.extend(action.map(|action| NodeDesiredState { node: placed_node.node_ref.clone(), action }));
        }

        let worker = self.worker_setup(view, name, host)?;
        let mode = match &host.maintenance_state {
            MaintenanceState::None | MaintenanceState::DrainRequested => HostMode::Serve,
            MaintenanceState::Restarting => HostMode::RestartOutdated,
            MaintenanceState::Drained { boot_id } => HostMode::StopUntilReboot { boot_id: boot_id.clone() },
        };

        Ok(HostDesiredState {
            version: host.version,
            mode,
            default_build: rollout
                .as_ref()
                .map_or(host.build.as_str(), |rollout| rollout.desired_build("", None))
                .into(),
            builds: rollout
                .map(|rollout| rollouts::build_assignments(name, host, worker.is_some(), &rollout))
                .unwrap_or_default(),
            control_plane_addresses: self.control_plane_addresses(),
            control_plane_node_id: host.control_plane_node_id,
            runs_router: host.runs_router,
            routers_serve_only_plain_http: self.routers_serve_only_plain_http()?,
            config: self.config_for_host(view, host, worker.is_some())?,
            secrets: self.missing_secrets(view, name, host)?,
            removed_processes: self.removed_processes(view, name, host, worker.is_some())?,
            revoked_keys: read::hosts::revoked_keys(view)?,
            rotation: Self::rotation_step(view, host)?,
            worker,
            nodes,
        })
    }

    /// Waits until the ETag of the host's desired state differs from `known_etag`, or until the host's next report is
    /// due.
    pub async fn wait_for_desired_state_change(&self, name: &HostName, known_etag: &str) -> Result<(), ProvisionError> {
        let shared_inputs = || {
            let is_plain_http = self.routers_serve_only_plain_http()?;
            let config_changed_at = read::host_config::changed_at(&self.directory.local_view())?;
            let revision = read::secrets::history(&self.directory.local_view())?.revision;
            Ok((self.index()?.version, self.control_plane_addresses(), is_plain_http, config_changed_at, revision))
        };

        let is_unchanged = || {
            let view = self.directory.local_view();
            let Some(host) = read::hosts::host(&view, name)? else { return Ok(false) };
            Ok(desired_state_etag(&self.build_desired_state(&view, name, &host)?) == known_etag)
        };

        self.long_poll.wait(shared_inputs, is_unchanged).await
    }

    /// Returns the settings with which the host runs a transfer worker, or `None` if it runs none.
    pub(super) fn worker_role(
        view: &dyn StateReader,
        name: &HostName,
        host: &HostRecord,
    ) -> Result<Option<WorkerRole>, ProvisionError> {
        Ok(read::hosts::worker_role(view, name)?.or(host.is_voter_candidate().then(WorkerRole::default)))
    }

    fn worker_setup(
        &self,
        view: &dyn StateReader,
        name: &HostName,
        host: &HostRecord,
    ) -> Result<Option<WorkerSetup>, ProvisionError> {
        let Some(WorkerRole { region }) = Self::worker_role(view, name, host)? else { return Ok(None) };
        let token = self.fleet_key(view)?.worker_token(&host.token_digest);
        Ok(Some(WorkerSetup { region, token: Secret(token) }))
    }

    /// Returns the token of a host's transfer worker, or `None` unless the host exists and has the worker role.
    pub fn worker_token(&self, name: &str) -> Result<Option<Token>, ProvisionError> {
        let (Ok(name), view) = (name.parse::<HostName>(), self.directory.local_view()) else { return Ok(None) };
        let Some(host) = read::hosts::host(&view, &name)? else { return Ok(None) };
        if read::hosts::is_revoked(&view, &host.token_digest)? {
            return Ok(None);
        }

        Ok(self.worker_setup(&view, &name, &host)?.map(|setup| Token::parse(&setup.token.0).expect("64 hex digits")))
    }

    /// Returns whether every router serves only plain HTTP and listens on all network interfaces. The result is false
    /// as soon as one router reports a different configuration. Otherwise it is `None` until the host of every router
    /// has reported.
    fn routers_serve_only_plain_http(&self) -> Result<Option<bool>, ProvisionError> {
        // Cached, because every host needs the result and computing it reads the reports of all routers.
        let mut cached = self.plain_http_only_cache.lock();
        let now = self.clock.now();
        if let Some((_, is_plain_http_only)) = cached.filter(|(cached_at, _)| now < *cached_at + REPORT_POLL_INTERVAL) {
            return Ok(is_plain_http_only);
        }

        let router_reports: Vec<_> = self
            .index()?
            .routers
            .iter()
            // A standalone server takes its addresses from its own options, which say nothing about the other routers.
            .filter(|(_, record)| !record.is_standalone())
            .map(|(name, _)| self.reports.get(name)?.router_serves_only_plain_http)
            .collect();
        let is_plain_http_only = match router_reports.contains(&Some(false)) {
            true => Some(false),
            false => router_reports.into_iter().reduce(Option::and).flatten(),
        };

        *cached = Some((now, is_plain_http_only));
        Ok(is_plain_http_only)
    }

    /// Returns the desired state of a host that was removed, which tells it to leave the fleet.
    pub fn desired_state_of_removed_host(&self) -> HostDesiredState {
        HostDesiredState {
            mode: HostMode::StopPermanently,
            control_plane_addresses: self.control_plane_addresses(),
            ..HostDesiredState::default()
        }
    }

    /// Returns the secrets that a host needs for its roles and has reported as missing.
    fn missing_secrets(
        &self,
        view: &dyn StateReader,
        name: &HostName,
        host: &HostRecord,
    ) -> Result<BTreeMap<FleetSecret, Secret>, ProvisionError> {
        let missing = self.reports.get(name).map(|report| report.missing_secrets).unwrap_or_default();
        let needed = FleetSecret::for_roles(host.roles()).iter().filter(|secret| missing.contains(secret));
        // A fleet that an old build created does not have every secret.
        let exists = |secret: &&FleetSecret| self.config.host_dir().secret_file(**secret).exists();
        needed.filter(exists).map(|secret| Ok((*secret, self.secret(view, *secret)?))).collect()
    }

    /// Returns the processes of the roles that were removed from a host. A control plane node keeps running until it
    /// has left the Raft group.
    fn removed_processes(
        &self,
        view: &dyn StateReader,
        name: &HostName,
        host: &HostRecord,
        has_worker: bool,
    ) -> Result<Vec<String>, ProvisionError> {
        let Some(removed) = read::hosts::removed_roles(view, name)? else { return Ok(Vec::new()) };
        let is_member = host.control_plane_node_id.is_some() || self.control_plane_addresses().contains(&host.address);
        let processes = [
            (CONTROL_PLANE_PROCESS, removed.control_plane && !is_member),
            (ROUTER_PROCESS, removed.router && !host.runs_router),
            (WORKER_PROCESS, (removed.worker || removed.control_plane) && !has_worker),
        ];
        Ok(processes.into_iter().filter(|(_, is_removed)| *is_removed).map(|(process, _)| process.into()).collect())
    }

    fn node_setup(&self, view: &dyn StateReader, node: &NodeRef) -> Result<Option<NodeSetup>, ProvisionError> {
        let Some(cell) = read::cell(view, &node.cell)? else { return Ok(None) };
        let blueprint = match read::blueprint(view, &cell.blueprint_hash)? {
            Some(record) => record.text,
            None => to_toml(&self.blueprints.for_cell(&node.cell, &cell.blueprint, &cell.blueprint_hash)?),
        };

        let fleet_key = self.fleet_key(view)?;
        Ok(Some(NodeSetup {
            region: cell.region_or(&self.config.region).into(),
            blueprint,
            admin_token: Secret(fleet_key.cell_token(&node.cell, "admin")),
            peer_token: Secret(fleet_key.cell_token(&node.cell, "peer")),
            cell_key: Secret(fleet_key.cell_key(&node.cell)),
            is_cell_being_certified: is_being_stamped(&cell.state),
            allocation: read::placement::allocation(view, node)?,
        }))
    }
}
