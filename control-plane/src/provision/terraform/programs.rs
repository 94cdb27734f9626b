//! Rollouts on machines created by Terraform. Each runs a [supervisor](crate::agent::supervisor) that reports its status and fetches its orders.

use crate::{
    directory::{
        Directory, read,
        record::{hosts::node_name, rollout::BuildRollout},
    },
    limits::rollouts::SILENT_ROUTER_AWAITED,
    provision::{
        ProvisionError,
        hosts::wire::{Server, ServerOrders, ServerReport},
        long_poll::{LongPoll, tag},
        programs::{Group, Process, Programs},
        reports::Reports,
    },
};
use async_trait::async_trait;
use bulkhead_model::NodeId;
use bulkhead_service::env::Clock;
use std::path::PathBuf;

pub struct Supervisors {
    /// The directory of this machine's supervisor.
    home: PathBuf,
    reports: Reports<String, ServerReport>,
    long_poll: LongPoll<()>,
    directory: Directory,
}

fn control_plane_name(node: NodeId) -> String {
    format!("control-plane-{node}")
}

fn name(server: &Server) -> String {
    match server {
        Server::Node { cell, node } => node_name(cell, *node),
        Server::Router { admin, .. } => format!("router-{admin}"),
        Server::ControlPlane { node, .. } => control_plane_name(*node),
        Server::Worker { name, .. } => format!("worker-{name}"),
    }
}

/// A server's part of the last rollout.
fn orders(server: &Server, rollout: &BuildRollout) -> ServerOrders {
    let (name, cell) = (name(server), if let Server::Node { cell, .. } = server { Some(cell) } else { None });
    ServerOrders {
        build: Some(rollout.build_of(&name, cell).into()),
        restarts: rollout.restarts(&name),
        next: rollout.is_under_way().then(|| rollout.build.clone()),
        on_trial: rollout.on_trial().map(str::to_owned),
        tag: None,
    }
}

impl Supervisors {
    pub fn new(home: PathBuf, directory: Directory, clock: Clock) -> Self {
        Self {
            home,
            reports: Reports::new(SILENT_ROUTER_AWAITED, clock),
            long_poll: LongPoll::new(directory.clone()),
            directory,
        }
    }

    pub fn orders(&self, server: &Server) -> Result<ServerOrders, ProvisionError> {
        Ok(self.long_poll.rollout()?.map(|rollout| orders(server, &rollout)).unwrap_or_default())
    }

    /// Waits until the server's orders no longer have the tag `known`, or the next report is due.
    pub async fn wait_for_orders(&self, server: &Server, known: &str) -> Result<(), ProvisionError> {
        self.long_poll.wait(|| Ok(()), || Ok(tag(&self.orders(server)?) == known)).await
    }

    pub fn hear(&self, report: ServerReport) {
        self.reports.hear(name(&report.server), report);
    }
}

#[async_trait]
impl Programs for Supervisors {
    fn home(&self) -> PathBuf {
        self.home.clone()
    }

    fn has_listened(&self) -> bool {
        self.reports.has_listened()
    }

    /// The directory names the nodes of cells and of the control plane. Routers and workers come and go, so only their reports do.
    fn processes(&self, build: &str) -> Result<Vec<Process>, ProvisionError> {
        let mut all = Vec::new();
        for member in self.directory.replica().status().members {
            let name = control_plane_name(member.node);
            let api = match self.reports.of(&name).map(|report| report.server) {
                Some(Server::ControlPlane { api, .. }) => api,
                Some(_) | None => member.peer,
            };
            all.push(Process::silent(name, Group::ControlPlane, member.node, api, None));
        }
        for ServerReport { server, .. } in self.reports.remembered() {
            if let Server::Router { admin, s3 } = server {
                all.push(Process::silent(name(&server), Group::Routers, NodeId(1), admin, Some(s3)));
            } else if let Server::Worker { admin, .. } = server {
                all.push(Process::silent(name(&server), Group::Workers, NodeId(1), admin, None));
            }
        }
        for (id, cell) in read::cells(&self.directory.local_view())? {
            all.extend(cell.nodes.iter().map(|node| Process::of_node(&id, node)));
        }
        let described = |process: Process| match self.reports.of(&process.name) {
            Some(ServerReport { running, started_with, stopped, builds, .. }) => {
                let has_build = builds.iter().any(|known| known == build);
                Process { running, started_with, stopped, is_excused: false, has_build, ..process }
            }
            None => process,
        };
        Ok(all.into_iter().map(described).collect())
    }

    async fn follow(&self, _: &BuildRollout) -> Result<(), ProvisionError> {
        Ok(())
    }
}
