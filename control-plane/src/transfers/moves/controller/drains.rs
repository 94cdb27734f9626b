//! Starts moves automatically, to drain a cell or, if enabled in the configuration, to rebalance the fleet.

use crate::{
    cell_client::CellError,
    context::Context,
    directory::{
        DirectoryError,
        change_tracking::{CachedTable, ChangeTracker},
        format, keys,
        read::{self, moves::CopyId},
        record::moves::CopyRecord,
    },
    limits::{
        DRAIN_BATCH_ACCOUNTS, DRAIN_BATCH_PAUSE, DRAIN_RETRY_PAUSE, DRAIN_SCAN_PAUSE, FINISHED_MOVE_RETENTION,
        MOVES_DELETED_PER_COMMAND, MOVES_MAINTENANCE_INTERVAL,
    },
    transfers::moves::{command::MoveCommand, plan, rules},
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_transfer::MoveStep;

/// Moves the accounts out of a cell, a few at a time, until the drain has finished. An account that cannot move is
/// retried later, and does not hold up the others.
pub(super) async fn drain(cx: &Context, cell: &CellId) -> Result<(), CellError> {
    let mut scan_cursor = None;
    let mut kept_copies =
        CachedTable::new(ChangeTracker::new(keys::META, keys::COPY_PREFIX), read::moves::parse_copy_id, |value| {
            let record: CopyRecord = format::decode(value)?;
            Ok((record.last_error.is_none() && record.standby.is_none()).then_some(()))
        });

    loop {
        let (is_finished, batch) = {
            let view = cx.directory.local_view();
            if read::moves::drain(&view, cell).map_err(DirectoryError::from)?.is_none() {
                return Ok(());
            }

            let record = read::cell(&view, cell).map_err(DirectoryError::from)?;
            let is_restoring = read::backups::is_restoring_into(&view, cell).map_err(DirectoryError::from)?;
            let is_finished = record.is_none_or(|record| {
                record.account_count == 0 && !is_restoring || !rules::should_continue_drain(&record.state)
            });
            (is_finished, read::accounts_after(&view, scan_cursor, DRAIN_BATCH_ACCOUNTS).map_err(DirectoryError::from)?)
        };

        if is_finished {
            return Ok(plan::end_drain(cx, cell.clone()).await?);
        }

        scan_cursor = batch.last().map(|(account, _)| *account).filter(|_| batch.len() == DRAIN_BATCH_ACCOUNTS);
        for (account, _) in batch.iter().filter(|(_, record)| record.cell == *cell) {
            while is_at_move_limit(cx, cell, &mut kept_copies)? {
                tokio::time::sleep(DRAIN_BATCH_PAUSE).await;
            }
            if should_start_move(cx, cell, *account)? {
                start_move(cx, cell, *account).await?;
            }
        }

        tokio::time::sleep(if scan_cursor.is_none() { DRAIN_SCAN_PAUSE } else { DRAIN_BATCH_PAUSE }).await;
    }
}

/// Whether the drain must wait before it starts another move out of `cell`. Both the running moves and the kept copies
/// that still await deletion are limited. A kept copy is deleted only after its account has been verified in the new
/// cell, which retains a change feed for the copy until then.
fn is_at_move_limit(
    cx: &Context,
    cell: &CellId,
    kept_copies: &mut CachedTable<CopyId, ()>,
) -> Result<bool, DirectoryError> {
    let view = cx.directory.local_view();
    let moves = crate::transfers::moves::read::running_moves(&view)?;
    let outgoing_moves =
        moves.iter().filter(|(_, record)| record.state.from == *cell && record.last_error.is_none()).count();
    let copies_awaiting_verification =
        kept_copies.get(&cx.directory)?.keys().filter(|(_, copy_cell)| copy_cell == cell).count();
    Ok(outgoing_moves >= cx.moves_config.concurrency || copies_awaiting_verification >= 4 * cx.moves_config.concurrency)
}

fn should_start_move(cx: &Context, cell: &CellId, account: AccountId) -> Result<bool, DirectoryError> {
    let view = cx.directory.local_view();
    let is_draining = read::cell(&view, cell)?.is_some_and(|record| rules::should_continue_drain(&record.state));
    let is_movable_from_cell = read::account(&view, account)?
        .is_some_and(|record| record.cell == *cell && rules::transfer_rejection_reason(&record).is_none());
    let drain_started_at = read::moves::drain(&view, cell)?.map(|drain| drain.since);

    let last_move_allows_new_move =
        crate::transfers::moves::read::latest_move(&view, account)?.is_none_or(|last| match last.state.step {
            MoveStep::Failed { .. } => {
                Some(last.step_entered_at) < drain_started_at
                    || last.step_entered_at.plus(DRAIN_RETRY_PAUSE) <= cx.env.clock.wall_time()
            }
            _ => last.state.is_finished(),
        });

    Ok(is_draining && is_movable_from_cell && last_move_allows_new_move)
}

/// Moves an account to the successor of `cell` if there is one, and otherwise to the cell with the most free capacity.
async fn start_move(cx: &Context, cell: &CellId, account: AccountId) -> Result<(), DirectoryError> {
    let successor = crate::transfers::moves::read::successor(&cx.directory.local_view(), cell)?;
    let target = successor.filter(|(_, record)| rules::is_drain_target(&record.state)).map(|(id, _)| id);

    match plan::start_move(cx, account, target).await {
        Ok(()) => Ok(()),
        Err(failure) => {
            cx.propose(MoveCommand::RecordMoveRejection { account, reason: failure.message().to_owned() }).await
        }
    }
}

/// Runs one round of maintenance after a pause. Deletes old move records, and starts a move that rebalances the fleet
/// if automatic moves are enabled and no other move is running.
pub(super) async fn run_maintenance(cx: &Context) -> Result<(), CellError> {
    tokio::time::sleep(MOVES_MAINTENANCE_INTERVAL).await;
    let (finished_moves, running_moves) = {
        let view = cx.directory.local_view();
        (
            crate::transfers::moves::read::finished_moves(&view).map_err(DirectoryError::from)?,
            crate::transfers::moves::read::running_moves(&view).map_err(DirectoryError::from)?,
        )
    };

    let cutoff = cx.env.clock.expiry_time().minus(cx.moves_config.kept_copy_retention().max(FINISHED_MOVE_RETENTION));
    let accounts_with_expired_records =
        finished_moves.iter().filter(|(_, record)| record.step_entered_at < cutoff).map(|(account, _)| *account);
    let accounts: Vec<_> = accounts_with_expired_records.take(MOVES_DELETED_PER_COMMAND).collect();
    if !accounts.is_empty() {
        cx.propose(MoveCommand::DeleteMoveRecords { accounts }).await?;
    }
    if !cx.moves_config.automatic || !running_moves.is_empty() {
        return Ok(());
    }

    // Skip accounts with a recent move, whether or not it succeeded.
    let proposals = plan::propose_rebalancing_moves(cx).await?;
    if let Some(proposal) =
        proposals.into_iter().find(|proposal| finished_moves.iter().all(|(account, _)| *account != proposal.account_id))
    {
        tracing::info!(account = %proposal.account_id, to = %proposal.to, why = proposal.reason, "started a proposed move");
        if let Err(failure) = plan::start_move(cx, proposal.account_id, Some(proposal.to)).await {
            tracing::warn!(account = %proposal.account_id, why = failure.message(), "could not start a proposed move");
        }
    }

    Ok(())
}
