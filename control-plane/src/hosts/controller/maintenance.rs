//! Grants hosts the permission to restart or drain.

use crate::{
    cells::{plan::fetch_chunk_reports, rules::disks::can_stop_az},
    context::Context,
    directory::{command::hosts::HostCommand, read, record::Cell},
    provision::{
        ProvisionError,
        hosts::{
            HostProvisioner,
            maintenance::{FleetState, MaintenanceDecision, is_process_ready},
            rules::ObservedHost,
        },
    },
};
use bulkhead_hosting::{
    protocol::{CONTROL_PLANE_PROCESS, ROUTER_PROCESS, ports},
    readiness,
};
use bulkhead_model::CellId;
use futures::future::join_all;
use std::net::SocketAddr;

/// Advances the maintenance state (the progress of a drain or restart) of at most one host. Returns true if there is
/// nothing to do until a host's record or report changes.
pub(super) async fn advance_maintenance(
    cx: &Context,
    host_provisioner: &HostProvisioner,
) -> Result<bool, ProvisionError> {
    let directory = &cx.directory;
    let view = directory.linearizable_view().await?;
    let all_hosts = host_provisioner.observed_hosts(&view)?;
    let cells = read::cells(&view)?;
    let is_rollout_restarting = read::last_rollout(&view)?.is_some_and(|rollout| rollout.restart.is_some());
    drop(view);
    host_provisioner.delete_removed_node_entries(&all_hosts).await?;

    let fleet_state = FleetState::new(&all_hosts, &cells, directory.raft_replica().status().members.len());
    // Change only one host per pass, because the next decision depends on this change.
    let mut next_change = None;
    let mut hosts_needed_for_data = Vec::new();
    for host in &all_hosts {
        let MaintenanceDecision::ChangeTo(to) = fleet_state.decide_maintenance(host) else { continue };
        let is_stopping = to.is_out_of_service() && !host.record.maintenance_state.is_out_of_service();
        if is_stopping && let Some(cell) = cell_needing_host(cx, host, &cells).await {
            hosts_needed_for_data.push((host.name.clone(), cell));
        } else if !is_stopping || peers_are_ready(cx, host, &all_hosts).await {
            next_change = Some((host, to));
            break;
        }
    }

    *host_provisioner.hosts_with_needed_data.lock() = hosts_needed_for_data;
    if let Some((host, to)) = next_change.filter(|(host, to)| {
        !is_rollout_restarting || host.record.maintenance_state.is_out_of_service() || !to.is_out_of_service()
    }) {
        tracing::info!(host = %host.name, ?to, "a host's maintenance state is changing");
        let command = HostCommand::SetMaintenanceState {
            name: host.name.clone(),
            from: host.record.maintenance_state.clone(),
            to,
        };
        directory.propose(command).await?;
    }

    Ok(all_hosts.iter().all(|host| fleet_state.decide_maintenance(host) == MaintenanceDecision::NoChange))
}

/// Returns whether the processes that must take over a host's work are ready. They are queried directly, because the
/// last report of a machine that has just failed is still considered current.
async fn peers_are_ready(cx: &Context, host: &ObservedHost, all_hosts: &[ObservedHost]) -> bool {
    let client = cx.cell_admin.s3_client();
    !join_all(peer_addresses(host, all_hosts).into_iter().map(|admin| readiness::is_ready(&client, admin)))
        .await
        .contains(&false)
}

