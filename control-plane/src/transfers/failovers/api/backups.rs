//! Compares a copy with the account's last backup before a failover that leaves changes behind.

use crate::{
    context::Context,
    directory::{read, rules::cell::time},
    http::error::Failure,
    limits::CELL_CALL_DEADLINE,
    transfers::{
        backups::{self, plan::target::last_backup},
        moves,
    },
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_moves::Presence;
use bulkhead_worker::backups::archive::Summary;

/// Refuses the failover if the backup may have changes that the copy in `to` lacks. If the failover is forced, returns
/// a warning instead.
pub(super) async fn compare(
    cx: &Context,
    account: AccountId,
    home: &CellId,
    to: &CellId,
    is_forced: bool,
) -> Result<Option<String>, Failure> {
    let view = cx.directory.view().await?;
    let standby = read::moves::copy(&view, account, to)?.and_then(|copy| copy.standby);
    let in_sync = standby.and_then(|standby| standby.in_sync).map(|in_sync| in_sync.at);
    let recorded = backups::read::backup(&view, account)?.and_then(|record| record.backup.last);
    let epoch = read::account(&view, account)?.map(|record| record.epoch);
    let is_on_hold = read::is_on_hold(&view)?;
    drop(view);

    let Some(target) = backups::plan::target::current(cx, to).await? else { return Ok(None) };

    let copy = moves::plan::status(cx, to, account).await.map_err(Failure::unavailable)?;
    let source = cx.cells.source_of_copy(to, account).await?.unwrap_or_else(|| home.clone());
    let is_newer = |backup: &Summary| {
        if backup.cell == source {
            return backup.read_to() > copy.read_to;
        }
        // A standby that is waiting for its rebuild still follows an earlier cell. The backup may also be from a later
        // cell, which a recovered directory has forgotten.
        let followed = match copy.presence {
            Presence::Copy { began } => epoch.filter(|_| source == *home).max(Some(began)),
            _ => epoch,
        };
        backup.cell == *home || followed.is_some_and(|epoch| backup.epoch > epoch)
    };

    let stored = tokio::time::timeout(CELL_CALL_DEADLINE, Box::pin(last_backup(cx, target, account))).await;
    let is_readable = matches!(stored, Ok(Ok(Some(_))));
    let (last, finding) = match (stored, recorded) {
        (Ok(Ok(Some((last, summary)))), _) if is_newer(&summary) => (last, "is newer"),
        (Ok(Ok(Some(_))), _) => return Ok(None),
        // The target may be in the region that has failed.
        (_, Some(last)) if last.cell == *home && in_sync <= Some(last.at) => (last, "cannot be read, and may be newer"),
        (Ok(Err(_)) | Err(_), _) if is_on_hold => {
            return Ok(Some("the backup target cannot be read, and may have later writes and revocations".into()));
        }
        _ => return Ok(None),
    };

    let at = time(last.at);
    let warning = format!("the backup of {at} {finding} than the copy in cell {to}");
    if is_forced {
        // A restore into the same bucket would replace the objects that are written after the failover.
        return Ok(Some(format!(
            "{warning}; see `bulkhead backup restore {account} --at {at} --bucket NAME --into OTHER`"
        )));
    }
    if !is_readable {
        return Err(super::copies::refused(account, format!("{warning}. To fail over anyway, add --force")));
    }

    let discard = match standby {
        Some(_) => format!("standby remove {account} {to}"),
        None => format!("moves release {account} --force"),
    };
    let why = format!(
        "{warning}. If cell {home} will return, add --force. If it is lost, run `bulkhead account {discard}`, write \
         the cell off, and restore the backup"
    );
    Err(super::copies::refused(account, why))
}
