//! Schedules another search of expelled nodes (nodes that a recovery has excluded from their cell) when an account
//! loses changes. These may include writes that an earlier search had saved, or had found in the account.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        keys, read,
        record::expelled::ExpelledWriteRecovery,
    },
    limits::standbys::UNSAVED_ACCOUNTS_MAX,
};
use bulkhead_model::{
    AccountId,
    restrictions::{Restriction, Restrictions},
};

/// Marks expelled nodes as unsaved if the `added` entries of an account, or with `None` those of the fleet, report a
/// loss.
pub(super) fn search_again_after_loss(
    changes: &mut ChangeSet<'_>,
    account: Option<AccountId>,
    added: &Restrictions,
) -> ApplyResult<()> {
    // A recovery records its expelled nodes before it records the loss of each account, which may wait for an operator.
    let is_loss =
        |entry: &&Restriction| matches!(entry, Restriction::LostChanges { .. } | Restriction::ExpelledNode { .. });
    let losses: Vec<_> = added.imposed().filter(is_loss).collect();
    if losses.is_empty() {
        return Ok(());
    }

    for restriction in read::restrictions(changes.view, None)?.imposed() {
        let Restriction::ExpelledNode { cell, node } = restriction else { continue };
        let Some(mut record) = read::expelled_node(changes.view, cell, *node)? else { continue };
        let is_cell_recovered = losses
            .iter()
            .any(|loss| matches!(loss, Restriction::ExpelledNode { cell: recovered, .. } if recovered == cell));

        record.write_recovery = match account {
            Some(account) => with_unsaved_account(record.write_recovery, account),
            None if is_cell_recovered => ExpelledWriteRecovery::Pending,
            None => continue,
        };
        record.loss_count += 1;
        changes.put(keys::META, keys::expelled_node(cell, *node), &record);
    }

    Ok(())
}

fn with_unsaved_account(state: ExpelledWriteRecovery, account: AccountId) -> ExpelledWriteRecovery {
    match state {
        ExpelledWriteRecovery::Saved => ExpelledWriteRecovery::Failed {
            accounts: Some(vec![account]),
            reason: format!("account {account} has lost changes since the node was searched"),
        },
        ExpelledWriteRecovery::Failed { accounts: Some(mut accounts), reason } if !accounts.contains(&account) => {
            accounts.push(account);
            ExpelledWriteRecovery::Failed {
                accounts: (accounts.len() <= UNSAVED_ACCOUNTS_MAX).then_some(accounts),
                reason,
            }
        }
        ExpelledWriteRecovery::Pending | ExpelledWriteRecovery::Failed { .. } => state,
    }
}
