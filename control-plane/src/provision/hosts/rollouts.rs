//! Carries out rollouts on hosts. A host's desired state specifies a build for each process, and the host's agent
//! installs that build.

use super::{
    HostProvisioner,
    placement::{NodeRequest, choose_hosts},
    rules::ObservedHost,
};
use crate::{
    directory::record::{hosts::HostRecord, placement::CellPurpose, rollout::BuildRollout},
    provision::{
        ProvisionError,
        rollout_provisioner::{Process, ProcessGroup, RolloutProvisioner, TrialCell},
        temporary,
    },
};
use async_trait::async_trait;
use bulkhead_hosting::{
    allocation::NodeKind,
    protocol::{BuildAssignments, CONTROL_PLANE_PROCESS, ROUTER_PROCESS, WORKER_PROCESS, ports},
};
use bulkhead_model::{Blueprint, CellId, HostName, NodeId};
use bulkhead_raft_store::StateReader;
use std::{net::SocketAddr, path::PathBuf};

/// Returns the processes of a host, each paired with the name that the host uses for it.
pub(super) fn host_processes(name: &HostName, host: &HostRecord, has_worker: bool) -> Vec<(String, Process)> {
    let address = |port| SocketAddr::new(host.address, port);
    let role_process = |local_name: &str, group, node, admin, s3| {
        (
            local_name.to_owned(),
            Process::without_report(format!("{local_name}-{name}"), group, node, address(admin), s3),
        )
    };

    let control_plane = host.control_plane_node_id.map(|node| {
        role_process(CONTROL_PLANE_PROCESS, ProcessGroup::ControlPlane, node, ports::CONTROL_PLANE_API, None)
    });
    // The router of a standalone server has no known ports, so no other router can rely on it.
    let router = (host.runs_router && !host.is_standalone()).then(|| {
        role_process(
            ROUTER_PROCESS,
            ProcessGroup::Routers,
            NodeId(1),
            ports::ROUTER_ADMIN,
            Some(address(ports::ROUTER_S3)),
        )
    });
    let worker =
        has_worker.then(|| role_process(WORKER_PROCESS, ProcessGroup::Workers, NodeId(1), ports::WORKER_ADMIN, None));
    let nodes = host
        .nodes_desired_to_run()
        .map(|node_ref| (node_ref.name(), Process::for_node(&node_ref.cell, &node_ref.node)));
    control_plane.into_iter().chain(router).chain(worker).chain(nodes).collect()
}

/// Returns the part of a host's desired state that specifies which build each of its processes must run.
pub fn build_assignments(
    name: &HostName,
    host: &HostRecord,
    has_worker: bool,
    rollout: &BuildRollout,
) -> BuildAssignments {
    let processes = host_processes(name, host, has_worker);
    let build_entry = |(local_name, process): &(String, Process)| {
        let cell = if let ProcessGroup::Cell(cell) = &process.group { Some(cell) } else { None };
        (local_name.clone(), rollout.desired_build(&process.name, cell).to_owned())
    };

    BuildAssignments {
        by_process: processes.iter().map(build_entry).collect(),
        restartable_process: processes
            .iter()
            .find(|(_, process)| rollout.is_restarting(&process.name))
            .map(|(local_name, _)| local_name.clone()),
        next_build: rollout.is_in_progress().then(|| rollout.build.clone()),
        trial_build: rollout.trial_build().map(str::to_owned),
    }
}

impl HostProvisioner {
    /// Chooses the trial cell for a blueprint. It has the full size only if there are enough empty hosts, because its
    /// load test would disturb other cells.
    pub fn plan_trial_cell(&self, cell: &CellId, template: &Blueprint) -> Result<TrialCell, ProvisionError> {
        let mut candidates = self.candidates()?;
        candidates.retain(|candidate| candidate.is_free_for(template));
        let request = NodeRequest { cell, blueprint: template, kind: NodeKind::Permanent, old_index_disk: None };
        let count = template.topology.nodes_per_az as usize;
        let azs = &template.topology.azs;
        if azs.iter().all(|az| choose_hosts(&candidates, az, request, count).is_ok()) {
            return Ok(TrialCell::FullSize);
        }

        let blueprint = temporary::blueprint(template, 0, 0);
        Ok(match self.no_room_reason(cell, &blueprint, Some(&CellPurpose::Trial))? {
            Some(reason) => TrialCell::NoRoom(reason),
            None => TrialCell::Small(Box::new(blueprint)),
        })
    }

    /// Returns whether the host may be running a transfer worker.
    fn may_be_running_worker(
        view: &dyn StateReader,
        ObservedHost { name, record, report }: &ObservedHost,
    ) -> Result<bool, ProvisionError> {
        if report.as_ref().is_some_and(|report| report.process(WORKER_PROCESS).is_some()) {
            return Ok(true);
        }
        Ok(Self::worker_role(view, name, record)?.is_some())
    }
}

#[async_trait]
impl RolloutProvisioner for HostProvisioner {
    fn builds_parent_dir(&self) -> PathBuf {
        self.config.dir.clone()
    }

    fn has_waited_for_first_reports(&self) -> bool {
        self.reports.has_waited_for_first_reports()
    }

    fn processes(&self, build: &str) -> Result<Vec<Process>, ProvisionError> {
        let describe_processes = |ObservedHost { name, record, report }: ObservedHost, has_worker| {
            host_processes(&name, &record, has_worker).into_iter().map(move |(local_name, process)| match &report {
                Some(report) => Process {
                    running: report.process(&local_name).and_then(|process| process.running.clone()),
                    started_with_build: report
                        .process(&local_name)
                        .and_then(|process| process.last_started_build.clone()),
                    is_expected_down: record.maintenance_state.is_out_of_service()
                        || report
                            .process(&local_name)
                            .map_or(local_name == WORKER_PROCESS, |process| process.is_stopped_by_operator),
                    is_ready: local_name == WORKER_PROCESS
                        && report.process(WORKER_PROCESS).is_some_and(|process| process.is_ready),
                    has_rollout_build: report.installed_builds.iter().any(|installed| installed == build),
                    ..process
                },
                None => process,
            })
        };

        let view = self.directory.local_view();
        let mut processes = Vec::new();
        for host in self.observed_hosts(&view)? {
            let has_worker = Self::may_be_running_worker(&view, &host)?;
            processes.extend(describe_processes(host, has_worker));
        }
        Ok(processes)
    }

    async fn apply_rollout(&self, _: &BuildRollout) -> Result<(), ProvisionError> {
        Ok(())
    }
}
