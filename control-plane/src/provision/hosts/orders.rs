//! Builds a host's orders from its record, and issues its TLS certificate.

use super::{Hosts, programs};
use crate::{
    authority,
    directory::{
        format, read,
        record::hosts::{DesiredState, HostRecord, Turn, WorkerRole},
    },
    limits::hosts::CERTIFICATE_DAYS,
    provision::{
        ProvisionError,
        long_poll::tag,
        tokens::{self, derive},
    },
};
use bulkhead_api::CellState;
use bulkhead_hosting::{
    files::to_toml,
    limits::REPORT_INTERVAL,
    wire::{Action, Builds, Duty, FleetSecret, NodeOrder, NodeRef, NodeSetup, Orders, Secret, WorkerSetup},
};
use bulkhead_model::HostName;
use bulkhead_replica::Reader;
use bulkhead_service::auth::Token;
use std::{fs, net::IpAddr, path::Path};

/// The version of the index, the control plane's addresses, the directory's format, and whether routers are unrestricted.
pub(super) type Shared = (u64, Vec<IpAddr>, u8, Option<bool>);

fn text(file: &Path) -> Result<String, ProvisionError> {
    let text = fs::read_to_string(file).map_err(|why| ProvisionError::File { file: file.to_owned(), why })?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

impl Hosts {
    /// The addresses of the control plane's voters.
    pub fn control_plane(&self) -> Vec<IpAddr> {
        self.directory.replica().status().members.iter().map(|member| member.peer.ip()).collect()
    }

    /// # Errors
    /// When the directory or a file cannot be read. The same holds for all calls below.
    pub fn orders(&self, view: &dyn Reader, name: &HostName, host: &HostRecord) -> Result<Orders, ProvisionError> {
        let rollout = self.long_poll.rollout()?;
        let mut nodes = Vec::new();
        for placed in &host.nodes {
            let action = match placed.desired {
                DesiredState::Run => self.setup(view, &placed.node)?.map(|setup| Action::Run(Box::new(setup))),
                DesiredState::Stop => Some(Action::Stop),
                DesiredState::Remove => Some(Action::Remove),
            };
            nodes.extend(action.map(|action| NodeOrder { node: placed.node.clone(), action }));
        }
        let worker = self.worker(view, name, host)?;
        let duty = match &host.turn {
            Turn::None | Turn::AwaitsDrain => Duty::Serve,
            Turn::Restarting => Duty::Restart,
            Turn::Drained { boot } => Duty::Rest { boot: boot.clone() },
        };
        Ok(Orders {
            version: host.version,
            duty,
            build: rollout.as_ref().map_or(host.build.as_str(), |rollout| rollout.build_of("", None)).into(),
            builds: rollout.map(|rollout| programs::builds(name, host, worker.is_some(), &rollout)).unwrap_or_default(),
            control_plane: self.control_plane(),
            control_plane_node: host.control_plane,
            router: host.router,
            routers_are_unrestricted: self.routers_are_unrestricted()?,
            worker,
            nodes,
        })
    }

    /// Waits until the host's orders no longer have the tag `known`, or the next report is due.
    pub async fn wait_for_orders(&self, name: &HostName, known: &str) -> Result<(), ProvisionError> {
        let shared = || {
            let format = self.directory.replica().version();
            Ok((self.index()?.version, self.control_plane(), format, self.routers_are_unrestricted()?))
        };
        let is_unchanged = || {
            let view = self.directory.local_view();
            let Some(host) = read::hosts::host(&view, name)? else { return Ok(false) };
            Ok(tag(&self.orders(&view, name, &host)?) == known)
        };
        self.long_poll.wait(shared, is_unchanged).await
    }

    /// No host runs a worker before format 12, because until then the fleet can roll back to a build without the role.
    pub(super) fn worker_role(
        &self,
        view: &dyn Reader,
        name: &HostName,
        host: &HostRecord,
    ) -> Result<Option<WorkerRole>, ProvisionError> {
        let role = read::hosts::worker_role(view, name)?.or(host.control_plane.map(|_| WorkerRole::default()));
        Ok(role.filter(|_| self.directory.replica().version() >= format::V12))
    }

    fn worker(
        &self,
        view: &dyn Reader,
        name: &HostName,
        host: &HostRecord,
    ) -> Result<Option<WorkerSetup>, ProvisionError> {
        let Some(WorkerRole { region }) = self.worker_role(view, name, host)? else { return Ok(None) };
        let token = tokens::of_worker(&self.config.home().secret(FleetSecret::FleetKey), &host.token_digest)?;
        Ok(Some(WorkerSetup { region, token: Secret(token) }))
    }

    /// The token of a host's worker. `None` unless the host exists and has the role.
    pub fn worker_token(&self, name: &str) -> Result<Option<Token>, ProvisionError> {
        let (Ok(name), view) = (name.parse::<HostName>(), self.directory.local_view()) else { return Ok(None) };
        let Some(host) = read::hosts::host(&view, &name)? else { return Ok(None) };
        Ok(self.worker(&view, &name, &host)?.map(|setup| Token::new(&setup.token.0).expect("64 hex digits")))
    }

    /// One restricted router settles the question. Otherwise every router's host must have reported.
    fn routers_are_unrestricted(&self) -> Result<Option<bool>, ProvisionError> {
        // Every host asks, and the answer requires reading the reports of all routers.
        let mut cached = self.unrestricted_routers.lock();
        let now = self.clock.now();
        if let Some((_, answer)) = cached.filter(|(at, _)| now < *at + REPORT_INTERVAL) {
            return Ok(answer);
        }
        let reported: Vec<_> =
            self.index()?.routers.iter().map(|(name, _)| self.reports.of(name)?.router_is_unrestricted).collect();
        let answer = match reported.contains(&Some(false)) {
            true => Some(false),
            false => reported.into_iter().reduce(Option::and).flatten(),
        };
        *cached = Some((now, answer));
        Ok(answer)
    }

    /// The orders of a host that was removed.
    pub fn dismissal(&self) -> Orders {
        Orders {
            version: 0,
            duty: Duty::Leave,
            build: String::new(),
            builds: Builds::default(),
            control_plane: self.control_plane(),
            control_plane_node: None,
            router: false,
            routers_are_unrestricted: None,
            worker: None,
            nodes: Vec::new(),
        }
    }

    fn setup(&self, view: &dyn Reader, node: &NodeRef) -> Result<Option<NodeSetup>, ProvisionError> {
        let Some(cell) = read::cell(view, &node.cell)? else { return Ok(None) };
        let blueprint = match read::blueprint(view, &cell.blueprint_hash)? {
            Some(record) => record.text,
            None => to_toml(&self.blueprints.of(&node.cell, &cell.blueprint, &cell.blueprint_hash)?),
        };
        let key = self.config.home().secret(FleetSecret::FleetKey);
        let secret = |purpose| derive(&key, &node.cell, purpose).map(Secret);
        Ok(Some(NodeSetup {
            region: cell.region(&self.config.region).into(),
            blueprint,
            admin_token: secret("admin")?,
            peer_token: secret("peer")?,
            key: secret("key")?,
            is_certified_now: cell.state == CellState::Certifying,
        }))
    }

    pub fn secret(&self, secret: FleetSecret) -> Result<Secret, ProvisionError> {
        text(&self.config.home().secret(secret)).map(Secret)
    }

    /// The certificate of the fleet's CA.
    pub fn ca(&self) -> Result<String, ProvisionError> {
        text(&self.config.home().tls().ca)
    }

    /// A certificate for a host's key and address. That of the CA follows it, for machines that know only its fingerprint.
    pub fn certificate(&self, name: &HostName, host: &HostRecord) -> Result<String, ProvisionError> {
        let signer = self.secret(FleetSecret::CaKey)?;
        let key = hex::decode(&host.public_key).unwrap_or_default();
        let issued = authority::certify(&signer.0, name.as_str(), host.address, &key, CERTIFICATE_DAYS, &self.clock);
        Ok(issued? + &self.ca()?)
    }
}
