//! Marks copies of an account for deletion at an operator's request.

use crate::{
    accounts::plan::{lost_changes, object_locks},
    context::Context,
    directory::{
        read,
        record::moves::{CopyRecord, CopyState},
    },
    http::error::HttpError,
    transfers::moves::command::MoveCommand,
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_transfer::{
    AccountPresence,
    copy_deletion::{self, DiscardProof},
};

/// Marks copies as unwanted, so that they are deleted once the account's data has been verified in its current cell.
/// With `force`, they are deleted immediately.
pub async fn release_copies(
    cx: &Context,
    account: AccountId,
    copies: &[(CellId, CopyRecord)],
    force: bool,
) -> Result<(), HttpError> {
    cx.require_directory_not_on_hold().await?;
    let current_cell = read::account(&cx.directory.linearizable_view().await?, account)?.map(|record| record.cell);
    let may_be_last_copy = match &current_cell {
        Some(current_cell) => !is_served_by_cell(cx, current_cell, account).await,
        None => true,
    };

    if may_be_last_copy && !force {
        return Err(HttpError::conflict(format!(
            "no cell serves account {account}, so a copy may be all that is left of it. Run `bulkhead account failover \
             {account}` to serve the account from the copy, or use --force to delete the copy"
        )));
    }

    for (cell, copy) in copies {
        if force
            && !may_be_last_copy
            && !copy.needs_operator_decision()
            && lost_changes::copy_may_be_ahead_of_account(cx, account, cell).await?
        {
            return Err(HttpError::conflict(format!(
                "the copy in cell {cell} may have writes that account {account} has lost; release it without --force, \
                 so that it is compared first"
            )));
        }

        if may_be_last_copy && cx.cell_admin.admin_addresses(cell)?.is_some() {
            object_locks::check_no_object_locks(cx, cell, account).await?;
        }
    }

    for (cell, copy) in copies {
        lost_changes::mark_safe_to_discard_if_reported(cx, account, cell).await?;
        let state = CopyState::Unwanted;
        let copy_epoch = copy.start_epoch;
        let command = MoveCommand::RecordCopyState { account, cell: cell.clone(), copy_epoch, state, last_error: None };
        cx.directory.propose(command).await?;
        if force {
            delete_unwanted_copy(cx, account, cell).await?;
        }
    }

    Ok(())
}

/// Deletes the data of an unwanted copy in its cell, unless a move or a failover has started to use the copy. The
/// controller then removes its record.
async fn delete_unwanted_copy(cx: &Context, account: AccountId, cell: &CellId) -> Result<(), HttpError> {
    let record = read::moves::account_copy(&cx.directory.linearizable_view().await?, account, cell)?;
    let record = record.filter(|record| record.state == CopyState::Unwanted);
    let Some((record, cell_client)) = record.zip(cx.cell_admin.transfer_client(cell, account).await?) else {
        return Ok(());
    };
    let result = match record.standby {
        Some(_) => copy_deletion::delete_any_copy(&cell_client, DiscardProof::ReleasedByAdmin).await,
        None => {
            copy_deletion::delete_copy_up_to_epoch(&cell_client, record.start_epoch, DiscardProof::ReleasedByAdmin)
                .await
        }
    };

    result.map_err(|error| {
        HttpError::outcome_unknown(format!("the deletion of the copy is not confirmed: {error}; try again"))
    })?;

    tracing::warn!(%account, %cell, "deleted a copy of an account without verification, at an administrator's request");
    Ok(())
}

pub async fn is_served_by_cell(cx: &Context, cell: &CellId, account: AccountId) -> bool {
    super::fetch_account_status(cx, cell, account)
        .await
        .is_ok_and(|status| matches!(status.presence, AccountPresence::Serving { .. }))
}
