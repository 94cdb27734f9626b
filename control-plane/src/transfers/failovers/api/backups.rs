//! Compares the copy that is about to take over in a failover with the account's last backup, if the failover may lose
//! changes.

use crate::{
    context::Context,
    directory::{read, rules::cell::format_time},
    http::error::HttpError,
    limits::CELL_CALL_TIMEOUT,
    transfers::{
        backups::{self, plan::target::last_backup},
        moves,
    },
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_transfer::AccountPresence;
use bulkhead_worker::backups::repository::IndexFileSummary;

/// Rejects the failover if the account's last backup may have changes that are missing from the copy in cell `to`. If
/// the failover is forced, returns a warning instead.
pub(super) async fn check_against_last_backup(
    cx: &Context,
    account: AccountId,
    current_cell: &CellId,
    to: &CellId,
    is_forced: bool,
) -> Result<Option<String>, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let standby = read::moves::account_copy(&view, account, to)?.and_then(|copy| copy.standby);
    let in_sync_at = standby.and_then(|standby| standby.sync_point).map(|sync_point| sync_point.at);
    let recorded_backup = backups::read::backup(&view, account)?.and_then(|record| record.backup.last_backup);
    let epoch = read::account(&view, account)?.map(|record| record.epoch);
    let is_on_hold = read::is_on_hold(&view)?;
    drop(view);

    let Some(target) = backups::plan::target::current_target(cx, to).await? else { return Ok(None) };

    let copy_status = moves::plan::fetch_account_status(cx, to, account).await.map_err(HttpError::unavailable)?;
    let source_cell = cx.cell_admin.source_of_copy(to, account).await?.unwrap_or_else(|| current_cell.clone());
    let is_newer_than_copy = |index_file_summary: &IndexFileSummary| {
        if index_file_summary.cell == source_cell {
            return index_file_summary.next_feed_entry() > copy_status.next_feed_entry;
        }

        // The backup was not taken from the cell whose changes the copy receives, so compare epochs instead of change
        // feed positions. This happens if a standby that has yet to be rebuilt still follows a previous cell of the
        // account, or if the account moved to a cell that a recovered directory does not know about.
        let copy_source_epoch = match copy_status.presence {
            AccountPresence::Copy { start_epoch: copy_epoch } => {
                epoch.filter(|_| source_cell == *current_cell).max(Some(copy_epoch))
            }
            _ => epoch,
        };

        index_file_summary.cell == *current_cell
            || copy_source_epoch.is_some_and(|epoch| index_file_summary.epoch > epoch)
    };

    let backup_result = tokio::time::timeout(CELL_CALL_TIMEOUT, Box::pin(last_backup(cx, target, account))).await;
    let is_readable = matches!(backup_result, Ok(Ok(Some(_))));
    let (backup_point, comparison_text) = match (backup_result, recorded_backup) {
        (Ok(Ok(Some((backup_point, index_file_summary)))), _) if is_newer_than_copy(&index_file_summary) => {
            (backup_point, "is newer")
        }
        (Ok(Ok(Some(_))), _) => return Ok(None),
        // The backup target may be unreadable because it is in the failed region. Use the directory's record of the
        // last backup instead.
        (_, Some(backup_point)) if backup_point.cell == *current_cell && in_sync_at <= Some(backup_point.at) => {
            (backup_point, "cannot be read, and may be newer")
        }
        (Ok(Err(_)) | Err(_), _) if is_on_hold => {
            return Ok(Some("the backup target cannot be read, and may have later writes and revocations".into()));
        }
        _ => return Ok(None),
    };

    let backup_time = format_time(backup_point.at);
    let warning = format!("the backup of {backup_time} {comparison_text} than the copy in cell {to}");
    if is_forced {
        // Suggest restoring into another bucket, because a restore into the same bucket would replace the objects that
        // are written after the failover.
        return Ok(Some(format!(
            "{warning}; see `bulkhead backup restore {account} --at {backup_time} --bucket NAME --into OTHER`"
        )));
    }

    if !is_readable {
        return Err(super::copies::failover_rejection(account, format!("{warning}. To fail over anyway, add --force")));
    }

    let discard_command = match standby {
        Some(_) => format!("standby remove {account} {to}"),
        None => format!("moves release {account} --force"),
    };

    let reason = format!(
        "{warning}. If cell {current_cell} will return, add --force. If it is lost, run `bulkhead account \
         {discard_command}`, write the cell off, and restore the backup"
    );
    Err(super::copies::failover_rejection(account, reason))
}
