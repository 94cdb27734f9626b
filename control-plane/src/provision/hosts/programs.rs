//! Rollouts on hosts. The orders specify a build for each process, and the agents install it.

use super::{Hosts, rules::Seen};
use crate::{
    directory::{
        read,
        record::{hosts::HostRecord, rollout::BuildRollout},
    },
    provision::{
        ProvisionError,
        programs::{Group, Process, Programs},
    },
};
use async_trait::async_trait;
use bulkhead_hosting::wire::{Builds, CONTROL_PLANE, ROUTER, WORKER, ports};
use bulkhead_model::{HostName, NodeId};
use bulkhead_replica::Reader;
use std::{net::SocketAddr, path::PathBuf};

/// The processes of a host, each after the name that the host has for it.
fn of_host(name: &HostName, host: &HostRecord, has_worker: bool) -> Vec<(String, Process)> {
    let at = |port| SocketAddr::new(host.address, port);
    let role = |role: &str, group, node, admin, s3| {
        (role.to_owned(), Process::silent(format!("{role}-{name}"), group, node, at(admin), s3))
    };
    let control_plane = host.control_plane.map(|node| role(CONTROL_PLANE, Group::ControlPlane, node, ports::API, None));
    let router = host.router.then(|| role(ROUTER, Group::Routers, NodeId(1), ports::ROUTER_ADMIN, Some(at(ports::S3))));
    let worker = has_worker.then(|| role(WORKER, Group::Workers, NodeId(1), ports::WORKER_ADMIN, None));
    let nodes = host.running().map(|placed| (placed.name(), Process::of_node(&placed.cell, &placed.node)));
    control_plane.into_iter().chain(router).chain(worker).chain(nodes).collect()
}

/// The builds in a host's orders.
pub fn builds(name: &HostName, host: &HostRecord, has_worker: bool, rollout: &BuildRollout) -> Builds {
    let all = of_host(name, host, has_worker);
    let of = |(own, process): &(String, Process)| {
        let cell = if let Group::Cell(cell) = &process.group { Some(cell) } else { None };
        (own.clone(), rollout.build_of(&process.name, cell).to_owned())
    };
    Builds {
        of: all.iter().map(of).collect(),
        restarts: all.iter().find(|(_, process)| rollout.restarts(&process.name)).map(|(own, _)| own.clone()),
        next: rollout.is_under_way().then(|| rollout.build.clone()),
        on_trial: rollout.on_trial().map(str::to_owned),
    }
}

impl Hosts {
    /// An older agent ignores the order to run a worker, and a rollout must not wait for that worker. Such a host
    /// reports no worker and has never registered one.
    fn may_run_worker(&self, view: &dyn Reader, Seen { name, record, report }: &Seen) -> Result<bool, ProvisionError> {
        if report.as_ref().is_some_and(|report| report.process(WORKER).is_some()) {
            return Ok(true);
        }
        let is_ordered = self.worker_role(view, name, record)?.is_some();
        Ok(is_ordered && (report.is_none() || read::workers::worker(view, name.as_str())?.is_some()))
    }
}

#[async_trait]
impl Programs for Hosts {
    fn home(&self) -> PathBuf {
        self.config.dir.clone()
    }

    fn has_listened(&self) -> bool {
        self.reports.has_listened()
    }

    fn processes(&self, build: &str) -> Result<Vec<Process>, ProvisionError> {
        let described = |Seen { name, record, report }: Seen, has_worker| {
            of_host(&name, &record, has_worker).into_iter().map(move |(own, process)| match &report {
                Some(report) => Process {
                    running: report.process(&own).and_then(|process| process.running.clone()),
                    started_with: report.process(&own).and_then(|process| process.started_with.clone()),
                    is_excused: record.turn.is_out()
                        || report.process(&own).map_or(own == WORKER, |process| process.is_held),
                    is_ready: own == WORKER && report.process(WORKER).is_some_and(|process| process.is_ready),
                    has_build: report.builds.iter().any(|known| known == build),
                    ..process
                },
                None => process,
            })
        };
        let view = self.directory.local_view();
        let mut all = Vec::new();
        for host in self.seen(&view)? {
            let has_worker = self.may_run_worker(&view, &host)?;
            all.extend(described(host, has_worker));
        }
        Ok(all)
    }

    async fn follow(&self, _: &BuildRollout) -> Result<(), ProvisionError> {
        Ok(())
    }
}
