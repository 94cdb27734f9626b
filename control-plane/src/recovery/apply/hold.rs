//! Applies the commands that are valid only while the directory is on hold during a recovery. They record unreachable
//! cells, the locations of accounts and their copies, and end the hold. During the hold, nothing is deleted and no
//! names are assigned.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection, hold::HoldCommand},
        read,
        record::{Account, Cell, fleet::DirectoryHold},
        rules::account::is_routed,
    },
    transfers::moves,
};
use bulkhead_model::{AccountId, CellId, Epoch, api::control_plane::ResourceAmounts};
use std::collections::BTreeMap;

pub fn apply_hold_command(changes: &mut ChangeSet<'_>, command: HoldCommand) -> ApplyResult {
    if !read::is_on_hold(changes.view)? {
        return Err(Rejection::NotRecovering.into());
    }

    match command {
        HoldCommand::SetAwaitedCells { awaited_cells } => {
            changes.put_or_delete_hold(Some(&DirectoryHold { awaited_cells }))?
        }
        // Keep the hold while an operator must review the changes that were made with a revoked API token. Those
        // changes may have been detected after this command was proposed.
        HoldCommand::LiftHold if read::has_unreviewed_token_misuse(changes.view)? => {}
        HoldCommand::LiftHold => changes.put_or_delete_hold(None)?,
        HoldCommand::RecordCell(cell) => return super::record_cell(changes, cell),
        HoldCommand::RelocateAccount { account, expected_epoch, to, epoch } => {
            return relocate_account(changes, account, expected_epoch, (to, epoch));
        }
        HoldCommand::RecordCopy { account, expected_epoch, cell, copy } => {
            let mut record = changes.require_cell(&cell)?;
            if read::account(changes.view, account)?.map(|existing| existing.epoch) == expected_epoch {
                record.account_count += u64::from(read::moves::account_copy(changes.view, account, &cell)?.is_none());
                changes.put_cell_without_audit(&cell, &record);
                changes.put_or_delete_account_copy(account, &cell, Some(&copy))?;
            }
        }
    }

    Ok(CommandResult::Ok)
}

fn relocate_account(
    changes: &mut ChangeSet<'_>,
    id: AccountId,
    expected_epoch: Epoch,
    (to, epoch): (CellId, Epoch),
) -> ApplyResult {
    let Some(account) = read::account(changes.view, id)?.filter(|existing| existing.epoch == expected_epoch) else {
        return Ok(CommandResult::Ok);
    };
    let mut target = changes.require_cell(&to)?;
    target.account_count += 1;
    target.reserved = target.reserved.zip_with(account.reserved, u64::saturating_add);

    let mut cells: BTreeMap<CellId, Cell> = BTreeMap::from([(to.clone(), target)]);
    let mut released_reservations: Vec<(CellId, ResourceAmounts)> =
        moves::apply::end_superseded_move(changes, id, &to)?;
    released_reservations.push((account.cell.clone(), account.reserved));
    super::release_capacity(changes, &mut cells, released_reservations)?;
    for (cell, record) in &cells {
        changes.put_cell_without_audit(cell, record);
    }

    if let Some(group) = account.anti_affinity_group.as_ref().filter(|_| account.cell != to) {
        changes.delete_anti_affinity(group, &account.cell);
        changes.put_anti_affinity(group, &to);
    }

    if is_routed(account.state) {
        changes.publish_account_route(id, to.clone(), epoch);
    }

    changes.put_account(id, &Account { cell: to, epoch, ..account })?;
    Ok(CommandResult::Ok)
}
