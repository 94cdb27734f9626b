//! Carries out rollouts on machines created by Terraform. Each machine runs a supervisor process, which reports its
//! status and fetches its desired state (the build to run, whether it may restart, and the revoked keys).

use crate::{
    directory::{
        Directory, read,
        record::rollout::{BuildRollout, RolloutState},
    },
    limits::rollouts::UNREACHABLE_ROUTER_TIMEOUT,
    provision::{
        ProvisionError,
        long_poll::{LongPoll, desired_state_etag},
        reports::LatestReports,
        rollout_provisioner::{Process, ProcessGroup, RolloutProvisioner},
    },
};
use async_trait::async_trait;
use bulkhead_hosting::{
    cold_start,
    protocol::{ServerDesiredState, ServerReport, SupervisedServer, node_name, revoked_keys_digest},
};
use bulkhead_model::NodeId;
use bulkhead_service::env::Clock;
use std::{net::IpAddr, path::PathBuf};

pub struct Supervisors {
    /// The directory of this machine's supervisor.
    supervisor_dir: PathBuf,
    reports: LatestReports<String, ServerReport>,
    long_poll: LongPoll<()>,
    directory: Directory,
}

fn control_plane_name(node: NodeId) -> String {
    format!("control-plane-{node}")
}

fn worker_name(name: &str) -> String {
    format!("worker-{name}")
}

fn process_name(server: &SupervisedServer) -> String {
    match server {
        SupervisedServer::Node { cell, node } => node_name(cell, *node),
        SupervisedServer::Router { admin, .. } => format!("router-{admin}"),
        SupervisedServer::ControlPlane { node, .. } => control_plane_name(*node),
        SupervisedServer::Worker { name, .. } => worker_name(name.as_str()),
    }
}

/// Returns the desired state of a server, derived from the latest rollout.
fn desired_state(server: &SupervisedServer, rollout: &BuildRollout) -> ServerDesiredState {
    let name = process_name(server);
    let cell = if let SupervisedServer::Node { cell, .. } = server { Some(cell) } else { None };
    let build = rollout.desired_build(&name, cell);

    // This control plane is newer than the build on which the last rollout has settled, so the fleet was upgraded by a
    // cold start, and no machine may have that build. Each supervisor then keeps the build that it has.
    let is_settled = matches!(rollout.state, RolloutState::Finished | RolloutState::RolledBack { .. });
    if is_settled && cold_start::may_be_below_floor(build) {
        return ServerDesiredState::default();
    }

    ServerDesiredState {
        build: Some(build.into()),
        may_restart: rollout.is_restarting(&name),
        next_build: rollout.is_in_progress().then(|| rollout.build.clone()),
        trial_build: rollout.trial_build().map(str::to_owned),
        ..ServerDesiredState::default()
    }
}

impl Supervisors {
    pub fn new(supervisor_dir: PathBuf, directory: Directory, clock: Clock) -> Self {
        Self {
            supervisor_dir,
            reports: LatestReports::new(UNREACHABLE_ROUTER_TIMEOUT, clock),
            long_poll: LongPoll::new(directory.clone()),
            directory,
        }
    }

    pub fn desired_state(&self, server: &SupervisedServer) -> Result<ServerDesiredState, ProvisionError> {
        let builds = self.long_poll.rollout()?.map(|rollout| desired_state(server, &rollout)).unwrap_or_default();
        Ok(ServerDesiredState { revoked_keys: read::hosts::revoked_keys(&self.directory.local_view())?, ..builds })
    }

    /// Returns the processes that have not confirmed all revoked keys, each with whether it is reporting. Omits the
    /// processes at the address `except`.
    pub fn lacking_revocations(&self, except: IpAddr) -> Result<Vec<(String, bool)>, ProvisionError> {
        let digest = revoked_keys_digest(&read::hosts::revoked_keys(&self.directory.local_view())?);
        let others = self.processes("")?.into_iter().filter(|process| process.admin_address.ip() != except);
        let lacking = others.filter_map(|process| match self.reports.get(&process.name) {
            Some(report) if report.revoked_keys_digest == digest => None,
            report => Some((process.name, report.is_some())),
        });
        Ok(lacking.collect())
    }

    /// Waits until the ETag of the server's desired state differs from `known_etag`, or until the next report is due.
    pub async fn wait_for_desired_state_change(
        &self,
        server: &SupervisedServer,
        known_etag: &str,
    ) -> Result<(), ProvisionError> {
        self.long_poll.wait(|| Ok(()), || Ok(desired_state_etag(&self.desired_state(server)?) == known_etag)).await
    }

    pub fn record_report(&self, report: ServerReport) {
        self.reports.record(process_name(&report.server), report);
    }
}

#[async_trait]
impl RolloutProvisioner for Supervisors {
    fn builds_parent_dir(&self) -> PathBuf {
        self.supervisor_dir.clone()
    }

    fn has_waited_for_first_reports(&self) -> bool {
        self.reports.has_waited_for_first_reports()
    }

