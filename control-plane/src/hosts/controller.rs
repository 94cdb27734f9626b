//! Schedules host restarts and drains, and keeps the control plane's Raft membership consistent with its hosts.

use crate::{
    cells::{plan::copies, rules::disks::can_spare_az},
    context::{Context, controller::Controller},
    directory::{
        changes::Tracker,
        command::{hosts::HostCommand, workers::WorkerCommand},
        keys, read,
        record::Cell,
    },
    limits::RECONCILE_INTERVAL,
    provision::{
        ProvisionError,
        hosts::{
            Hosts,
            rules::{CONTROL_PLANE_NODES, Seen},
            turns::{Fleet, Next, is_ready},
        },
    },
};
use bulkhead_hosting::{
    readiness,
    wire::{CONTROL_PLANE, ROUTER, ports},
};
use bulkhead_model::{CellId, NodeId, api::cell::Member};
use bulkhead_replica::{MembershipError, Replica};
use bulkhead_service::jobs::Job;
use futures::future::join_all;
use std::{net::SocketAddr, sync::Arc, time::Duration};

/// The controller of hosts.
pub struct KeepHosts {
    cx: Context,
    hosts: Arc<Hosts>,
    /// The version of the index and the number of changed reports when there was last nothing to do.
    settled: Option<(u64, u64)>,
    workers: Tracker,
}

impl KeepHosts {
    pub fn new(cx: Context, hosts: Arc<Hosts>) -> Self {
        Self { cx, hosts, settled: None, workers: Tracker::new(keys::META, keys::WORKERS) }
    }
}

impl Job for KeepHosts {
    const NAME: &'static str = "hosts";
    type Error = ProvisionError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let cx = &self.cx;
        let hosts = &*self.hosts;
        // The index must include every committed change.
        drop(cx.directory.view().await?);
        let index = hosts.index()?;
        let control_planes: Vec<_> = index.control_planes.iter().map(|host| hosts.with_report(host)).collect();
        if let Err(error) = follow_hosts(cx.directory.replica(), &control_planes).await {
            tracing::info!(%error, "could not update the control plane's members to match its hosts yet");
        }
        let revision = (index.version, hosts.reports.changes());
        if self.workers.take_changed(&cx.directory) || self.settled != Some(revision) {
            self.settled = None;
            let is_settled = pass(cx, hosts).await?;
            forget_workers(cx, hosts).await?;
            self.settled = is_settled.then_some(revision);
        }
        Ok(RECONCILE_INTERVAL)
    }
}

impl Controller for KeepHosts {
    const RUNS_ON_HOLD: bool = true;
}

/// Removes the workers of removed hosts once they are down. A connected worker would be recorded again.
async fn forget_workers(cx: &Context, hosts: &Hosts) -> Result<(), ProvisionError> {
    let view = cx.directory.local_view();
    let workers = read::workers::all(&view)?;
    let removed = read::hosts::all_removed(&view)?;
    drop(view);
    for (name, worker) in workers {
        let was_removed =
            removed.iter().any(|(_, host)| worker.admin == SocketAddr::new(host.address, ports::WORKER_ADMIN));
        if worker.down_since.is_some() && was_removed && hosts.worker_token(&name)?.is_none() {
            cx.directory.propose(WorkerCommand::RemoveWorker { name }).await?;
        }
    }
    Ok(())
}

/// Returns whether there is nothing to do until a record or a report changes.
async fn pass(cx: &Context, hosts: &Hosts) -> Result<bool, ProvisionError> {
    let directory = &cx.directory;
    let view = directory.view().await?;
    let all = hosts.seen(&view)?;
    let cells = read::cells(&view)?;
    let restarts = read::rollout(&view)?.is_some_and(|rollout| rollout.restart.is_some());
    drop(view);
    hosts.forget_removed(&all).await?;
    let fleet = Fleet::new(&all, &cells, directory.replica().status().members.len());
    // One a pass: the next decision must see it.
    let mut turn = None;
    let mut needed = Vec::new();
    for host in &all {
        let Next::Turn(to) = fleet.next(host) else { continue };
        let stops = to.is_out() && !host.record.turn.is_out();
        if stops && let Some(cell) = cell_needing_data(cx, host, &cells).await {
            needed.push((host.name.clone(), cell));
        } else if !stops || peers_are_ready(cx, host, &all).await {
            turn = Some((host, to));
            break;
        }
    }
    *hosts.needed_for_data.lock() = needed;
    if let Some((host, to)) = turn.filter(|(host, to)| !restarts || host.record.turn.is_out() || !to.is_out()) {
        tracing::info!(host = %host.name, ?to, "a host's maintenance state is changing");
        let command = HostCommand::TurnHost { name: host.name.clone(), from: host.record.turn.clone(), to };
        directory.propose(command).await?;
    }
    Ok(all.iter().all(|host| fleet.next(host) == Next::Nothing))
}

/// Asks the nodes that must stand in for a host directly, because the last report of a machine that has just failed still counts.
async fn peers_are_ready(cx: &Context, host: &Seen, all: &[Seen]) -> bool {
    let client = cx.cells.s3_client();
    !join_all(peers(host, all).into_iter().map(|admin| readiness::is_ready(&client, admin))).await.contains(&false)
}

