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

/// If the `added` restrictions record a data loss, marks the affected expelled nodes to be searched again. `account` is
/// the account to which the restrictions belong, or `None` for those of the fleet.
pub(super) fn schedule_search_after_loss(
    changes: &mut ChangeSet<'_>,
    account: Option<AccountId>,
    added: &Restrictions,
) -> ApplyResult<()> {
    // A newly expelled node also counts as a loss. A cell recovery records its expelled nodes first, and records each
    // account's loss only later, possibly after waiting for an operator.
    let is_loss =
        |entry: &&Restriction| matches!(entry, Restriction::LostChanges { .. } | Restriction::ExpelledNode { .. });
    let losses: Vec<_> = added.imposed().filter(is_loss).collect();
    if losses.is_empty() {
        return Ok(());
    }

    for restriction in read::restrictions(changes.view, None)?.imposed() {
        let Restriction::ExpelledNode { cell, node } = restriction else { continue };
        let Some(mut record) = read::expelled_node(changes.view, cell, *node)? else { continue };
        let has_new_expulsion_in_cell = losses.iter().any(
            |loss| matches!(loss, Restriction::ExpelledNode { cell: expelling_cell, .. } if expelling_cell == cell),
        );

        record.write_recovery_state = match account {
            Some(account) => add_account_to_search_again(record.write_recovery_state, account),
            None if has_new_expulsion_in_cell => ExpelledWriteRecovery::Pending,
            None => continue,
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
