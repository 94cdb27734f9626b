//! Applies the write-off of a lost cell: removes its accounts, releases their bucket names, and keeps a list of both so
//! that the owners can be notified.
//!
//! The first command removes the cell from the routing table. Accounts are removed next, so that they cannot claim more
//! bucket names, and the names are released last. Each command does a limited amount of work and is idempotent.

use crate::{
    accounts::apply::{expelled_nodes, release_capacity, remove_account_records, unpublish_routes},
    buckets::apply::remove_name_record,
    cells::apply::lifecycle,
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::CommandResult,
        format::V13,
        keys, read,
        record::{
            Cell,
            disaster_recovery::{
                ReservedBucketName, StoredRestrictions, UnsentWritesState, WrittenOffAccount, WrittenOffCell,
            },
            moves::StandbyPhase,
        },
        rules::{account, cell as rules},
    },
    transfers::backups,
};
use bulkhead_api::{CellState, OperationKind, OperationState};
use bulkhead_model::{AccountId, CellId, api::control_plane::AccountState, restrictions::Restriction};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeSet;

/// Starts the write-off of a cell by marking it as lost. Safe to retry.
pub fn mark_cell_lost(changes: &mut ChangeSet<'_>, id: CellId, note: &str) -> ApplyResult {
    let mut record = changes.require_cell(&id)?;
    if let (CellState::Lost, Some(operation)) = (&record.state, record.last_operation_id) {
        return Ok(CommandResult::OperationStarted { operation });
    }
    if !rules::may_be_written_off(&record.state) {
        return lifecycle::reject_wrong_state(id, &record, "active, closed or draining");
    }

    // Fail any operation that is running on the cell.
    let reason = "the cell is written off".to_owned();
    changes.update_operation(record.last_operation_id, None, OperationState::Failed { reason })?;

    let operation = changes.start_operation(OperationKind::DismantleCell, id.to_string(), note)?;
    record.last_operation_id = Some(operation);
    record.replacement = None;
    if changes.format_version >= V13 {
        let nodes = record.nodes.clone();
        changes.put(
            keys::META,
            keys::written_off_cell(&id),
            &WrittenOffCell { nodes, unsent_writes_state: UnsentWritesState::Waiting },
        );

        for ((account, _), copy) in
            read::moves::all_copies(changes.view)?.into_iter().filter(|((_, cell), _)| *cell == id)
        {
            // Record the loss of the standby, unless it is a deposed copy (left behind by a failover). For a deposed
            // copy, `bulkhead health` has already told the operator to add a new standby.
            if copy.standby_phase().is_some_and(|phase| phase != StandbyPhase::Deposed) {
                changes.put(keys::META, keys::lost_standby(account, &id), &());
            }
        }
    }

    lifecycle::enter_state(changes, &id, record, CellState::Lost)?;
    Ok(CommandResult::OperationStarted { operation })
}

/// Removes accounts of a written-off cell. Skips accounts that no longer exist or are in another cell.
pub fn remove_accounts(changes: &mut ChangeSet<'_>, id: CellId, account_ids: BTreeSet<AccountId>) -> ApplyResult {
    let mut cell_record = require_lost_cell(changes, &id)?;
    let mut last_account = None;
    for account in account_ids {
        let Some(record) = read::account(changes.view, account)?.filter(|record| record.cell == id) else { continue };
        if account::is_routed(record.state) {
            unpublish_routes(changes, account, &record)?;
        }

        let reason = format!("its cell {id} is written off");
        changes.update_operation(record.last_operation_id, None, OperationState::Failed { reason })?;
        if changes.format_version >= V13 && record.bucket_count > 0 {
            record_lost_s3_replicas(changes, account)?;
        }
        if changes.format_version >= V13 {
            expire_kept_copies(changes, account)?;
            expelled_nodes::schedule_search(changes, None)?;
        }

        release_capacity(&mut cell_record, &record);
        remove_account_records(changes, account, &record)?;
        let display_name = record.display_name;
        let email = record.email;
        let written_off_at = changes.command_time();
        let written_off = WrittenOffAccount { cell: id.clone(), display_name, email, written_off_at };
        changes.put(keys::WRITTEN_OFF, keys::account(account), &written_off);
        last_account = Some(account);
    }

    let progress = last_account.map(|last_account| format!("wrote off accounts up to {last_account}"));
    changes.update_operation(cell_record.last_operation_id, progress, OperationState::Running)?;
    changes.put_cell_without_audit(&id, &cell_record);
    Ok(CommandResult::Ok)
}