    /// Lists the fleet's processes. The nodes of cells and of the control plane are known from the directory. Routers
    /// can be added and removed at any time, so they are known only from their supervisors' reports.
    fn processes(&self, build: &str) -> Result<Vec<Process>, ProvisionError> {
        let mut processes = Vec::new();
        for member in self.directory.raft_replica().status().members {
            let name = control_plane_name(member.node);
            let api = match self.reports.get(&name).map(|report| report.server) {
                Some(SupervisedServer::ControlPlane { api, .. }) => api,
                Some(_) | None => member.peer_address,
            };
            processes.push(Process::without_report(name, ProcessGroup::ControlPlane, member.node, api, None));
        }

        for ServerReport { server, .. } in self.reports.retained() {
            if let SupervisedServer::Router { admin, s3 } = server {
                processes.push(Process::without_report(
                    process_name(&server),
                    ProcessGroup::Routers,
                    NodeId(1),
                    admin,
                    Some(s3),
                ));
            } else if let SupervisedServer::Worker { admin, .. } = server {
                processes.push(Process::without_report(
                    process_name(&server),
                    ProcessGroup::Workers,
                    NodeId(1),
                    admin,
                    None,
                ));
            }
        }

        // Also add the workers that are registered in the directory but have not reported. Workers are upgraded after
        // the control plane, and its restart discards the in-memory reports of unreachable machines.
        let rollout = self.long_poll.rollout()?;
        let is_rollback =
            rollout.as_ref().is_some_and(|rollout| matches!(rollout.state, RolloutState::RollingBack { .. }));

        for (worker, record) in read::workers::all(&self.directory.local_view())? {
            let name = worker_name(&worker);
            // A worker without a supervisor is upgraded and rolled back by hand, so omit it once it has the desired
            // build.
            let has_desired_build = if is_rollback { record.build != build } else { record.build == build };
            let was_switched_manually =
                || has_desired_build && !rollout.as_ref().is_some_and(|rollout| rollout.has_updated(&name));
            if processes.iter().all(|process| process.name != name) && !was_switched_manually() {
                processes.push(Process::without_report(
                    name,
                    ProcessGroup::Workers,
                    NodeId(1),
                    record.admin_address,
                    None,
                ));
            }
        }

        for (id, cell) in read::cells(&self.directory.local_view())? {
            processes.extend(cell.nodes.iter().map(|node| Process::for_node(&id, node)));
        }

        let with_report = |process: Process| match self.reports.get(&process.name) {
            Some(ServerReport {
                running, last_started_build, last_stopped_instance, installed_builds: builds, ..
            }) => {
                let has_build = builds.iter().any(|installed| installed == build);
                Process {
                    running,
                    started_with_build: last_started_build,
                    last_stopped_instance,
                    is_expected_down: false,
                    has_rollout_build: has_build,
                    ..process
                }
            }
            None => process,
        };

        Ok(processes.into_iter().map(with_report).collect())
    }

    async fn apply_rollout(&self, _: &BuildRollout) -> Result<(), ProvisionError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        directory::{command::workers::WorkerCommand, record::workers::WorkerRecord},
        rollouts::{command::RolloutCommand, rules},
        testing::ControlPlaneFixture,
    };

    #[test]
    fn build_from_before_a_cold_start_is_not_assigned() {
        let server = SupervisedServer::Node { cell: "c1".parse().expect("a valid name"), node: NodeId(1) };
        let assigned_build = |build: &str, state| {
            let sample = rules::tests::sample_rollout(Vec::new());
            let rollout = BuildRollout { build: build.into(), previous_build: build.into(), state, ..sample };
            desired_state(&server, &BuildRollout { initial_builds: Default::default(), ..rollout }).build
        };

        assert_eq!(assigned_build("0.1.0+a", RolloutState::Finished), None);
        assert_eq!(assigned_build("0.1.0+a", RolloutState::AwaitingFinish), Some("0.1.0+a".into()));
        assert_eq!(assigned_build("0.2.0+a", RolloutState::Finished), Some("0.2.0+a".into()));
    }

    #[tokio::test]
    async fn rollout_includes_registered_worker_without_supervisor_report() {
        let fixture = ControlPlaneFixture::start().await;
        let supervisors = Supervisors::new(PathBuf::new(), fixture.cx.directory.clone(), fixture.cx.env.clock.clone());
        let expected_down_flags = |build| {
            let processes = supervisors.processes(build).expect("readable");
            Vec::from_iter(
                processes
                    .iter()
                    .filter(|process| process.group == ProcessGroup::Workers)
                    .map(|process| process.is_expected_down),
            )
        };

        let record = WorkerRecord {
            region: None,
            admin_address: fixture.cell_admin_address,
            build: "1".into(),
            down_since: None,
        };
        fixture.propose(WorkerCommand::RecordWorker { name: "w".into(), record }).await;
        assert_eq!(expected_down_flags("2"), [true]);
        assert!(expected_down_flags("1").is_empty(), "the worker already has the build");
        fixture.propose(RolloutCommand::StartRollout(Box::new(rules::tests::sample_rollout(Vec::new())))).await;

        let mut next_rollout =
            Box::new(read::last_rollout(&fixture.cx.directory.local_view()).expect("readable").expect("started"));
        next_rollout.state = RolloutState::RollingBack { reason: "requested".into() };
        fixture.propose(RolloutCommand::UpdateRollout { next: next_rollout, step_description: None }).await;
        assert_eq!(expected_down_flags("1"), [true], "the worker has the build that is being rolled back");
        assert!(expected_down_flags("2").is_empty());

        let server =
            SupervisedServer::Worker { name: "w".parse().expect("a valid name"), admin: fixture.cell_admin_address };
        let builds = Vec::new();
        supervisors.record_report(ServerReport {
            server,
            running: None,
            last_started_build: None,
            last_stopped_instance: None,
            installed_builds: builds,
            revoked_keys_digest: None,
            last_desired_state_etag: None,
        });

        assert_eq!(expected_down_flags("2"), [false]);
    }
}
