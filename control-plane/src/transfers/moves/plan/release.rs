//! Releases copies of an account for deletion.

use crate::{
    accounts::plan::{locks, lost_changes},
    context::Context,
    directory::{
        read,
        record::moves::{CopyRecord, CopyState},
    },
    http::error::Failure,
    transfers::moves::command::MoveCommand,
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_moves::{
    Presence,
    discard::{self, DiscardProof},
};

/// Marks copies as unwanted, so that they are deleted after the account has been read in its cell. With `force` they are deleted now.
pub async fn release(
    cx: &Context,
    account: AccountId,
    copies: &[(CellId, CopyRecord)],
    force: bool,
) -> Result<(), Failure> {
    cx.relies_on_directory().await?;
    let home = read::account(&cx.directory.view().await?, account)?.map(|known| known.cell);
    let is_last = match &home {
        Some(home) => !is_served(cx, home, account).await,
        None => true,
    };
    if is_last && !force {
        return Err(Failure::conflict(format!(
            "no cell serves account {account}, so a copy may be all that is left of it. Run `bulkhead account \
             failover {account}` to serve the account from the copy, or use --force to delete the copy"
        )));
    }
    for (cell, copy) in copies {
        if force && !is_last && !copy.needs_decision() && lost_changes::may_be_ahead(cx, account, cell).await? {
            return Err(Failure::conflict(format!(
                "the copy in cell {cell} may have writes that account {account} has lost; release it without --force, \
                 so that it is compared first"
            )));
        }
        if is_last && cx.cells.addresses(cell)?.is_some() {
            locks::check(cx, cell, account).await?;
        }
    }
    for (cell, copy) in copies {
        lost_changes::dismiss_if_reported(cx, account, cell).await?;
        let state = CopyState::Unwanted;
        let began = copy.began;
        let note = MoveCommand::NoteCopy { account, cell: cell.clone(), began, state, trouble: None };
        cx.directory.propose(note).await?;
        if force {
            delete(cx, account, cell).await?;
        }
    }
    Ok(())
}

/// Deletes an unwanted copy in its cell, unless a move or a failover has taken it over. The controller then removes its record.
async fn delete(cx: &Context, account: AccountId, cell: &CellId) -> Result<(), Failure> {
    let record = read::moves::copy(&cx.directory.view().await?, account, cell)?;
    let record = record.filter(|record| record.state == CopyState::Unwanted);
    let Some((record, link)) = record.zip(cx.cells.link(cell, account).await?) else { return Ok(()) };
    let deleted = match record.standby {
        Some(_) => discard::forget(&link, DiscardProof::Released).await,
        None => discard::up_to(&link, record.began, DiscardProof::Released).await,
    };
    deleted.map_err(|why| Failure::unknown(format!("the deletion of the copy is not confirmed: {why}; try again")))?;
    tracing::warn!(%account, %cell, "deleted a copy of an account without verification, at an administrator's request");
    Ok(())
}

pub async fn is_served(cx: &Context, cell: &CellId, account: AccountId) -> bool {
    super::status(cx, cell, account).await.is_ok_and(|status| matches!(status.presence, Presence::Serving { .. }))
}
