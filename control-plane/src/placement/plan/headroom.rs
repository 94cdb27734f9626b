//! The headroom of each region.

use crate::{
    context::{Context, config::HeadroomConfig, watch::Watch},
    directory::{
        read,
        record::{self, Cell},
        rules::cell,
    },
    limits::{OPERATIONS_KEPT, OUTAGE_LASTING},
    placement::rules::{
        self,
        headroom::{CellHeadroom, Need},
        regions::{self, Region, RegionCell},
    },
};
use bulkhead_api::{BlueprintHeadroom, CellState, OperationKind};
use bulkhead_model::{CellId, Timestamp, api::control_plane::Figures, blueprint::Capacity};
use bulkhead_replica::{Reader, StoreError};

/// The regions, and the headroom of each region and blueprint with the next automatic step there.
pub fn headroom(
    cx: &Context,
    view: &dyn Reader,
    all: &[(CellId, record::Cell)],
) -> Result<(Vec<Region>, Vec<BlueprintHeadroom>), StoreError> {
    let HeadroomConfig { floor_percent: floor, cells_max, blueprint: configured } = &cx.headroom;
    let regions = by_region(view, all, &cx.watch, cx.env.clock.wall(), cx.provisioner.region(), configured)?;
    let mut rows = Vec::new();
    let cells = count(all);
    for (region, need) in regions::needs(&regions, configured, *floor, cells < *cells_max) {
        let (decisive, _) = region.decisive(configured);
        for (blueprint, percent) in region.blueprints() {
            let next = match need {
                _ if *floor == 0 => "nothing: automatic stamping is off".to_owned(),
                _ if blueprint != decisive => {
                    format!("nothing: automatic stamping in this region is based on {decisive}")
                }
                Need::Nothing => format!("stamp another cell when headroom falls below {floor}% of one cell"),
                Need::Wait => "wait for the cell that is being stamped".to_owned(),
                Need::Return => {
                    let minutes = OUTAGE_LASTING.as_secs() / 60;
                    format!("stamp another cell if the one that is down stays down for {minutes} minutes")
                }
                Need::Stamp => "stamp another cell now".to_owned(),
                Need::Retry => "retry the failed cell after a pause".to_owned(),
                Need::Blocked => "nothing until a failed cell is resumed or torn down".to_owned(),
                Need::AtMost => format!("nothing: the limit on cells has been reached ({cells} of {cells_max})"),
            };
            rows.push(BlueprintHeadroom { region: region.name.clone(), blueprint: blueprint.into(), percent, next });
        }
    }
    Ok((regions, rows))
}

/// The regions of the fleet with the headroom of their cells. `own` is that of the configuration, and `blueprint` the configured one.
pub fn by_region(
    view: &dyn Reader,
    cells: &[(CellId, Cell)],
    watch: &Watch,
    now: Timestamp,
    own: &str,
    blueprint: &str,
) -> Result<Vec<Region>, StoreError> {
    let mut standings = Vec::new();
    for (id, cell) in cells.iter().filter(|(_, cell)| !is_gone(&cell.state) && cell.state != CellState::Draining) {
        let headroom = match &cell.state {
            CellState::Failed { .. } => rules::headroom::failed(attempts(view, id, cell)?),
            state if cell::is_being_stamped(state) => CellHeadroom::Coming,
            _ if cell.closed(now).is_some() => CellHeadroom::Closed,
            _ => {
                let percent = cell.load(watch.figures(id, cell)).scarcest().permille() / 10;
                match watch.outage(id) {
                    Some(outage) => CellHeadroom::Down { back: if outage.lasting { 0 } else { percent } },
                    None => CellHeadroom::Open { percent },
                }
            }
        };
        standings.push(RegionCell { region: cell.region(own).into(), blueprint: cell.blueprint.clone(), headroom });
    }
    Ok(Region::all(standings, own, blueprint))
}

/// Number of cells that count towards the configured maximum.
pub fn count(cells: &[(CellId, Cell)]) -> u64 {
    cells.iter().filter(|(_, cell)| !is_gone(&cell.state)).count() as u64
}

fn is_gone(state: &CellState) -> bool {
    matches!(state, CellState::Dismantling { .. } | CellState::Retired | CellState::Lost)
}

/// Capacity that a blueprint declares.
pub fn figures(capacity: &Capacity) -> Figures {
    Figures {
        accounts: capacity.accounts,
        bytes: capacity.bytes,
        objects: capacity.objects,
        requests: capacity.requests_per_second(),
    }
}

/// Number of attempts to stamp a cell, as far as operations are kept.
pub fn attempts(view: &dyn Reader, id: &CellId, cell: &Cell) -> Result<u32, StoreError> {
    let all = read::operations(view, OPERATIONS_KEPT as usize)?;
    let of_it = all.iter().filter(|(_, one)| {
        one.kind == OperationKind::StampCell && one.target == id.as_str() && one.began >= cell.created
    });
    Ok(u32::try_from(of_it.count()).unwrap_or(u32::MAX))
}

/// Counts a check that found headroom short and could not stamp a cell.
pub fn is_stuck(region: &Region) {
    metrics::counter!("bulkhead_control_plane_headroom_stuck_total", "region" => region.name.clone()).increment(1);
}
