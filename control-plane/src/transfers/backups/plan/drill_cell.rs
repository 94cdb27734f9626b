//! The temporary cell that receives a drill's copy when no other cell can. It exists only in fleets on hosts.

use crate::{
    context::Context,
    directory::{
        command::{Command, Rejection, placement::RequestCellForPurpose},
        read,
        record::{Account, placement::CellPurpose},
        rules::cell,
    },
    http::error::HttpError,
    limits::{
        RECONCILE_INTERVAL,
        backups::{DRILL_CELL_READY_TIMEOUT, DRILL_CELL_REMOVAL_WAIT},
    },
    placement::plan::headroom::declared_capacity,
    provision::{hosts::HostProvisioner, temporary},
};
use bulkhead_api::{BackupPoint, CellState};
use bulkhead_hosting::files::to_toml;
use bulkhead_model::{Blueprint, CellId, Timestamp, text};
use bulkhead_worker::backups::repository::BackupError;

/// A temporary cell for which the hosts have room. It has not been requested yet.
pub struct DrillCell {
    pub id: CellId,
    blueprint: Blueprint,
    region: String,
}

impl DrillCell {
    /// Plans a cell for a backup, in the region and the AZs of the account's own cell.
    pub async fn plan(
        cx: &Context,
        hosts: &HostProvisioner,
        account: &Account,
        backup_point: &BackupPoint,
    ) -> Result<Self, HttpError> {
        wait_for_previous_cell(cx).await?;

        let own_cell = cx.directory.local_cell(&account.cell)?;
        let own_cell = own_cell.ok_or_else(|| Rejection::NoSuchCell(account.cell.clone()))?;
        let region = own_cell.region_or(cx.provisioner.default_region()).to_owned();
        if !account.allowed_regions.is_empty() && !account.allowed_regions.contains(&region) {
            return Err(HttpError::conflict(format!(
                "no cell can take the drill's copy, and a temporary cell would be in {region}, which is not an allowed \
                 region for the account; move the account first"
            )));
        }

        let template = cx.provisioner.blueprint(&account.cell, &own_cell).map_err(HttpError::execution_failed)?;
        let blueprint = blueprint_for(&template, backup_point);

        // A cell's keys and files are derived from its name, so the name of an earlier cell is not used again.
        let name = format!("drill-{:08x}", cx.env.rng.below(1 << 32));
        let id: CellId = name.parse().expect("letters, digits and a hyphen are a label");
        if let Some(reason) = hosts.no_room_reason(&id, &blueprint, Some(&CellPurpose::Drill))? {
            return Err(HttpError::conflict(format!(
                "no cell can take the drill's copy of {}, and the hosts have no room for a temporary cell: {reason}",
                text::format_bytes(backup_point.bytes)
            )));
        }

        Ok(Self { id, blueprint, region })
    }

    /// Stores the cell's blueprint, and returns the request for the cell.
    pub async fn store_blueprint(self, cx: &Context) -> Result<RequestCellForPurpose, HttpError> {
        let Self { id, blueprint, region } = self;
        cx.directory.propose(Command::StoreBlueprint { hash: blueprint.hash(), text: to_toml(&blueprint) }).await?;

        Ok(RequestCellForPurpose {
            cell: id,
            blueprint_hash: blueprint.hash(),
            capacity: declared_capacity(&blueprint.capacity),
            blueprint: blueprint.name,
            region,
            purpose: CellPurpose::Drill,
        })
    }
}

/// Returns the blueprint of a temporary cell that can hold a backup.
pub(super) fn blueprint_for(template: &Blueprint, backup_point: &BackupPoint) -> Blueprint {
    temporary::blueprint(template, round_up(backup_point.bytes), round_up(backup_point.objects))
}

/// Rounds up by at most an eighth. The directory keeps every blueprint, so drills should share a few.
fn round_up(amount: u64) -> u64 {
    let step = 1_u64 << amount.max(1).ilog2().saturating_sub(3);
    amount.div_ceil(step).saturating_mul(step)
}

/// Fails if the cell of another drill exists, but first waits briefly for one that is being removed.
async fn wait_for_previous_cell(cx: &Context) -> Result<(), HttpError> {
    let deadline = cx.env.clock.now() + DRILL_CELL_REMOVAL_WAIT;
    loop {
        let previous = read::placement::drill_cell(&cx.directory.local_view())?;
        let Some((id, record)) = previous else { return Ok(()) };
        if !matches!(record.state, CellState::Dismantling { .. }) {
            return Err(HttpError::conflict(format!(
                "another drill is using the temporary cell {id}; try again when that drill has finished"
            )));
        }
        if cx.env.clock.now() >= deadline {
            return Err(HttpError::conflict(format!(
                "the temporary cell of the previous drill is still being removed; see `bulkhead cell show {id}`"
            )));
        }

        tokio::time::sleep(RECONCILE_INTERVAL).await;
    }
}

/// Waits until the temporary cell of the drill that started at `started_at` can take the copy.
pub async fn wait_until_ready(cx: &Context, id: &CellId, started_at: Timestamp) -> Result<(), BackupError> {
    loop {
        let is_late = cx.env.clock.wall_time() > started_at.plus(DRILL_CELL_READY_TIMEOUT);
        let state = cx.directory.local_cell(id)?.map(|record| record.state);
        let failure = match state {
            Some(CellState::Draining) => return Ok(()),
            Some(CellState::Failed { reason }) => format!("could not be stamped: {reason}"),
            Some(state) if cell::is_being_stamped(&state) && !is_late => {
                tokio::time::sleep(RECONCILE_INTERVAL).await;
                continue;
            }
            Some(state) if cell::is_being_stamped(&state) => {
                format!("was not ready after {}", text::format_duration(DRILL_CELL_READY_TIMEOUT))
            }
            Some(_) | None => "is no longer available".to_owned(),
        };

        return Err(BackupError::Refused(format!("the temporary cell {id} {failure}")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_rounded_up_by_at_most_an_eighth() {
        assert_eq!([0, 7, 1024, 1025, 2047, u64::MAX].map(round_up), [0, 7, 1024, 1152, 2048, u64::MAX]);
    }
}
