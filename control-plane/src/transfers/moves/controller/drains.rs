//! Starts moves automatically, to drain a cell or, if enabled in the configuration, to rebalance the fleet.

use crate::{
    cell_client::CellError,
    context::Context,
    directory::{
        DirectoryError,
        changes::{Cached, Tracker},
        format, keys,
        read::{self, moves::CopyId},
        record::moves::CopyRecord,
    },
    limits::{
        DRAIN_LOOK, DRAIN_RETRY, DRAIN_SCAN, DRAIN_SCAN_PAUSE, MOVES_FORGOTTEN_AT_ONCE, MOVES_REMEMBERED,
        MOVES_UPKEEP_EVERY,
    },
    transfers::moves::{
        command::MoveCommand,
        plan::{self, propose},
        rules,
    },
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_moves::Step;

/// Moves the accounts of a cell away, a few at a time, until the drain has ended. One that cannot move is tried again later, and holds up no other.
pub(super) async fn drain(cx: &Context, cell: &CellId) -> Result<(), CellError> {
    let mut after = None;
    let mut kept = Cached::new(Tracker::new(keys::META, keys::COPIES), read::moves::copy_id, |value| {
        let record: CopyRecord = format::decode(value)?;
        Ok((record.trouble.is_none() && record.standby.is_none()).then_some(()))
    });
    loop {
        let (is_over, batch) = {
            let view = cx.directory.local_view();
            if read::moves::drain(&view, cell).map_err(DirectoryError::from)?.is_none() {
                return Ok(());
            }
            let record = read::cell(&view, cell).map_err(DirectoryError::from)?;
            let is_restoring = read::backups::is_restoring_into(&view, cell).map_err(DirectoryError::from)?;
            let is_over = record
                .is_none_or(|record| record.accounts == 0 && !is_restoring || !rules::is_drainable(&record.state));
            (is_over, read::accounts_after(&view, after, DRAIN_SCAN).map_err(DirectoryError::from)?)
        };
        if is_over {
            return Ok(plan::end_drain(cx, cell.clone()).await?);
        }
        after = batch.last().map(|(account, _)| *account).filter(|_| batch.len() == DRAIN_SCAN);
        for (account, _) in batch.iter().filter(|(_, record)| record.cell == *cell) {
            while is_crowded(cx, cell, &mut kept)? {
                tokio::time::sleep(DRAIN_LOOK).await;
            }
            if is_due(cx, cell, *account)? {
                begin(cx, *account).await?;
            }
        }
        tokio::time::sleep(if after.is_none() { DRAIN_SCAN_PAUSE } else { DRAIN_LOOK }).await;
    }
}

/// Whether enough accounts are leaving the cell. Copies that wait for their inspection count too, since the targets keep a feed for each.
fn is_crowded(cx: &Context, cell: &CellId, kept: &mut Cached<CopyId, ()>) -> Result<bool, DirectoryError> {
    let view = cx.directory.local_view();
    let moves = crate::transfers::moves::read::all_running(&view)?;
    let leaving = moves.iter().filter(|(_, record)| record.state.from == *cell && record.trouble.is_none()).count();
    let inspected = kept.get(&cx.directory)?.keys().filter(|(_, of)| of == cell).count();
    Ok(leaving >= cx.moves.at_once || inspected >= 4 * cx.moves.at_once)
}

fn is_due(cx: &Context, cell: &CellId, account: AccountId) -> Result<bool, DirectoryError> {
    let view = cx.directory.local_view();
    let is_drained = read::cell(&view, cell)?.is_some_and(|record| rules::is_drainable(&record.state));
    let is_here = read::account(&view, account)?
        .is_some_and(|record| record.cell == *cell && rules::cannot_move(&record).is_none());
    let began = read::moves::drain(&view, cell)?.map(|drain| drain.since);
    let has_waited = crate::transfers::moves::read::latest(&view, account)?.is_none_or(|last| match last.state.step {
        Step::Failed { .. } => Some(last.since) < began || last.since.plus(DRAIN_RETRY) <= cx.env.clock.wall(),
        _ => last.state.has_ended(),
    });
    Ok(is_drained && is_here && has_waited)
}

async fn begin(cx: &Context, account: AccountId) -> Result<(), DirectoryError> {
    match plan::begin(cx, account, None).await {
        Ok(()) => Ok(()),
        Err(failure) => propose(cx, MoveCommand::RefuseMove { account, why: failure.message().to_owned() }).await,
    }
}

/// Waits, deletes old move records, and starts a proposed move if that is enabled and no other move is running.
pub(super) async fn upkeep(cx: &Context) -> Result<(), CellError> {
    tokio::time::sleep(MOVES_UPKEEP_EVERY).await;
    let (ended, running) = {
        let view = cx.directory.local_view();
        (
            crate::transfers::moves::read::all_ended(&view).map_err(DirectoryError::from)?,
            crate::transfers::moves::read::all_running(&view).map_err(DirectoryError::from)?,
        )
    };
    let oldest = cx.env.clock.wall().minus(cx.moves.keep().max(MOVES_REMEMBERED));
    let old = ended.iter().filter(|(_, record)| record.since < oldest).map(|(account, _)| *account);
    let accounts: Vec<_> = old.take(MOVES_FORGOTTEN_AT_ONCE).collect();
    if !accounts.is_empty() {
        propose(cx, MoveCommand::ForgetMoves { accounts }).await?;
    }
    if !cx.moves.automatic || !running.is_empty() {
        return Ok(());
    }
    // Skip accounts with a recent move, whether or not it succeeded.
    let proposals = plan::proposals(cx).await?;
    if let Some(one) = proposals.into_iter().find(|one| ended.iter().all(|(account, _)| *account != one.account_id)) {
        tracing::info!(account = %one.account_id, to = %one.to, why = one.why, "started a proposed move");
        if let Err(failure) = plan::begin(cx, one.account_id, Some(one.to)).await {
            tracing::warn!(account = %one.account_id, why = failure.message(), "could not start a proposed move");
        }
    }
    Ok(())
}
