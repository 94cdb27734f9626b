//! Rollouts on machines created by Terraform. Each runs a supervisor that reports its status and fetches its orders.

use crate::{
    directory::{
        Directory, read,
        record::rollout::{BuildRollout, RolloutState},
    },
    limits::rollouts::SILENT_ROUTER_AWAITED,
    provision::{
        ProvisionError,
        long_poll::{LongPoll, tag},
        programs::{Group, Process, Programs},
        reports::Reports,
    },
};
use async_trait::async_trait;
use bulkhead_hosting::wire::{Server, ServerOrders, ServerReport, node_name};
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

fn worker_name(name: &str) -> String {
    format!("worker-{name}")
}

fn name(server: &Server) -> String {
    match server {
        Server::Node { cell, node } => node_name(cell, *node),
        Server::Router { admin, .. } => format!("router-{admin}"),
        Server::ControlPlane { node, .. } => control_plane_name(*node),
        Server::Worker { name, .. } => worker_name(name.as_str()),
    }
}

/// A server's part of the last rollout.
fn orders(server: &Server, rollout: &BuildRollout) -> ServerOrders {
    let name = name(server);
    let cell = if let Server::Node { cell, .. } = server { Some(cell) } else { None };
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

    /// The directory names the nodes of cells and of the control plane. Routers come and go, so only their reports do.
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
        // Workers are upgraded after the control plane, whose restart discards the reports of silent machines.
        let rollout = self.long_poll.rollout()?;
        let is_rollback = rollout.as_ref().is_some_and(|last| matches!(last.state, RolloutState::RollingBack { .. }));
        for (worker, record) in read::workers::all(&self.directory.local_view())? {
            let name = worker_name(&worker);
            // A worker without a supervisor is upgraded and rolled back by hand.
            let has_right_build = if is_rollback { record.build != build } else { record.build == build };
            let is_done = || has_right_build && !rollout.as_ref().is_some_and(|last| last.has_reached(&name));
            if all.iter().all(|known| known.name != name) && !is_done() {
                all.push(Process::silent(name, Group::Workers, NodeId(1), record.admin, None));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        directory::{command::workers::WorkerCommand, record::workers::WorkerRecord},
        rollouts::{command::RolloutCommand, rules},
        testing::World,
    };

    #[tokio::test]
    async fn a_rollout_includes_a_registered_worker_whose_supervisor_has_not_reported() {
        let world = World::start().await;
        let supervisors = Supervisors::new(PathBuf::new(), world.cx.directory.clone(), world.cx.env.clock.clone());
        let excused = |build| {
            let all = supervisors.processes(build).expect("readable");
            Vec::from_iter(all.iter().filter(|one| one.group == Group::Workers).map(|one| one.is_excused))
        };
        let record = WorkerRecord { region: None, admin: world.admin, build: "1".into(), down_since: None };
        world.propose(WorkerCommand::NoteWorker { name: "w".into(), record }).await;
        assert_eq!(excused("2"), [true]);
        assert!(excused("1").is_empty(), "the worker already has the build");
        world.propose(RolloutCommand::StartRollout(Box::new(rules::tests::rollout(Vec::new())))).await;
        let mut next = Box::new(read::rollout(&world.cx.directory.local_view()).expect("readable").expect("started"));
        next.state = RolloutState::RollingBack { why: "requested".into() };
        world.propose(RolloutCommand::StepRollout { next, step: None }).await;
        assert_eq!(excused("1"), [true], "the worker has the build that is being rolled back");
        assert!(excused("2").is_empty());
        let server = Server::Worker { name: "w".parse().expect("a label"), admin: world.admin };
        let builds = Vec::new();
        supervisors.hear(ServerReport {
            server,
            running: None,
            started_with: None,
            stopped: None,
            builds,
            known_tag: None,
        });
        assert_eq!(excused("2"), [false]);
    }
}
