//! Applies the write-off of a lost cell: releases its accounts and bucket names, and keeps a list so that their owners can be notified.
//!
//! The first command removes the cell from the routing table. Accounts are removed next, so that they cannot claim more bucket names, and the names
//! are released last. Each command is bounded and idempotent.

use crate::{
    accounts::apply::{leave, remove, unpublish},
    buckets::apply::free,
    cells::apply::life,
    directory::{
        change_set::{ChangeSet, Decision},
        command::Done,
        format::V13,
        keys, read,
        record::{
            Cell,
            gone::{Rescue, ReservedName, StoredRestrictions, WrittenOff, WrittenOffCell},
            moves::Phase,
        },
        rules::{account, cell as rules},
    },
    transfers::backups,
};
use bulkhead_api::{CellState, OperationKind, OperationState};
use bulkhead_model::{AccountId, CellId, api::control_plane::AccountState, restrictions::Subject};
use bulkhead_replica::StoreError;
use std::collections::BTreeSet;

/// Writes off a cell. Safe to retry.
pub fn cell(set: &mut ChangeSet<'_>, id: CellId, note: &str) -> Decision {
    let mut record = set.require_cell(&id)?;
    if let (CellState::Lost, Some(operation)) = (&record.state, record.operation) {
        return Ok(Done::Operation { operation });
    }
    if !rules::may_be_written_off(&record.state) {
        return life::wrong_state(id, &record, "active, closed or draining");
    }
    // A running operation on the cell ends here.
    let why = "the cell is written off".to_owned();
    set.note_operation(record.operation, None, OperationState::Failed { why })?;
    let operation = set.begin_operation(OperationKind::DismantleCell, id.to_string(), note)?;
    record.operation = Some(operation);
    record.replacement = None;
    if set.format >= V13 {
        let nodes = record.nodes.clone();
        set.put(keys::META, keys::written_off_cell(&id), &WrittenOffCell { nodes, rescue: Rescue::Waiting });
        for ((account, _), copy) in read::moves::all_copies(set.view)?.into_iter().filter(|((_, cell), _)| *cell == id)
        {
            // `health` has already asked for a new standby in place of a deposed one.
            if copy.phase().is_some_and(|phase| phase != Phase::Deposed) {
                set.put(keys::META, keys::lost_standby(account, &id), &());
            }
        }
    }
    life::enter(set, &id, record, CellState::Lost)?;
    Ok(Done::Operation { operation })
}

/// Removes accounts of a written-off cell. Skips those that are gone or in another cell.
pub fn accounts(set: &mut ChangeSet<'_>, id: CellId, accounts: BTreeSet<AccountId>) -> Decision {
    let mut home = lost(set, &id)?;
    let mut last = None;
    for account in accounts {
        let Some(record) = read::account(set.view, account)?.filter(|record| record.cell == id) else { continue };
        if account::is_routed(record.state) {
            unpublish(set, account, &record)?;
        }
        let why = format!("its cell {id} is written off");
        set.note_operation(record.operation, None, OperationState::Failed { why })?;
        if set.format >= V13 && record.buckets > 0 {
            record_lost_replicas(set, account)?;
        }
        if set.format >= V13 {
            expire_kept_copies(set, account)?;
        }
        leave(&mut home, &record);
        remove(set, account, &record)?;
        let display_name = record.display_name;
        let email = record.email;
        let at = set.time();
        set.put_written_off(account, &WrittenOff { cell: id.clone(), display_name, email, at });
        last = Some(account);
    }
    let done = last.map(|last| format!("wrote off accounts up to {last}"));
    set.note_operation(home.operation, done, OperationState::Running)?;
    set.reserve(&id, &home);
    Ok(Done::Ok)
}

/// These copies now stay until an operator uses or releases them, which `health` asks for once they have expired.
fn expire_kept_copies(set: &mut ChangeSet<'_>, account: AccountId) -> Result<(), StoreError> {
    for (cell, mut copy) in read::moves::copies(set.view, account)? {
        if copy.standby.is_none() {
            copy.until = copy.until.min(set.time());
            set.put_copy(account, &cell, Some(&copy))?;
        }
    }
    Ok(())
}

/// The sources of the account's replicas must not wait for a restore, which may never come.
fn record_lost_replicas(set: &mut ChangeSet<'_>, account: AccountId) -> Result<(), StoreError> {
    let last_backup = backups::read::backup(set.view, account)?.and_then(|record| record.backup.last);
    let mut restrictions = read::restrictions(set.view, Some(account))?;
    restrictions.impose(Subject::LostReplicas(last_backup.map(|last| last.at).unwrap_or_default()), set.time());
    set.put(keys::META, keys::restrictions(Some(account)), &StoredRestrictions(restrictions));
    Ok(())
}

/// As [`accounts`], and records which of them had been deleted, so that a restore of the whole cell does not bring them back.
pub fn accounts_and_deletions(set: &mut ChangeSet<'_>, id: CellId, all: BTreeSet<AccountId>) -> Decision {
    for &account in &all {
        if let Some(record) = read::account(set.view, account)?.filter(|record| record.cell == id) {
            let is_deleted =
                matches!(record.state, AccountState::Deleted | AccountState::Purging | AccountState::Deleting);
            set.put_or_delete(keys::deleted_when_lost(account), is_deleted.then_some(&()));
        }
    }
    accounts(set, id, all)
}

/// Frees bucket names of accounts that were written off with the cell. Skips other names.
pub fn buckets(set: &mut ChangeSet<'_>, id: CellId, buckets: BTreeSet<String>) -> Decision {
    let home = lost(set, &id)?;
    let mut last = None;
    for name in buckets {
        let Some(bucket) = read::bucket(set.view, &name)? else { continue };
        if read::written_off(set.view, bucket.account)?.is_some_and(|record| record.cell == id) {
            set.put_written_off_bucket(bucket.account, &name);
            if set.format >= V13 {
                set.put(keys::META, keys::reserved_name(&name), &ReservedName(bucket.account));
            }
            free(set, name.clone());
            last = Some(name);
        }
    }
    let done = last.map(|last| format!("wrote off buckets up to {last}"));
    set.note_operation(home.operation, done, OperationState::Running)?;
    Ok(Done::Ok)
}

fn lost(set: &ChangeSet<'_>, id: &CellId) -> Decision<Cell> {
    let record = set.require_cell(id)?;
    if record.state != CellState::Lost {
        return life::wrong_state(id.clone(), &record, "lost (bulkhead cell write-off)");
    }
    Ok(record)
}
