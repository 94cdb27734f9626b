//! Looks for copies and backups of an account that are newer than a recovered cell.

use crate::{
    cell_client::CellError,
    context::Context,
    directory::{DirectoryError, read, record::moves::CopyState},
    limits::CELL_CALL_DEADLINE,
    transfers::{
        backups::{self, command::BackupCommand},
        moves::plan::position,
    },
};
use bulkhead_model::{AccountId, CellId, Timestamp, api::cell::UncheckedAccount};
use bulkhead_moves::{Presence, Step, call};
use bulkhead_replica::{Reader, StoreError};

/// Returns why the account must wait for an operator, if one of its copies may be newer.
pub(super) async fn find_newer(
    cx: &Context,
    cell: &CellId,
    unchecked: &UncheckedAccount,
    has_current_feed: bool,
) -> Result<Option<String>, CellError> {
    let account = unchecked.account;
    let others = candidates(&cx.directory.view().await?, unchecked, has_current_feed).map_err(DirectoryError::from)?;
    let running = read::moves::running(&cx.directory.view().await?, account).map_err(DirectoryError::from)?;
    let first_move = running.map(|record| record.state).filter(|running| running.keeps.is_none());

    for (other, discard) in others {
        let Some(link) = cx.cells.link(&other, account).await?.filter(|_| other != *cell) else { continue };
        // An incomplete copy cannot serve the account.
        if let Some(running) = first_move.as_ref().filter(|running| running.to == other)
            && position(&link, &[Some(running.began)]).await == Ok(None)
        {
            continue;
        }

        let is_comparable = has_current_feed && unchecked.followers.contains(&link.follower());
        let finding = match link.status().await {
            Ok(status) if discard.is_none() && !matches!(status.presence, Presence::Copy { .. }) => continue,
            Ok(status) if is_comparable && status.read_to <= Some(unchecked.feed_end) => continue,
            Ok(_) if is_comparable => "is newer than the recovered cell",
            Ok(_) => "may be newer than the recovered cell",
            Err(_) => "does not respond, and may be newer than the recovered cell",
        };

        let Some(discard) = discard else {
            return Ok(Some(format!(
                "its copy in cell {other} {finding}. Start that cell and try again, or write it off if it is lost"
            )));
        };
        return Ok(Some(format!(
            "its copy in cell {other} {finding}. To use that copy, run `bulkhead account failover {account} --to \
             {other} --force`. To discard it, run `bulkhead account {discard}`"
        )));
    }
    Ok(None)
}

/// The cells that may have a newer copy, each with the command that discards it. A directory on hold may have no record
/// of some of the feed's followers.
fn candidates(
    view: &dyn Reader,
    unchecked: &UncheckedAccount,
    has_current_feed: bool,
) -> Result<Vec<(CellId, Option<String>)>, StoreError> {
    let account = unchecked.account;
    let mut all = Vec::new();
    for (cell, record) in read::moves::copies(view, account)? {
        if record.state == CopyState::Following || !has_current_feed && record.state == CopyState::Stale {
            let discard = match record.standby {
                Some(_) => format!("standby remove {account} {cell}"),
                None => format!("moves release {account} --force"),
            };
            all.push((cell, Some(discard)));
        }
    }

    if let Some(running) = read::moves::running(view, account)?.map(|record| record.state) {
        // The target of a move or a switchover has no record of its copy. A cancelled move cannot end until the
        // account is served again, and its copy is compared before it is deleted.
        if !matches!(running.step, Step::Switched { .. } | Step::Resuming { gives_up: Some(_) }) {
            all.push((running.to, Some(format!("moves cancel {account}"))));
        }
    } else if read::is_on_hold(view)? {
        for (cell, _) in read::cells(view)? {
            if unchecked.followers.contains(&call::follower(&cell))
                && read::moves::copy(view, account, &cell)?.is_none()
            {
                all.push((cell, None));
            }
        }
    }
    Ok(all)
}

/// Tells a directory on hold about the account's last backup and its restrictions. If the target cannot be read,
/// a controller imports the restrictions later.
pub(super) async fn import_last_backup(cx: &Context, cell: &CellId, account: AccountId) -> Result<(), CellError> {
    if !read::is_on_hold(&cx.directory.view().await?).map_err(DirectoryError::from)? {
        return Ok(());
    }
    let Some(target) = backups::plan::target::current(cx, cell).await? else { return Ok(()) };

    let stored =
        tokio::time::timeout(CELL_CALL_DEADLINE, Box::pin(backups::plan::target::last_backup(cx, target, account)))
            .await;
    match stored {
        Ok(Ok(Some((point, _)))) => {
            // No backup was due at this time, so the schedule does not change.
            let never = Timestamp::default();
            backups::plan::propose(
                cx,
                BackupCommand::NoteBackup { account, seen: never, ended: Ok(point), next: never },
            )
            .await?;
        }
        Ok(Ok(None)) => {}
        Ok(Err(error)) => tracing::warn!(%account, %error, "cannot read the account's last backup"),
        Err(_) => tracing::warn!(%account, "timed out reading the account's last backup"),
    }
    Ok(())
}
