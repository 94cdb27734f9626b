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
        restart_safety::{StopBlocker, is_in_service},
        rollout_provisioner::ProcessGroup,
    },
};
use bulkhead_hosting::readiness;
use bulkhead_model::CellId;
use futures::future::join_all;

/// Advances the maintenance state (the progress of a drain or restart) of at most one host. Returns true if there is
/// nothing to do until a host's record or report changes.
pub(super) async fn advance_maintenance(
    cx: &Context,
    host_provisioner: &HostProvisioner,
) -> Result<bool, ProvisionError> {
    let directory = &cx.directory;
    let view = directory.linearizable_view().await?;
    let all_hosts = host_provisioner.observed_hosts(&view)?;
    let mut cells = Vec::new();
    for (id, cell) in read::cells(&view)? {
        // A temporary cell has no tenants, so it delays a host only until it has been certified.
        let is_temporary = read::placement::cell_purpose(&view, &id)?.is_some_and(|purpose| purpose.is_temporary());
        if !(is_temporary && is_in_service(&cell)) {
            cells.push((id, cell));
        }
    }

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
        let blocker = if is_stopping { current_stop_blocker(cx, &fleet_state, host, &cells).await } else { None };
        match blocker {
            Some(StopBlocker::MissingData(cell)) => hosts_needed_for_data.push((host.name.clone(), cell)),
            Some(StopBlocker::Voters | StopBlocker::Router | StopBlocker::Node(_)) => {}
            None => {
                next_change = Some((host, to));
                break;
            }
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

/// Repeats the check of whether a host may stop, with the answers of the processes themselves. Reports do not show
/// missing data, and the last report of a machine that has just failed is still considered current.
async fn current_stop_blocker(
    cx: &Context,
    fleet_state: &FleetState<'_>,
    host: &ObservedHost,
    cells: &[(CellId, Cell)],
) -> Option<StopBlocker> {
    let client = cx.cell_admin.s3_client();
    let voters = cx.directory.raft_replica().status().voters;
    let mut groups = fleet_state.groups_of(host);
    for (group, processes) in &mut groups {
        let mut is_data_missing = false;
        if let ProcessGroup::Cell(id) = group {
            let Some((_, cell)) = cells.iter().find(|(other, cell)| other == id && is_in_service(cell)) else {
                continue;
            };
            is_data_missing = is_data_needed(cx, host, id, cell).await;
        }

        processes.retain(|process| process.can_take_over(&voters));
        let mut queries = Vec::new();
        for process in processes {
            let client = &client;
            process.has_all_chunk_replicas = !is_data_missing;
            queries.push(async move {
                process.is_ready = process.is_ready && readiness::is_ready(client, process.admin_address).await;
            });
        }
        join_all(queries).await;
    }

    fleet_state.stop_blocker(host, &groups)
}

/// Returns whether a cell cannot do without this host, because its other AZs are still missing data. The check assumes
/// that the host's whole AZ stops, because all hosts of one AZ can be drained at the same time.
async fn is_data_needed(cx: &Context, host: &ObservedHost, id: &CellId, cell: &Cell) -> bool {
    if !host.record.nodes_desired_to_run().any(|node| node.cell == *id && is_process_ready(host, &node.name())) {
        return false;
    }

    let erasure_scheme = match cx.provisioner.blueprint(id, cell).map(|blueprint| blueprint.erasure_config()) {
        Ok(erasure) => erasure.map(|erasure| erasure.scheme),
        Err(error) => {
            tracing::warn!(cell = %id, %error, "cannot read the blueprint; asking the nodes for the scheme");
            None
        }
    };

    match fetch_chunk_reports(&cx.cell_admin, id, &cell.nodes).await {
        Ok(reports) => !can_stop_az(erasure_scheme, &host.record.az, &reports),
        Err(error) => {
            tracing::warn!(cell = %id, %error, "cannot check whether data is missing");
            true
        }
    }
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
        let mut cell = fixture.cell_record("c1");
        let erasure_coded_blueprint = built_in("dev-coded").expect("built in");
        std::fs::write(fixture.temp_dir.path().join("dev-coded.toml"), erasure_coded_blueprint).expect("writable");
        cell.blueprint = "dev-coded".into();
        cell.blueprint_hash = Blueprint::parse(erasure_coded_blueprint).expect("valid").hash();
        assert!(is_data_needed(&fixture.cx, &host, &id, &cell).await);
        host.report = None;
        assert!(!is_data_needed(&fixture.cx, &host, &id, &cell).await, "the node is already down");
    }
}
