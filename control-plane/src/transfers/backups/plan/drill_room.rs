//! Finds the accounts that scheduled drills skip, because neither another cell nor a temporary one can hold their copy.

use super::drill_cell;
use crate::{
    context::Context,
    directory::{
        read,
        record::{Account, Cell, hosts::MaintenanceState, placement::CellPurpose},
        rules::cell,
    },
    provision::hosts::rules::ObservedHost,
    transfers::backups,
};
use bulkhead_api::BackupPoint;
use bulkhead_model::{AccountId, CellId, api::control_plane::ResourceAmounts};
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::BTreeMap;

/// Returns the accounts whose latest backup is known to be too large for a drill. Reads every backup record, but
/// queries no cell. Applies only to fleets on hosts, with scheduled drills that choose their own cell.
pub fn accounts_without_room(cx: &Context, view: &dyn StateReader) -> Result<Vec<AccountId>, StoreError> {
    let Some(hosts) = cx.provisioner.host_provisioner() else {
        return Ok(Vec::new());
    };

    // The cell of a running drill occupies the room that the next drill will have.
    let target = read::backups::backup_config(view)?.target;
    if target.is_none_or(|target| target.drill_interval_days == 0 || target.drill_cell.is_some())
        || read::placement::drill_cell(view)?.is_some()
    {
        return Ok(Vec::new());
    }

    // A host that is down or restarting takes no new node, however much room it has.
    let is_unavailable =
        |host: &ObservedHost| host.report.is_none() || host.record.maintenance_state != MaintenanceState::None;
    if hosts.observed_hosts(view)?.iter().any(is_unavailable) {
        return Ok(Vec::new());
    }

    let cells = cx.directory.local_cells()?;
    let mut backups_by_cell = BTreeMap::<CellId, Vec<(AccountId, BackupPoint)>>::new();
    for (id, record) in backups::read::all_backups(view)? {
        if !record.is_stopped
            && let Some(point) = record.backup.last_backup
            && let Some(account) = read::account(view, id)?
            && !cells.get(&account.cell).is_some_and(Cell::is_standalone)
            && !fits_in_other_cell(cx, view, &cells, (id, &account), &point)?
        {
            backups_by_cell.entry(account.cell).or_default().push((id, point));
        }
    }

    let new_cell: CellId = "drill-0".parse().expect("letters, a hyphen and a digit are a label");
    let mut accounts = Vec::new();
    for (id, mut cell_backups) in backups_by_cell {
        let Some(Ok(template)) = cells.get(&id).map(|record| cx.provisioner.blueprint(&id, record)) else { continue };

        // Each check examines every host, so search for the smallest backup that does not fit.
        cell_backups.sort_by_key(|(_, point)| (point.bytes, point.objects));
        let fitting_count = cell_backups.partition_point(|(_, point)| {
            let blueprint = drill_cell::blueprint_for(&template, point);
            !matches!(hosts.no_room_reason(&new_cell, &blueprint, Some(&CellPurpose::Drill)), Ok(Some(_)))
        });
        accounts.extend(cell_backups[fitting_count..].iter().rev().map(|(account, _)| *account));
    }

    Ok(accounts)
}

fn fits_in_other_cell(
    cx: &Context,
    view: &dyn StateReader,
    cells: &BTreeMap<CellId, Cell>,
    (id, account): (AccountId, &Account),
    point: &BackupPoint,
) -> Result<bool, StoreError> {
    let default_region = cx.provisioner.default_region();
    let own_region = cells.get(&account.cell).map(|record| record.region_or(default_region));
    let required = ResourceAmounts { accounts: 1, bytes: point.bytes, objects: point.objects, requests: 0 };

    for (other, record) in
        cells.iter().filter(|(other, record)| **other != account.cell && cell::is_routed(&record.state))
    {
        let region = record.region_or(default_region);
        let is_allowed = account.allowed_regions.iter().any(|allowed| allowed == region)
            || account.allowed_regions.is_empty() && own_region == Some(region);
        if is_allowed
            && !record.is_standalone()
            && record.closed_reason(cx.env.clock.wall_time()).is_none()
            && record.capacity_usage(cx.cell_monitor.used_capacity(other, record)).rejection_reason(required).is_none()
            && read::moves::account_copy(view, id, other)?.is_none()
        {
            return Ok(true);
        }
    }

    Ok(false)
}