fn peers(host: &Seen, all: &[Seen]) -> Vec<SocketAddr> {
    let mut peers = Vec::new();
    for other in all.iter().filter(|other| other.record.az != host.record.az) {
        let shared = other.record.running().filter(|node| host.record.running().any(|own| own.cell == node.cell));
        peers.extend(shared.filter(|node| is_ready(other, &node.name())).map(|node| node.node.admin));
        if host.record.control_plane.is_some() && is_ready(other, CONTROL_PLANE) {
            peers.push(SocketAddr::new(other.record.address, ports::API));
        }
    }
    // A router of the same AZ can stand in too.
    let routers = all.iter().filter(|other| host.record.router && other.name != host.name && is_ready(other, ROUTER));
    peers.extend(routers.map(|other| SocketAddr::new(other.record.address, ports::ROUTER_ADMIN)));
    peers
}

/// A cell whose other AZs lack data. All hosts of one AZ can be drained at the same time.
async fn cell_needing_data(cx: &Context, host: &Seen, cells: &[(CellId, Cell)]) -> Option<CellId> {
    for (id, cell) in cells {
        if !host.record.running().any(|node| node.cell == *id && is_ready(host, &node.name())) {
            continue;
        }
        let scheme = match cx.provisioner.blueprint(id, cell).map(|blueprint| blueprint.erasure()) {
            Ok(erasure) => erasure.map(|erasure| erasure.scheme),
            Err(error) => {
                tracing::warn!(cell = %id, %error, "cannot read the blueprint; asking the nodes for the scheme");
                None
            }
        };
        match copies(&cx.cells, id, &cell.nodes).await {
            Ok(all) if can_spare_az(scheme, &host.record.az, &all) => continue,
            Ok(_) => {}
            Err(error) => tracing::warn!(cell = %id, %error, "cannot check whether data is missing"),
        }
        return Some(id.clone());
    }
    None
}

/// New hosts learn the directory first. The voters change only to three, because two could not lose one.
async fn follow_hosts(replica: &Replica, all: &[Seen]) -> Result<(), MembershipError> {
    let wanted: Vec<(&Seen, NodeId)> = all.iter().filter_map(|host| Some((host, host.record.control_plane?))).collect();
    let group = replica.status();
    let ids = wanted.iter().map(|(_, node)| *node).collect::<Vec<_>>();
    let is_in = |members: &[Member], node: NodeId| members.iter().any(|member| member.node == node);
    let is_complete = wanted.len() == CONTROL_PLANE_NODES;
    let staying: Vec<NodeId> = ids.iter().copied().filter(|node| is_in(&group.members, *node)).collect();
    let has_strangers = group.members.iter().chain(&group.learners).any(|member| !ids.contains(&member.node));
    // A removed host goes first: its successor may have its address.
    if is_complete && has_strangers && !staying.is_empty() {
        return replica.set_voters(&staying).await;
    }
    for (host, node) in &wanted {
        let runs = host
            .report
            .as_ref()
            .and_then(|report| report.process(CONTROL_PLANE))
            .is_some_and(|process| process.running.is_some());
        if runs && !is_in(&group.members, *node) && !is_in(&group.learners, *node) {
            let peer = SocketAddr::new(host.record.address, ports::PEER);
            replica.add_learner(&Member { node: *node, az: host.record.az.clone(), peer }).await?;
        }
    }
    if is_complete && staying != ids && wanted.iter().all(|(host, _)| is_ready(host, CONTROL_PLANE)) {
        tracing::info!(?ids, "changing the control plane's voters");
        replica.set_voters(&ids).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{hosts::apply::tests::serving, provision::blueprints::built_in, testing::World};
    use bulkhead_model::Blueprint;

    #[tokio::test]
    async fn a_serving_host_is_needed_by_a_coded_cell_without_shards_in_other_azs() {
        let world = World::start().await;
        let mut host = serving().0.remove(0);
        let id: CellId = "c1".parse().expect("a label");
        let mut cells = [(id.clone(), world.record("c1"))];
        let coded = built_in("dev-coded").expect("built in");
        std::fs::write(world.dir.path().join("dev-coded.toml"), coded).expect("writable");
        cells[0].1.blueprint = "dev-coded".into();
        cells[0].1.blueprint_hash = Blueprint::parse(coded).expect("valid").hash();
        assert_eq!(cell_needing_data(&world.cx, &host, &cells).await, Some(id));
        host.report = None;
        assert_eq!(cell_needing_data(&world.cx, &host, &cells).await, None, "the node is already down");
    }

    #[test]
    fn the_other_routers_are_asked_before_a_router_stops() {
        let (mut all, _) = serving();
        for host in &mut all {
            host.record.router = true;
            host.report.iter_mut().for_each(|report| report.processes[0].name = ROUTER.into());
        }
        all[2].record.az = all[0].record.az.clone();
        let others = [1, 2].map(|at| SocketAddr::new(all[at].record.address, ports::ROUTER_ADMIN));
        assert_eq!(peers(&all[0], &all), others);
        all[2].report = None;
        assert_eq!(peers(&all[0], &all), others[..1], "a router that is known to be down delays nothing");
        all[0].record.router = false;
        assert!(peers(&all[0], &all).is_empty());
    }
}
