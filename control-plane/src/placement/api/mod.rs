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
    http::{error::Reply, routes::Routes},
};
use axum::{Json, extract::State};
use bulkhead_api::{CellState, ClosedBy, Fleet, FleetCell, FleetDimension};
use bulkhead_model::{CellId, api::control_plane::Dimension};

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::FLEET, show)
}

pub async fn show(State(cx): State<Context>) -> Reply<Fleet> {
    let view = cx.directory.view().await?;
    let all = read::cells(&view)?;
    let (regions, headroom) = headroom(&cx, &view, &all)?;
    let configured = &cx.headroom.blueprint;
    let scarcest = regions::scarcest(&regions, configured).map(|(region, percent)| {
        let (decisive, _) = region.decisive(configured);
        let its = headroom.iter().find(|one| one.region == region.name && one.blueprint == decisive);
        (percent, its.map(|one| one.next.clone()).unwrap_or_default())
    });
    let (headroom_percent, next) = scarcest.unwrap_or_default();
    let floor_percent = Some(cx.headroom.floor_percent).filter(|floor| *floor > 0);
    let drains = read::moves::drains(&view)?;
    let is_drained = |id: &CellId| drains.iter().any(|(drained, _)| drained == id);
    let cells = all.into_iter().map(|(id, record)| one(&cx, is_drained(&id), id, record)).collect();
    Ok(Json(Fleet { cells, headroom_percent, floor_percent, next, headroom }))
}

fn one(cx: &Context, is_drained: bool, id: CellId, record: record::Cell) -> FleetCell {
    let seen = cx.watch.of(&id);
    let load = record.load(cx.watch.figures(&id, &record));
    let down = cells::down(cx, &id, &record);
    let dimension = |dimension: Dimension| FleetDimension {
        dimension,
        used: load.used.get(dimension),
        capacity: load.capacity.get(dimension),
        soft_limit: load.soft_limit(dimension),
    };
    let build = seen.as_ref().map(|seen| seen.build.clone().unwrap_or_else(|builds| builds));
    FleetCell {
        next: match &down {
            Some(why) => format!("resume service when a majority of its nodes is running: {why}"),
            None if is_drained => format!("finish draining (accounts and copies left: {})", record.accounts),
            None => next(&record, cells::refuses(cx, &id, &record)),
        },
        certificate: cells::vouched(&record.vouched),
        build,
        ready: seen.as_ref().filter(|_| down.is_none()).map_or(0, |seen| seen.ready),
        down,
        nodes: record.nodes.len() as u64,
        dimensions: Dimension::ALL.map(dimension).to_vec(),
        drain_running: is_drained,
        cell: id,
        region: record.region(cx.provisioner.region()).into(),
        blueprint: record.blueprint,
        state: record.state,
    }
}

/// The next automatic step for a cell.
fn next(record: &record::Cell, refuses: Option<String>) -> String {
    match (&record.state, refuses) {
        (CellState::Failed { why }, _) => format!("nothing until it is resumed or torn down: {why}"),
        (CellState::Active, None) => "accept new accounts".into(),
        (CellState::Active, Some(why)) => format!("close to new accounts: {why}"),
        (CellState::Closed { by: ClosedBy::Operator }, _) => "nothing: an operator closed it".into(),
        (CellState::Closed { by: ClosedBy::SoftLimit { .. } }, Some(why)) => {
            format!("reopen when it has room: {why}")
        }
        (CellState::Closed { by: by @ ClosedBy::Certificate { .. } }, _) => {
            format!("reopen when it has a valid certificate: {by}")
        }
        (CellState::Draining, _) => "nothing: it is drained, and can be retired".into(),
        (CellState::Retired, _) => "nothing: it is retired".into(),
        (CellState::Lost, _) => "release its accounts' names, then remove its machines and files".into(),
        (state, _) if record.replacement.is_some() => format!("{}; a node is being replaced", cell::name(state)),
        (state, _) => format!("continue: it is {}", cell::name(state)),
    }
}
