//! Schedules host restarts and drains, and keeps the control plane's Raft membership consistent with its hosts.

use crate::{
    cells::{plan::copies, rules::disks::can_spare_az},
    context::{Context, controller::Controller},
    directory::{command::hosts::HostCommand, read, record::Cell},
    limits::RECONCILE_INTERVAL,
    provision::{
        ProvisionError,
        hosts::{
            Hosts,
            rules::{CONTROL_PLANE_NODES, Seen},
            turns::{Fleet, Next, is_ready},
            wire::{CONTROL_PLANE, ports},
        },
    },
};
use bulkhead_model::{CellId, NodeId, api::cell::Member};
use bulkhead_replica::{MembershipError, Replica};
use bulkhead_service::jobs::Job;
use std::{net::SocketAddr, sync::Arc, time::Duration};

/// The controller of hosts.
pub struct KeepHosts {
    pub cx: Context,
    pub hosts: Arc<Hosts>,
}

impl Job for KeepHosts {
    const NAME: &'static str = "hosts";
    type Error = ProvisionError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        pass(&self.cx, &self.hosts).await.map(|()| RECONCILE_INTERVAL)
    }
}

impl Controller for KeepHosts {
    const RUNS_ON_HOLD: bool = true;
}

async fn pass(cx: &Context, hosts: &Hosts) -> Result<(), ProvisionError> {
    let directory = &cx.directory;
    hosts.forget_removed().await?;
    let view = directory.view().await?;
    let (all, cells) = (hosts.seen(&view)?, read::cells(&view)?);
    let restarts = read::rollout(&view)?.is_some_and(|rollout| rollout.restart.is_some());
    drop(view);
    if let Err(error) = follow_hosts(directory.replica(), &all).await {
        tracing::info!(%error, "could not update the control plane's members to match its hosts yet");
    }
    let fleet = Fleet { hosts: &all, cells: &cells, voters: directory.replica().status().members.len() };
    // One a pass: the next decision must see it.
    let (mut turn, mut needed) = (None, Vec::new());
    for host in &all {
        let Next::Turn(to) = fleet.next(host) else { continue };
        let stops = to.is_out() && !host.record.turn.is_out();
        if stops && let Some(cell) = cell_needing_shards(cx, host, &cells).await {
            needed.push((host.name.clone(), cell));
        } else {
            turn = Some((host, to));
            break;
        }
    }
    *hosts.needed_for_shards.lock() = needed;
    if let Some((host, to)) = turn.filter(|(host, to)| !restarts || host.record.turn.is_out() || !to.is_out()) {
        tracing::info!(host = %host.name, ?to, "a host's maintenance state is changing");
        let command = HostCommand::TurnHost { name: host.name.clone(), from: host.record.turn.clone(), to };
        directory.propose(command).await?;
    }
    Ok(())
}

/// A coded cell that may be unreadable without the host's AZ. All hosts of one AZ can be drained at the same time.
async fn cell_needing_shards(cx: &Context, host: &Seen, cells: &[(CellId, Cell)]) -> Option<CellId> {
    for (id, cell) in cells {
        if !host.record.running().any(|node| node.cell == *id && is_ready(host, &node.name())) {
            continue;
        }
        let scheme = match cx.provisioner.blueprint(id, cell).map(|blueprint| blueprint.erasure()) {
            Ok(None) => continue,
            Ok(Some(erasure)) => Some(erasure.scheme),
            Err(error) => {
                tracing::warn!(cell = %id, %error, "cannot read the blueprint; asking the nodes for the scheme");
                None
            }
        };
        match copies(&cx.cells, id, &cell.nodes).await {
            Ok(all) if can_spare_az(scheme, &host.record.az, &all) => continue,
            Ok(_) => {}
            Err(error) => tracing::warn!(cell = %id, %error, "cannot check whether shards are missing"),
        }
        return Some(id.clone());
    }
    None
}

/// New hosts learn the directory first. The voters change only to three, because two could not lose one.
async fn follow_hosts(replica: &Replica, all: &[Seen]) -> Result<(), MembershipError> {
    let wanted: Vec<(&Seen, NodeId)> = all.iter().filter_map(|host| Some((host, host.record.control_plane?))).collect();
    let (group, ids) = (replica.status(), wanted.iter().map(|(_, node)| *node).collect::<Vec<_>>());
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
        let (world, mut host) = (World::start().await, serving().0.remove(0));
        let id: CellId = "c1".parse().expect("a label");
        let mut cells = [(id.clone(), world.record("c1"))];
        assert_eq!(cell_needing_shards(&world.cx, &host, &cells).await, None, "the cell is replicated");

        let coded = built_in("dev-coded").expect("built in");
        std::fs::write(world.dir.path().join("dev-coded.toml"), coded).expect("writable");
        cells[0].1.blueprint = "dev-coded".into();
        cells[0].1.blueprint_hash = Blueprint::parse(coded).expect("valid").hash();
        assert_eq!(cell_needing_shards(&world.cx, &host, &cells).await, Some(id));
        host.report = None;
        assert_eq!(cell_needing_shards(&world.cx, &host, &cells).await, None, "the node is already down");
    }
}