fn peer_addresses(host: &ObservedHost, all_hosts: &[ObservedHost]) -> Vec<SocketAddr> {
    let mut peer_addresses = Vec::new();
    for other in all_hosts.iter().filter(|other| other.record.az != host.record.az) {
        let nodes_in_same_cells = other
            .record
            .nodes_desired_to_run()
            .filter(|node| host.record.nodes_desired_to_run().any(|own_node| own_node.cell == node.cell));

        peer_addresses.extend(
            nodes_in_same_cells.filter(|node| is_process_ready(other, &node.name())).map(|node| node.node.admin),
        );
        if host.record.control_plane_node_id.is_some() && is_process_ready(other, CONTROL_PLANE_PROCESS) {
            peer_addresses.push(SocketAddr::new(other.record.address, ports::CONTROL_PLANE_API));
        }
    }

    // A router in the same AZ can also take over.
    let routers = all_hosts
        .iter()
        .filter(|other| host.record.runs_router && other.name != host.name && is_process_ready(other, ROUTER_PROCESS));
    peer_addresses.extend(routers.map(|other| SocketAddr::new(other.record.address, ports::ROUTER_ADMIN)));
    peer_addresses
}

/// Returns a cell that cannot do without this host, because its other AZs are still missing data. The check assumes
/// that the host's whole AZ stops, because all hosts of one AZ can be drained at the same time.
async fn cell_needing_host(cx: &Context, host: &ObservedHost, cells: &[(CellId, Cell)]) -> Option<CellId> {
    for (id, cell) in cells {
        if !host.record.nodes_desired_to_run().any(|node| node.cell == *id && is_process_ready(host, &node.name())) {
            continue;
        }

        let erasure_scheme = match cx.provisioner.blueprint(id, cell).map(|blueprint| blueprint.erasure_config()) {
            Ok(erasure) => erasure.map(|erasure| erasure.scheme),
            Err(error) => {
                tracing::warn!(cell = %id, %error, "cannot read the blueprint; asking the nodes for the scheme");
                None
            }
        };

        match fetch_chunk_reports(&cx.cell_admin, id, &cell.nodes).await {
            Ok(reports) if can_stop_az(erasure_scheme, &host.record.az, &reports) => continue,
            Ok(_) => {}
            Err(error) => tracing::warn!(cell = %id, %error, "cannot check whether data is missing"),
        }

        return Some(id.clone());
    }

    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{hosts::apply::tests::serving_hosts, provision::blueprints::built_in, testing::ControlPlaneFixture};
    use bulkhead_model::Blueprint;

    #[tokio::test]
    async fn serving_host_is_needed_while_other_azs_are_missing_shards() {
        let fixture = ControlPlaneFixture::start().await;
        let mut host = serving_hosts().0.remove(0);
        let id: CellId = "c1".parse().expect("a valid name");
        let mut cells = [(id.clone(), fixture.cell_record("c1"))];
        let erasure_coded_blueprint = built_in("dev-coded").expect("built in");
        std::fs::write(fixture.temp_dir.path().join("dev-coded.toml"), erasure_coded_blueprint).expect("writable");
        cells[0].1.blueprint = "dev-coded".into();
        cells[0].1.blueprint_hash = Blueprint::parse(erasure_coded_blueprint).expect("valid").hash();
        assert_eq!(cell_needing_host(&fixture.cx, &host, &cells).await, Some(id));
        host.report = None;
        assert_eq!(cell_needing_host(&fixture.cx, &host, &cells).await, None, "the node is already down");
    }

    #[test]
    fn other_routers_are_checked_before_router_stops() {
        let (mut all_hosts, _) = serving_hosts();
        for host in &mut all_hosts {
            host.record.runs_router = true;
            host.report.iter_mut().for_each(|report| report.processes[0].name = ROUTER_PROCESS.into());
        }

        all_hosts[2].record.az = all_hosts[0].record.az.clone();
        let other_routers = [1, 2].map(|index| SocketAddr::new(all_hosts[index].record.address, ports::ROUTER_ADMIN));
        assert_eq!(peer_addresses(&all_hosts[0], &all_hosts), other_routers);
        all_hosts[2].report = None;
        assert_eq!(
            peer_addresses(&all_hosts[0], &all_hosts),
            other_routers[..1],
            "a router that is known to be down is not waited for"
        );

        all_hosts[0].record.runs_router = false;
        assert!(peer_addresses(&all_hosts[0], &all_hosts).is_empty());
    }
}
