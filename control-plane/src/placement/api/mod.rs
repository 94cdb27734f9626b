//! `/v1/fleet`: usage and capacity of every cell, and the next automatic step.

#[cfg(test)]
mod tests;

use super::{
    endpoints,
    plan::{cells, headroom::headroom},
    rules::regions,
};
use crate::{
    context::Context,
    directory::{read, record, rules::cell},
    http::{error::ApiResult, routes::Routes},
};
use axum::{Json, extract::State};
use bulkhead_api::{CellState, ClosedBy, DimensionUsage, FleetCell, FleetOverview};
use bulkhead_model::{CellId, api::control_plane::ResourceKind};

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::FLEET, show)
}

pub async fn show(State(cx): State<Context>) -> ApiResult<FleetOverview> {
    let view = cx.directory.linearizable_view().await?;
    let cell_records = read::cells(&view)?;
    let (regions, headroom) = headroom(&cx, &view, &cell_records)?;
    let configured_blueprint = &cx.headroom_config.blueprint;
    let scarcest_region = regions::scarcest(&regions, configured_blueprint).map(|(region, percent)| {
        let (deciding_blueprint, _) = region.deciding_blueprint(configured_blueprint);
        let region_headroom =
            headroom.iter().find(|entry| entry.region == region.name && entry.blueprint == deciding_blueprint);
        (percent, region_headroom.map(|entry| entry.next_action.clone()).unwrap_or_default())
    });

    let (headroom_percent, next_step) = scarcest_region.unwrap_or_default();
    let floor_percent = Some(cx.headroom_config.floor_percent).filter(|floor| *floor > 0);
    let drains = read::moves::drains(&view)?;
    let is_drained = |id: &CellId| drains.iter().any(|(drained_cell, _)| drained_cell == id);
    let cells = cell_records.into_iter().map(|(id, record)| fleet_cell(&cx, is_drained(&id), id, record)).collect();
    Ok(Json(FleetOverview { cells, headroom_percent, floor_percent, next_action: next_step, headroom }))
}

fn fleet_cell(cx: &Context, is_drained: bool, id: CellId, record: record::Cell) -> FleetCell {
    let observation = cx.cell_monitor.recent_observation(&id);
    let load = record.load(cx.cell_monitor.used_capacity(&id, &record));
    let down_reason = cells::down_reason(cx, &id, &record);
    let to_fleet_dimension = |to_fleet_dimension: ResourceKind| DimensionUsage {
        dimension: to_fleet_dimension,
        used: load.used.get(to_fleet_dimension),
        capacity: load.capacity.get(to_fleet_dimension),
        soft_limit: load.soft_limit(to_fleet_dimension),
    };

    let build = observation.as_ref().map(|observation| observation.build.clone().unwrap_or_else(|builds| builds));
    FleetCell {
        next_action: match &down_reason {
            Some(reason) => format!("resume service when a majority of its nodes is running: {reason}"),
            None if is_drained => format!("finish draining (accounts and copies left: {})", record.account_count),
            None => next_step(&record, cells::rejection_reason(cx, &id, &record)),
        },
        certificate: cells::to_api_certificate(&record.certificate),
        build,
        ready_nodes: observation
            .as_ref()
            .filter(|_| down_reason.is_none())
            .map_or(0, |observation| observation.ready_node_count),
        down_reason,
        nodes: record.nodes.len() as u64,
        dimensions: ResourceKind::ALL.map(to_fleet_dimension).to_vec(),
        drain_running: is_drained,
        cell: id,
        region: record.region_or(cx.provisioner.default_region()).into(),
        blueprint: record.blueprint,
        state: record.state,
    }
}

/// Describes the next automatic step for a cell.
fn next_step(record: &record::Cell, rejection_reason: Option<String>) -> String {
    match (&record.state, rejection_reason) {
        (CellState::Failed { why: reason }, _) => format!("nothing until it is resumed or torn down: {reason}"),
        (CellState::Active, None) => "accept new accounts".into(),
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
