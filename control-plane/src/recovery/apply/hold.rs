//! Applies the commands that put the directory on hold, and that record unreachable cells and account copies during a recovery.

use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal, hold::HoldCommand},
        read,
        record::{Account, Cell, fleet::Hold},
        rules::account::is_routed,
    },
    transfers::moves,
};
use bulkhead_model::{
    AccountId, CellId, Epoch,
    api::control_plane::Figures,
    routing::{Change, Home},
};
use std::collections::BTreeMap;

pub fn run(set: &mut ChangeSet<'_>, command: HoldCommand) -> Decision {
    if !read::is_on_hold(set.view)? {
        return Err(Refusal::NotRecovering.into());
    }
    match command {
        HoldCommand::AwaitCells { unheard } => set.put_hold(Some(&Hold { unheard }))?,
        // The misuse of a token may have been found after this command was proposed.
        HoldCommand::LiftHold if read::is_review_pending(set.view)? => {}
        HoldCommand::LiftHold => set.put_hold(None)?,
        HoldCommand::RecordCell(cell) => return super::record_cell(set, cell),
        HoldCommand::RelocateAccount { account, seen, to, epoch } => return relocate(set, account, seen, (to, epoch)),
        HoldCommand::RecordCopy { account, seen, cell, copy } => {
            let mut record = set.require_cell(&cell)?;
            if read::account(set.view, account)?.map(|known| known.epoch) == seen {
                record.accounts += u64::from(read::moves::copy(set.view, account, &cell)?.is_none());
                set.reserve(&cell, &record);
                set.put_copy(account, &cell, Some(&copy))?;
            }
        }
    }
    Ok(Done::Ok)
}

fn relocate(set: &mut ChangeSet<'_>, id: AccountId, seen: Epoch, (to, epoch): (CellId, Epoch)) -> Decision {
    let Some(account) = read::account(set.view, id)?.filter(|known| known.epoch == seen) else {
        return Ok(Done::Ok);
    };
    let mut target = set.require_cell(&to)?;
    target.accounts += 1;
    target.reserved = target.reserved.zip(account.reserved, u64::saturating_add);
    let mut cells: BTreeMap<CellId, Cell> = BTreeMap::from([(to.clone(), target)]);
    let mut freed: Vec<(CellId, Figures)> = moves::apply::overtaken(set, id, &to)?;
    freed.push((account.cell.clone(), account.reserved));
    super::free_places(set, &mut cells, freed)?;
    for (cell, record) in &cells {
        set.reserve(cell, record);
    }
    if let Some(group) = account.apart.as_ref().filter(|_| account.cell != to) {
        set.delete_apart(group, &account.cell);
        set.put_apart(group, &to);
    }
    if is_routed(account.state) {
        set.publish(&Change::Account { account: id, home: Home { cell: to.clone(), epoch } });
    }
    set.put_account(id, &Account { cell: to, epoch, ..account })?;
    Ok(Done::Ok)
}
