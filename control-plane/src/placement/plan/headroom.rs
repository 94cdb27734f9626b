//! Calculates the headroom of each region: the free capacity of its cells, as a percentage of one cell.

use crate::{
    context::{Context, cell_monitor::CellMonitor, config::HeadroomConfig},
    directory::{
        read,
        record::{self, Cell},
        rules::{cell, standalone},
    },
    limits::{OPERATIONS_KEPT, PROLONGED_OUTAGE_AFTER},
    placement::rules::{
        self,
        headroom::{CellHeadroom, StampDecision},
        regions::{self, RegionCell, RegionHeadroom},
    },
    provision::{Provisioner, temporary},
};
use bulkhead_api::{BlueprintHeadroom, CellState, OperationKind};
use bulkhead_model::{
    CellId, Timestamp,
    api::control_plane::ResourceAmounts,
    blueprint::{Capacity, DEV_BLUEPRINTS},
};
use bulkhead_raft_store::{StateReader, StoreError};

/// The name under which a region without cells is shown, if there is no blueprint to stamp.
pub const NO_BLUEPRINT: &str = "none";

/// Returns the regions, and the headroom and next automatic step for each region and blueprint.
pub fn fleet_headroom(
    cx: &Context,
    view: &dyn StateReader,
    cell_records: &[(CellId, record::Cell)],
) -> Result<(Vec<RegionHeadroom>, Vec<BlueprintHeadroom>), StoreError> {
    let HeadroomConfig { floor_percent, cells_max, .. } = &cx.headroom_config;
    let next_blueprint = blueprint_to_stamp(&cx.provisioner, &cx.headroom_config, cell_records);
    let configured_blueprint = next_blueprint.unwrap_or(NO_BLUEPRINT);
    let regions = headroom_by_region(
        view,
        cell_records,
        &cx.cell_monitor,
        cx.env.clock.wall_time(),
        cx.provisioner.default_region(),
        configured_blueprint,
    )?;
    let mut blueprint_headrooms = Vec::new();
    let cell_count = count_cells_towards_limit(cell_records);

    for (region, stamp_decision) in
        regions::stamp_decisions(&regions, configured_blueprint, *floor_percent, cell_count < *cells_max)
    {
        let (deciding_blueprint, _) = region.blueprint_for_stamp_decision(configured_blueprint);
        for (blueprint, percent) in region.headroom_by_blueprint() {
            let next_action = match stamp_decision {
                _ if *floor_percent == 0 => "nothing: automatic stamping is off".to_owned(),
                _ if next_blueprint.is_none() => "nothing: set headroom.blueprint for automatic stamping".to_owned(),
                _ if blueprint != deciding_blueprint => {
                    format!("nothing: automatic stamping in this region is based on {deciding_blueprint}")
                }
                StampDecision::HeadroomSufficient => {
                    format!("stamp another cell when headroom falls below {floor_percent}% of one cell")
                }
                StampDecision::WaitForStamp => "wait for the cell that is being stamped".to_owned(),
                StampDecision::WaitForDownCell => {
                    let minutes = PROLONGED_OUTAGE_AFTER.as_secs() / 60;
                    format!("stamp another cell if the one that is down stays down for {minutes} minutes")
                }
                StampDecision::Stamp => "stamp another cell now".to_owned(),
                StampDecision::RetryFailedCell => "retry the failed cell after a pause".to_owned(),
                StampDecision::TooManyFailedCells => "nothing until a failed cell is resumed or torn down".to_owned(),
                StampDecision::AtCellLimit => {
                    format!("nothing: the limit on cells has been reached ({cell_count} of {cells_max})")
                }
            };

            blueprint_headrooms.push(BlueprintHeadroom {
                region: region.name.clone(),
                blueprint: blueprint.into(),
                percent,
                next_action,
            });
        }
    }

    Ok((regions, blueprint_headrooms))
}

