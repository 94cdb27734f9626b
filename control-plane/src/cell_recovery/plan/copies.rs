//! Looks for copies and backups of an account that are newer than a recovered cell.

use crate::{
    cell_client::CellError,
    context::Context,
    directory::{DirectoryError, read, record::moves::CopyState},
    limits::CELL_CALL_TIMEOUT,
    transfers::{
        backups::{self, command::BackupCommand},
        moves::plan::copy_feed_position,
    },
};
use bulkhead_model::{AccountId, CellId, Timestamp, api::cell::UncheckedAccount};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{AccountPresence, MoveStep, call};

/// Returns the reason that the account cannot be served until an operator acts, if one of its copies may be newer than
/// the recovered cell. `is_feed_comparable` means that the index from which the cell was recovered has the account at
/// its current epoch, so that positions in its change feed can be compared with those of the copies.
pub(super) async fn newer_copy_reason(
    cx: &Context,
    cell: &CellId,
    unchecked_account: &UncheckedAccount,
    is_feed_comparable: bool,
) -> Result<Option<String>, CellError> {
    let account = unchecked_account.account;
    let candidate_cells =
        cells_with_possibly_newer_copy(&cx.directory.linearizable_view().await?, unchecked_account, is_feed_comparable)
            .map_err(DirectoryError::from)?;
    let running_move =
        read::moves::running_move(&cx.directory.linearizable_view().await?, account).map_err(DirectoryError::from)?;
    let move_without_kept_copy =
        running_move.map(|record| record.state).filter(|running_move| running_move.kept_copy_epoch.is_none());

    for (copy_cell, discard_command) in candidate_cells {
        let Some(copy_client) =
            cx.cell_admin.transfer_client(&copy_cell, account).await?.filter(|_| copy_cell != *cell)
        else {
            continue;
        };

        // Skip the target of a running move if its copy is incomplete, because it could not serve the account.
        if let Some(running_move) = move_without_kept_copy.as_ref().filter(|running_move| running_move.to == copy_cell)
            && copy_feed_position(&copy_client, &[Some(running_move.start_epoch)]).await == Ok(None)
        {
            continue;
        }

        let are_positions_comparable =
            is_feed_comparable && unchecked_account.feed_consumers.contains(&copy_client.feed_consumer_name());
        let comparison_text = match copy_client.status().await {
            Ok(status) if discard_command.is_none() && !matches!(status.presence, AccountPresence::Copy { .. }) => {
                continue;
            }
            Ok(status) if are_positions_comparable && status.next_feed_entry <= Some(unchecked_account.feed_end) => {
                continue;
            }
            Ok(_) if are_positions_comparable => "is newer than the recovered cell",
            Ok(_) => "may be newer than the recovered cell",
            Err(_) => "does not respond, and may be newer than the recovered cell",
        };

        let Some(discard_command) = discard_command else {
            return Ok(Some(format!(
                "its copy in cell {copy_cell} {comparison_text}. Start that cell and try again, or write it off if it \
                 is lost"
            )));
        };

        return Ok(Some(format!(
            "its copy in cell {copy_cell} {comparison_text}. To use that copy, run `bulkhead account failover \
             {account} --to {copy_cell} --force`. To discard it, run `bulkhead account {discard_command}`"
        )));
    }

    Ok(None)
}

/// Returns the cells that may have a newer copy, each with the CLI command that discards the copy.
///
/// While the control plane's database is itself being recovered (on hold), it may have no record of some copies. Cells
/// that were reading the account's change feed are then included too, without a command.
fn cells_with_possibly_newer_copy(
    view: &dyn StateReader,
    unchecked_account: &UncheckedAccount,
    is_feed_comparable: bool,
) -> Result<Vec<(CellId, Option<String>)>, StoreError> {
    let account = unchecked_account.account;
    let mut cells = Vec::new();
    for (cell, record) in read::moves::account_copies(view, account)? {
        if record.state == CopyState::Following || !is_feed_comparable && record.state == CopyState::Stale {
            let discard_command = match record.standby {
                Some(_) => format!("standby remove {account} {cell}"),
                None => format!("moves release {account} --force"),
            };
            cells.push((cell, Some(discard_command)));
        }
    }

    if let Some(running_move) = read::moves::running_move(view, account)?.map(|record| record.state) {
        // Include the target of a running move, which has no copy record. Exclude a move that has already made its
        // target the account's cell. Also exclude a cancelled move: it cannot finish until the account is served again,
        // and its copy is checked for lost writes before it is deleted.
        if !matches!(running_move.step, MoveStep::Switched { .. } | MoveStep::Resuming { fatal_error: Some(_) }) {
            cells.push((running_move.to, Some(format!("moves cancel {account}"))));
        }
    } else if read::is_on_hold(view)? {
        for (cell, _) in read::cells(view)? {
            if unchecked_account.feed_consumers.contains(&call::feed_consumer_name(&cell))
                && read::moves::account_copy(view, account, &cell)?.is_none()
            {
                cells.push((cell, None));
            }
        }
    }

    Ok(cells)
}

/// While the control plane's database is being recovered (on hold), imports the account's last backup and the
/// restrictions (records of withdrawn access) stored with it. If the backup target cannot be read, a controller imports
/// the restrictions later.
pub(super) async fn import_last_backup(cx: &Context, cell: &CellId, account: AccountId) -> Result<(), CellError> {
    if !read::is_on_hold(&cx.directory.linearizable_view().await?).map_err(DirectoryError::from)? {
        return Ok(());
    }
    let Some(target) = backups::plan::target::current_target(cx, cell).await? else { return Ok(()) };

    let last_backup =
        tokio::time::timeout(CELL_CALL_TIMEOUT, Box::pin(backups::plan::target::last_backup(cx, target, account)))
            .await;
    match last_backup {
        Ok(Ok(Some((backup_point, _)))) => {
            // Pass a due time that matches no scheduled backup, so that recording this backup does not change the
            // schedule.
            let no_due_time = Timestamp::default();
            cx.propose(BackupCommand::RecordBackupResult {
                account,
                expected_due_at: no_due_time,
                result: Ok(backup_point),
                next_due_at: no_due_time,
            })
            .await?;
        }
        Ok(Ok(None)) => {}
        Ok(Err(error)) => tracing::warn!(%account, %error, "cannot read the account's last backup"),
        Err(_) => tracing::warn!(%account, "timed out reading the account's last backup"),
    }

    Ok(())
}