/// Marks the account's kept copies (left in the source cell after a move) as expired. The copies are not deleted, but
/// `bulkhead health` now asks the operator to fail over to them or release them.
fn expire_kept_copies(changes: &mut ChangeSet<'_>, account: AccountId) -> Result<(), StoreError> {
    for (cell, mut copy) in read::moves::account_copies(changes.view, account)? {
        if copy.standby.is_none() {
            copy.expires_at = copy.expires_at.min(changes.command_time());
            changes.put_or_delete_account_copy(account, &cell, Some(&copy))?;
        }
    }
    Ok(())
}

/// Records that the replicas which S3 replication wrote to the account's buckets are lost. Otherwise their source
/// buckets in other accounts would wait for a restore of this account that may never happen.
fn record_lost_s3_replicas(changes: &mut ChangeSet<'_>, account: AccountId) -> Result<(), StoreError> {
    let last_backup = backups::read::backup(changes.view, account)?.and_then(|record| record.backup.last_backup);
    let mut restrictions = read::restrictions(changes.view, Some(account))?;
    restrictions.impose(
        Restriction::LostReplicas(last_backup.map(|backup| backup.at).unwrap_or_default()),
        changes.command_time(),
    );
    changes.put(keys::META, keys::restrictions(Some(account)), &StoredRestrictions(restrictions));
    Ok(())
}

/// Like [`remove_accounts`], but also records which of the accounts had been deleted, so that a restore of the whole
/// cell does not bring them back.
pub fn remove_accounts_recording_deletions(
    changes: &mut ChangeSet<'_>,
    id: CellId,
    account_ids: BTreeSet<AccountId>,
) -> ApplyResult {
    for &account in &account_ids {
        if let Some(record) = read::account(changes.view, account)?.filter(|record| record.cell == id) {
            let is_deleted =
                matches!(record.state, AccountState::Deleted | AccountState::Purging | AccountState::Deleting);
            changes.put_or_delete_meta(keys::deleted_before_write_off(account), is_deleted.then_some(&()));
        }
    }
    remove_accounts(changes, id, account_ids)
}

/// Removes the name records of buckets whose accounts were written off with the cell, and skips other names. From
/// directory format 13, each removed name stays reserved for the account that owned it.
pub fn release_buckets(changes: &mut ChangeSet<'_>, id: CellId, names: BTreeSet<String>) -> ApplyResult {
    let cell_record = require_lost_cell(changes, &id)?;
    let mut last_bucket = None;
    for name in names {
        let Some(bucket) = read::bucket(changes.view, &name)? else { continue };
        if read::written_off_account(changes.view, bucket.account)?.is_some_and(|record| record.cell == id) {
            changes.put(keys::WRITTEN_OFF, keys::written_off_bucket(bucket.account, &name), &());
            if changes.format_version >= V13 {
                changes.put(keys::META, keys::reserved_bucket_name(&name), &ReservedBucketName(bucket.account));
            }
            remove_name_record(changes, name.clone());
            last_bucket = Some(name);
        }
    }

    let progress = last_bucket.map(|last_bucket| format!("wrote off buckets up to {last_bucket}"));
    changes.update_operation(cell_record.last_operation_id, progress, OperationState::Running)?;
    Ok(CommandResult::Ok)
}

fn require_lost_cell(changes: &ChangeSet<'_>, id: &CellId) -> ApplyResult<Cell> {
    let record = changes.require_cell(id)?;
    if record.state != CellState::Lost {
        return lifecycle::reject_wrong_state(id.clone(), &record, "lost (bulkhead cell write-off)");
    }
    Ok(record)
}
