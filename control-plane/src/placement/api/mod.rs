//! `/v1/fleet`: the usage and capacity of every cell, and the control plane's next action for each cell.

#[cfg(test)]
mod tests;

use super::{
    plan::{
        cells,
        headroom::{NO_BLUEPRINT, blueprint_to_stamp, fleet_headroom},
    },
    rules::regions,
};
use crate::{
    context::Context,
    directory::{read, record, rules::cell},
    http::{error::ApiResult, routes::Routes},
};
use axum::{Json, extract::State};
use bulkhead_api::{CellState, ClosedBy, DimensionUsage, FleetCell, FleetOverview, endpoints::placement as endpoints};
use bulkhead_model::{CellId, api::control_plane::ResourceKind};

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::FLEET, get_fleet_overview)
}

pub async fn get_fleet_overview(State(cx): State<Context>) -> ApiResult<FleetOverview> {
    let view = cx.directory.linearizable_view().await?;
    let cell_records = read::cells(&view)?;
    let (regions, headroom) = fleet_headroom(&cx, &view, &cell_records)?;
    let configured_blueprint =
        blueprint_to_stamp(&cx.provisioner, &cx.headroom_config, &cell_records).unwrap_or(NO_BLUEPRINT);
    let least_headroom_and_action =
        regions::region_with_least_headroom(&regions, configured_blueprint).map(|(region, percent)| {
            let (deciding_blueprint, _) = region.blueprint_for_stamp_decision(configured_blueprint);
            let region_headroom =
                headroom.iter().find(|entry| entry.region == region.name && entry.blueprint == deciding_blueprint);
            (percent, region_headroom.map(|entry| entry.next_action.clone()).unwrap_or_default())
        });

    let (headroom_percent, next_action) =
        least_headroom_and_action.or_else(|| standalone_headroom(&cx, &cell_records)).unwrap_or_default();
    let floor_percent = Some(cx.headroom_config.floor_percent).filter(|floor| *floor > 0);
    let drains = read::moves::drains(&view)?;
    let is_draining = |id: &CellId| drains.iter().any(|(draining_cell, _)| draining_cell == id);

    let mut cells = Vec::new();
    for (id, record) in cell_records {
        let mut fleet_cell = to_fleet_cell(&cx, is_draining(&id), id, record);
        if fleet_cell.state == CellState::Draining && read::placement::is_temporary_cell(&view, &fleet_cell.cell)? {
            fleet_cell.next_action = "remove this temporary cell when its drill has finished".into();
        }
        if let Some(hosts) = cx.provisioner.host_provisioner() {
            fleet_cell.shares_hosts_with = hosts.cells_sharing_hosts_with(&fleet_cell.cell)?.into_iter().collect();
        }
        cells.push(fleet_cell);
    }

    Ok(Json(FleetOverview { cells, headroom_percent, headroom_floor_percent: floor_percent, next_action, headroom }))
}

/// Returns the free share of the standalone cell, and the next action of a fleet that has no other cell.
fn standalone_headroom(cx: &Context, cell_records: &[(CellId, record::Cell)]) -> Option<(u64, String)> {
    let (id, record) = cell_records.iter().find(|(_, record)| record.is_standalone())?;
    let usage = record.capacity_usage(cx.cell_monitor.used_capacity(id, record));
    Some((usage.scarcest_dimension().free_permille() / 10, "nothing: a standalone server stamps no cells".into()))
}

fn to_fleet_cell(cx: &Context, is_draining: bool, id: CellId, record: record::Cell) -> FleetCell {
    let observation = cx.cell_monitor.recent_observation(&id);
    let capacity_usage = record.capacity_usage(cx.cell_monitor.used_capacity(&id, &record));
    let down_reason = cells::down_reason(cx, &id, &record);
    let dimension_usage = |dimension: ResourceKind| DimensionUsage {
        dimension,
        used: capacity_usage.used.get(dimension),
        capacity: capacity_usage.capacity.get(dimension),
        soft_limit: capacity_usage.soft_limit(dimension),
    };

    let build = observation.as_ref().map(|observation| observation.build.clone().unwrap_or_else(|builds| builds));
    FleetCell {
        shares_hosts_with: Vec::new(),
        next_action: match &down_reason {
            Some(reason) => format!("resume service when a majority of its nodes is running: {reason}"),
            None if is_draining => format!("finish draining (accounts and copies left: {})", record.account_count),
            None => describe_next_action(&record, cells::new_account_rejection_reason(cx, &id, &record)),
        },
        certificate: cells::to_api_certificate(&record.certificate),
        build,
        ready_nodes: observation
            .as_ref()
            .filter(|_| down_reason.is_none())
            .map_or(0, |observation| observation.ready_node_count),
        down_reason,
        nodes: record.nodes.len() as u64,
        dimensions: ResourceKind::ALL.map(dimension_usage).to_vec(),
        drain_running: is_draining,
        cell: id,
        region: record.region_or(cx.provisioner.default_region()).into(),
        blueprint: record.blueprint,
        state: record.state,
    }
}

/// Describes the next automatic step for a cell.
fn describe_next_action(record: &record::Cell, rejection_reason: Option<String>) -> String {
    match (&record.state, rejection_reason) {
        (CellState::Failed { reason }, _) => format!("nothing until it is resumed or torn down: {reason}"),
        (CellState::Active, None) => "accept new accounts".into(),
        (CellState::Active, Some(reason)) if record.is_standalone() => format!("accept no new accounts: {reason}"),
        (CellState::Active, Some(reason)) => format!("close to new accounts: {reason}"),
        (CellState::Closed { by: ClosedBy::Operator }, _) => "nothing: an operator closed it".into(),
        (CellState::Closed { by: ClosedBy::SoftLimit { .. } }, Some(reason)) => {
            format!("reopen when it has room: {reason}")
        }
        (CellState::Closed { by: by @ ClosedBy::Certificate { .. } }, _) => {
            format!("reopen when it has a valid certificate: {by}")
        }
        (CellState::Draining, _) => "nothing: it is drained, and can be retired".into(),
        (CellState::Retired, _) => "nothing: it is retired".into(),
        (CellState::Lost, _) => "release its accounts' names, then remove its machines and files".into(),
        (state, _) if record.replacement.is_some() => format!("{}; a node is being replaced", cell::state_name(state)),
        (state, _) => format!("continue: it is {}", cell::state_name(state)),
    }
}