/// Returns the name of the blueprint for new cells: the configured one, or else that of the newest cell in service. A
/// development blueprint is chosen only if it is configured, as `dev up` does, and never on hosts.
pub fn blueprint_to_stamp<'a>(
    provisioner: &Provisioner,
    config: &'a HeadroomConfig,
    cells: &'a [(CellId, Cell)],
) -> Option<&'a str> {
    let is_for_production = |blueprint: &str| !DEV_BLUEPRINTS.contains(&blueprint);
    let has_hosts = provisioner.host_provisioner().is_some();
    let configured = config.blueprint.as_deref().filter(|blueprint| !has_hosts || is_for_production(blueprint));

    let candidates = cells.iter().map(|(_, record)| record).filter(|record| {
        cell::is_routed(&record.state)
            && !record.is_standalone()
            && !temporary::is_generated_name(&record.blueprint)
            && is_for_production(&record.blueprint)
    });
    configured.or_else(|| candidates.max_by_key(|record| record.created).map(|record| record.blueprint.as_str()))
}

/// Returns the regions of the fleet with the headroom of their cells. `default_region` and `blueprint` come from the
/// configuration. A standalone server has no regions here, because only an operator makes it grow.
pub fn headroom_by_region(
    view: &dyn StateReader,
    cells: &[(CellId, Cell)],
    cell_monitor: &CellMonitor,
    now: Timestamp,
    default_region: &str,
    blueprint: &str,
) -> Result<Vec<RegionHeadroom>, StoreError> {
    if standalone::is_only_cell(cells.iter().map(|(_, cell)| cell)) {
        return Ok(Vec::new());
    }

    let successors = read::placement::open_successors(view, cells, now)?;
    let mut region_cells = Vec::new();
    for (id, cell) in
        cells.iter().filter(|(_, cell)| !is_decommissioned(&cell.state) && cell.state != CellState::Draining)
    {
        // A standalone cell, a temporary cell and one that has been replaced will take no accounts.
        if cell.is_standalone() || successors.contains_key(id) || read::placement::is_temporary_cell(view, id)? {
            continue;
        }

        let cell_headroom = match &cell.state {
            CellState::Failed { .. } => {
                rules::headroom::headroom_after_failed_stamps(count_stamp_attempts(view, id, cell)?)
            }
            state if cell::is_being_stamped(state) => CellHeadroom::BeingStamped,
            _ if cell.closed_reason(now).is_some() => CellHeadroom::Closed,
            _ => {
                let percent =
                    cell.capacity_usage(cell_monitor.used_capacity(id, cell)).scarcest_dimension().free_permille() / 10;
                match cell_monitor.outage(id) {
                    Some(outage) => {
                        CellHeadroom::Down { percent_on_return: if outage.is_prolonged { 0 } else { percent } }
                    }
                    None => CellHeadroom::Open { percent },
                }
            }
        };

        region_cells.push(RegionCell {
            region: cell.region_or(default_region).into(),
            blueprint: cell.blueprint.clone(),
            headroom: cell_headroom,
        });
    }

    Ok(RegionHeadroom::from_cells(region_cells, default_region, blueprint))
}

/// Number of cells that count towards the configured maximum.
pub fn count_cells_towards_limit(cells: &[(CellId, Cell)]) -> u64 {
    cells.iter().filter(|(_, cell)| !is_decommissioned(&cell.state) && !cell.is_standalone()).count() as u64
}

fn is_decommissioned(state: &CellState) -> bool {
    matches!(state, CellState::Dismantling { .. } | CellState::Retired | CellState::Lost)
}

/// Returns the capacity that a blueprint declares.
pub fn declared_capacity(capacity: &Capacity) -> ResourceAmounts {
    ResourceAmounts {
        accounts: capacity.accounts,
        bytes: capacity.bytes,
        objects: capacity.objects,
        requests: capacity.requests_per_second(),
    }
}

/// Counts the attempts to stamp a cell. Only the attempts that are still in the directory's limited history of
/// operations are counted.
pub fn count_stamp_attempts(view: &dyn StateReader, id: &CellId, cell: &Cell) -> Result<u32, StoreError> {
    let operations = read::recent_operations(view, OPERATIONS_KEPT as usize)?;
    let stamps_of_cell = operations.iter().filter(|(_, operation)| {
        operation.kind == OperationKind::StampCell
            && operation.target == id.as_str()
            && operation.started_at >= cell.created
    });
    Ok(u32::try_from(stamps_of_cell.count()).unwrap_or(u32::MAX))
}

/// Increments the metric of checks that found too little headroom but could not stamp a cell.
pub fn record_blocked_stamp_metric(region: &RegionHeadroom) {
    metrics::counter!("bulkhead_control_plane_headroom_stuck_total", "region" => region.name.clone()).increment(1);
}
