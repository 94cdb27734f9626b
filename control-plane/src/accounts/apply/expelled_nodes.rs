//! Schedules expelled nodes to be searched again whenever an account loses changes.
//!
//! An expelled node may hold writes that its cell lost in a recovery. A search finds those writes and copies them into
//! their accounts. If an account loses changes later, they may include writes that the search had copied, or had
//! skipped because the account already had them.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        keys, read,
        record::expelled::ExpelledWriteRecovery,
    },
    limits::standbys::ACCOUNTS_WITH_UNSAVED_WRITES_MAX,
};
use bulkhead_model::{
    AccountId,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::StoreError;

/// If the `added` restrictions record a data loss, marks the expelled nodes to be searched again. `account` is
/// the account to which the restrictions belong, or `None` for those of the fleet.
pub(super) fn schedule_search_after_loss(
    changes: &mut ChangeSet<'_>,
    account: Option<AccountId>,
    added: &Restrictions,
) -> ApplyResult<()> {
    // A newly expelled node also counts as a loss. A cell recovery records its expelled nodes first, and records each
    // account's loss only later, possibly after waiting for an operator.
    let is_loss =
        |entry: &Restriction| matches!(entry, Restriction::LostChanges { .. } | Restriction::ExpelledNode { .. });
    if added.imposed().any(is_loss) {
        schedule_search(changes, account)?;
    }
    Ok(())
}

/// Marks all expelled nodes to be searched again for the writes of `account`, or with `None` of all accounts.
pub fn schedule_search(changes: &mut ChangeSet<'_>, account: Option<AccountId>) -> Result<(), StoreError> {
    for restriction in read::restrictions(changes.view, None)?.imposed() {
        let Restriction::ExpelledNode { cell, node } = restriction else { continue };
        let Some(mut record) = read::expelled_node(changes.view, cell, *node)? else { continue };
        // The nodes of a written-off cell are searched by the controller for written-off cells instead.
        if read::written_off_cell(changes.view, cell)?.is_some() {
            continue;
        }

        record.unsent_writes_state = match account {
            Some(account) => add_account_to_search_again(record.unsent_writes_state, account),
            None => ExpelledWriteRecovery::Pending,
        };
        record.loss_count += 1;
        changes.put(keys::META, keys::expelled_node(cell, *node), &record);
    }

    Ok(())
}

fn add_account_to_search_again(state: ExpelledWriteRecovery, account: AccountId) -> ExpelledWriteRecovery {
    match state {
        ExpelledWriteRecovery::Saved => ExpelledWriteRecovery::Incomplete {
            accounts: Some(vec![account]),
            reason: format!("account {account} has lost changes since the node was searched"),
        },
        ExpelledWriteRecovery::Incomplete { accounts: Some(mut accounts), reason } if !accounts.contains(&account) => {
            accounts.push(account);
            ExpelledWriteRecovery::Incomplete {
                accounts: (accounts.len() <= ACCOUNTS_WITH_UNSAVED_WRITES_MAX).then_some(accounts),
                reason,
            }
        }
        ExpelledWriteRecovery::Pending | ExpelledWriteRecovery::Incomplete { .. } => state,
    }
}
