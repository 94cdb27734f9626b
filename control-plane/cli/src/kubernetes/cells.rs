//! Stamps a cell whenever each AZ has a host without one.

use super::{CONTROL_PLANE_HOSTS, Pod, settings::Settings};
use crate::{
    CliError, WaitOption,
    endpoints::{cells, hosts},
    host::init::CellStamper,
    limits::OPERATION_WAIT_SECONDS,
};
use bulkhead_api::{Cell, CellState, is_being_stamped, is_routed};
use bulkhead_hosting::{
    host_dir::HostIdentity,
    protocol::{Host, HostState},
};
use bulkhead_model::CellId;
use std::collections::BTreeSet;

pub async fn advance(pod: &Pod, identity: &HostIdentity) -> Result<String, CliError> {
    let settings = Settings::read(pod)?;
    let api = pod.options.connect()?;
    let all_cells = api.call(cells::LIST).await?;
    let all_hosts = api.call(hosts::LIST).await?;
    let Some(name) = next_cell(&all_cells, &all_hosts).filter(|_| settings.stamp_cells) else {
        return Ok(String::new());
    };

    // A host restarts its processes when it learns of a new control plane node, which would disturb the load test.
    let has_settled = |host: &Host| {
        let known_nodes = host.report.as_ref().map_or(0, |report| report.control_plane_addresses.len());
        host.state == HostState::Serving && known_nodes >= CONTROL_PLANE_HOSTS.len()
    };
    if let Some(host) = all_hosts.iter().find(|host| !has_settled(host)) {
        return Ok(format!("Cell {name} waits until host {} is serving.", host.name));
    }

    let stamper = CellStamper {
        api: &api,
        plan: &settings.init_plan(identity.name.clone(), identity.address)?,
        wait: WaitOption { wait: OPERATION_WAIT_SECONDS },
        may_prompt: false,
        accepts_measured_rates: settings.accept_measured_rates,
        has_specified_capacity: false,
    };

    let has_served = |cell: &&Cell| is_routed(&cell.state) || cell.state == CellState::Retired;
    match all_cells.iter().filter(has_served).max_by_key(|cell| cell_number(&cell.cell)) {
        Some(newest) => stamper.stamp(name.clone(), newest.blueprint.clone(), None).await?,
        None => stamper.stamp_first().await?,
    }
    Ok(format!("Cell {name} is certified."))
}

/// Returns N for the name `cN`. Cells with other names are temporary, or were named by an operator.
fn cell_number(name: &CellId) -> Option<u64> {
    name.as_str().strip_prefix('c')?.parse().ok()
}

/// Returns the cell whose stamping must be continued or repeated, or else a new name if there are hosts for it.
fn next_cell(all_cells: &[Cell], all_hosts: &[Host]) -> Option<CellId> {
    let is_unfinished = |cell: &&Cell| is_being_stamped(&cell.state) || matches!(cell.state, CellState::Failed { .. });
    if let Some(cell) = all_cells.iter().filter(|cell| cell_number(&cell.cell).is_some()).find(is_unfinished) {
        return Some(cell.cell.clone());
    }

    let is_replacing = all_hosts.iter().any(|host| host.replaced_by.is_some());
    let free_azs: BTreeSet<_> = all_hosts.iter().filter(|host| host.nodes.is_empty()).map(|host| &host.az).collect();
    let number = all_cells.iter().filter_map(|cell| cell_number(&cell.cell)).max().unwrap_or(0) + 1;
    format!("c{number}").parse().ok().filter(|_| free_azs.len() >= CONTROL_PLANE_HOSTS.len() && !is_replacing)
}
