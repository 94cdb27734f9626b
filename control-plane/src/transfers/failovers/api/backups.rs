//! Compares a copy with the account's last backup before a failover that leaves changes behind.

use crate::{
    context::Context,
    directory::{read, rules::cell::time},
    http::error::Failure,
    limits::CELL_CALL_DEADLINE,
    transfers::{
        backups::{
            self,
            archive::{Archive, BackupError},
        },
        moves,
    },
};
use bulkhead_model::{AccountId, CellId};

/// Refuses the failover if the backup may have changes from `home` that the copy in `to` lacks. If the failover is
/// forced, returns a warning instead.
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
    let last = backups::read::backup(&view, account)?.and_then(|record| record.backup.last);
    let last = last.filter(|last| last.cell == *home);
    let Some((last, target)) = last.zip(read::backups::plan(&view)?.target) else { return Ok(None) };
    drop(view);

    let copied_to = moves::plan::status(cx, to, account).await.map_err(Failure::unavailable)?.read_to;
    let read_position = async {
        let chain = Archive::open(target, &cx.env).await?.chain(account, &last).await?;
        Ok::<_, BackupError>(chain.summaries.last().and_then(|(summary, _)| summary.read_to()))
    };
    let finding = match tokio::time::timeout(CELL_CALL_DEADLINE, Box::pin(read_position)).await {
        Ok(Ok(backed_up_to)) if backed_up_to <= copied_to => return Ok(None),
        Ok(Ok(_)) => "is newer",
        // The target may be in the region that has failed.
        Ok(Err(_)) | Err(_) if in_sync > Some(last.at) => return Ok(None),
        Ok(Err(_)) | Err(_) => "cannot be read, and may be newer",
    };

    let at = time(last.at);
    let warning = format!("the backup of {at} {finding} than the copy in cell {to}");
    if is_forced {
        return Ok(Some(format!("{warning}; see `bulkhead backup restore {account} --at {at} --bucket NAME`")));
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
