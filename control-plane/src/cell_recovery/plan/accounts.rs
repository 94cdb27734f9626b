//! Checks the accounts of a recovered cell against the directory and their copies, and returns them to service.

use super::copies;
use crate::{
    accounts::plan::{deliver, restrictions},
    cell_client::CellError,
    context::Context,
    directory::{
        DirectoryError, read,
        record::moves::{CopyState, Phase, Purpose},
        rules::account::is_settled,
    },
    transfers::{
        moves::{self, command::MoveCommand},
        standbys::{command::StandbyCommand, plan::names},
    },
};
use bulkhead_model::{
    AccountId, CellId, Epoch,
    api::cell::{IndexRecovery, UncheckedAccount},
};
use bulkhead_moves::{
    Event, Link, Move, Order, Presence, Step,
    call::{Call, Failure, Holdings, Status, Terms},
};
use bulkhead_replica::{Reader, StoreError};
use std::collections::BTreeSet;

#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    #[error(transparent)]
    Cell(#[from] CellError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Transfer(#[from] Failure),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The cell serves the account at this epoch.
    Serve(Epoch),
    /// The account stays as it is. It belongs to another cell, or a move or the directory's recovery will activate it.
    Leave,
    /// The directory does not know the account's epoch yet. Its recovery will serve the account.
    Ahead,
    /// The account was moving here, and the index lacks some of it.
    IncompleteArrival(Move),
    /// A move out of the cell has switched, and must be finished.
    Departing(Move),
    /// A move back relies on what the cell has kept of the account, and must be cancelled.
    Returning(Move),
    /// The account has left after the index's last change, at which it had this epoch.
    Departed(Epoch),
    /// The index has missed the account's arrival at this epoch, so it may also lack older data. There is no other copy.
    Incomplete(Epoch),
    /// The account waits for an operator, for this reason.
    Blocked(String),
}

/// The accounts that the cell has marked as unchecked, and those that it should have but lacks.
pub async fn pending(cx: &Context, cell: &CellId) -> Result<Vec<UncheckedAccount>, CheckError> {
    let view = cx.directory.view().await?;
    let home = cell.clone();
    let read_expected = move || {
        let mut expected = BTreeSet::new();
        read::each_account(&view, |id, account| {
            expected.extend((account.cell == home && is_settled(account.state)).then_some(id));
        })?;
        // A directory on hold may list accounts that have since been moved or deleted.
        Ok(if read::is_on_hold(&view)? { BTreeSet::new() } else { expected })
    };
    let mut missing = cx.directory.long_read(read_expected).await?;

    let mut pending = cx.cells.unchecked_accounts(cell).await?;
    let held = cx.cells.held_accounts(cell).await?;
    for account in pending.iter().map(|unchecked| unchecked.account).chain(held.iter().map(|held| held.account)) {
        missing.remove(&account);
    }
    let absent = |account| UncheckedAccount { account, feed_end: 0, followers: Vec::new(), was_resident: false };
    pending.extend(missing.into_iter().map(absent));
    Ok(pending)
}

async fn link(cx: &Context, cell: &CellId, account: AccountId) -> Result<Link, CheckError> {
    Ok(cx.cells.link(cell, account).await?.ok_or_else(|| Failure::Permanent(format!("cell {cell} was written off")))?)
}

/// Decides about one account, and changes nothing.
pub async fn judge(cx: &Context, cell: &CellId, unchecked: &UncheckedAccount) -> Result<Verdict, CheckError> {
    let account = unchecked.account;
    let status = link(cx, cell, account).await?.status().await?;
    let view = cx.directory.view().await?;
    let record = read::account(&view, account)?;

    if let Presence::Fenced { epoch } = status.presence
        && read::is_on_hold(&view)?
        && record.as_ref().is_none_or(|record| record.epoch < epoch)
    {
        let newer = copies::find_newer(cx, cell, unchecked, true).await?;
        return Ok(newer.map_or(Verdict::Ahead, Verdict::Blocked));
    }

    let Some(record) = record else { return Ok(Verdict::Leave) };
    let running = read::moves::running(&view, account)?.map(|running| running.state);
    let (home, epoch) = running.as_ref().map_or((&record.cell, record.epoch), |running| running.home());
    let arrival = running.as_ref().filter(|running| matches!(running.step, Step::Switched { .. }));

    if home != cell {
        return Ok(judge_departure(&view, cell, unchecked, status.presence, epoch)?);
    }

    match (status.presence, arrival) {
        (Presence::Serving { .. }, _) => return Ok(Verdict::Serve(epoch)),
        (Presence::Fenced { epoch: own }, _) if own > epoch => return Ok(Verdict::Leave),
        (Presence::Copy { .. } | Presence::Absent { .. }, Some(arrival)) => {
            return judge_arrival(cx, unchecked, arrival, &status).await;
        }
        (Presence::Copy { .. }, None) if read::is_on_hold(&view)? => return Ok(Verdict::Leave),
        (Presence::Fenced { .. } | Presence::Copy { .. } | Presence::Absent { .. }, _) => {}
    }

    // Positions in the feed can be compared only if the index has seen the account's last change of epoch.
    let has_current_feed = status.presence == Presence::Fenced { epoch: record.epoch };
    if let Some(why) = copies::find_newer(cx, cell, unchecked, has_current_feed).await? {
        return Ok(Verdict::Blocked(why));
    }

    // All data of an account that was created here is newer than the index.
    let is_new = epoch == Epoch(1);
    let is_complete = is_new || matches!(status.presence, Presence::Fenced { .. });
    Ok(if is_complete { Verdict::Serve(epoch) } else { Verdict::Incomplete(epoch) })
}

/// Decides about an account that another cell serves at `epoch`.
fn judge_departure(
    view: &dyn Reader,
    cell: &CellId,
    unchecked: &UncheckedAccount,
    presence: Presence,
    epoch: Epoch,
) -> Result<Verdict, StoreError> {
    let account = unchecked.account;
    let copy = read::moves::copy(view, account, cell)?;
    // The account stays fenced until the unsent writes of a failover are saved.
    if !unchecked.was_resident || copy.as_ref().is_some_and(|copy| copy.phase() == Some(Phase::Deposed)) {
        return Ok(Verdict::Leave);
    }

    let is_on_hold = read::is_on_hold(view)?;
    Ok(match (read::moves::running(view, account)?, presence) {
        (Some(running), _) if running.state.from == *cell && running.purpose != Purpose::Failover => {
            Verdict::Departing(running.state)
        }
        (Some(running), Presence::Copy { .. }) if running.state.to == *cell && !is_on_hold => {
            Verdict::Returning(running.state)
        }
        // The directory may have forgotten a failover. Its recovery deposes the cell.
        (_, Presence::Fenced { .. }) if is_on_hold && copy.is_none() => Verdict::Leave,
        (Some(running), _) if [&running.state.from, &running.state.to].contains(&cell) => Verdict::Leave,
        (_, Presence::Fenced { epoch: own } | Presence::Copy { began: own }) if own < epoch => Verdict::Departed(own),
        _ => Verdict::Leave,
    })
}

/// The source of a move. `None` in a failover, and if the source was written off.
async fn fenced_source(cx: &Context, account: AccountId, arrival: &Move) -> Result<Option<Link>, CheckError> {
    let running = read::moves::running(&cx.directory.local_view(), account)?;
    let is_failover = running.is_some_and(|running| running.purpose == Purpose::Failover);
    Ok(cx.cells.link(&arrival.from, account).await?.filter(|_| !is_failover))
}

/// A move was decided, but the index has not activated the copy. A source that is still fenced has all of the account.
async fn judge_arrival(
    cx: &Context,
    unchecked: &UncheckedAccount,
    arrival: &Move,
    target: &Status,
) -> Result<Verdict, CheckError> {
    let account = unchecked.account;
    let from = &arrival.from;
    let Some(source) = fenced_source(cx, account, arrival).await? else {
        let is_partial = unchecked.was_resident
            || matches!(target.presence, Presence::Absent { .. })
            || link(cx, &arrival.to, account).await?.call(&Call::IsProvisional).await?;
        return Ok(if is_partial { Verdict::IncompleteArrival(arrival.clone()) } else { Verdict::Leave });
    };
    Ok(match source.status().await {
        Ok(status) if matches!(status.presence, Presence::Fenced { .. }) && target.read_to == Some(status.feed_end) => {
            Verdict::Leave
        }
        Ok(_) => Verdict::IncompleteArrival(arrival.clone()),
        Err(_) => Verdict::Blocked(format!("it was moving here from cell {from}, which does not respond")),
    })
}

/// Ends a move without activating its target. The source becomes a kept copy, to which the account can fail over.
pub async fn end_arrival(cx: &Context, account: AccountId, arrival: &Move) -> Result<(), CheckError> {
    if let Some(source) = fenced_source(cx, account, arrival).await? {
        source.order(Order::Keep { epoch: arrival.epoch }, Terms::default()).await?;
    }
    moves::plan::record(cx, account, arrival.epoch, Event::Finish { pause_ms: None }).await?;
    Ok(())
}

/// Finishes a move out of the cell. The controller of moves does not run while the directory is on hold.
pub async fn finish_departure(cx: &Context, account: AccountId, departure: &Move) -> Result<(), CheckError> {
    let Step::Switched { claims } = departure.step else { return Ok(()) };
    if let Some(target) = cx.cells.link(&departure.to, account).await? {
        let activate = Order::Activate { began: departure.began, epoch: departure.home().1 };
        target.order(activate, Terms { claims, ..Terms::default() }).await?;
    }
    moves::plan::record(cx, account, departure.epoch, Event::Finish { pause_ms: None }).await?;
    Ok(())
}

pub async fn cancel_return(cx: &Context, account: AccountId, running: &Move) -> Result<(), CheckError> {
    let gives_up = Some(format!("cell {} was recovered from an older index; start the move again", running.to));
    moves::plan::record(cx, account, running.epoch, Event::Retreat { gives_up }).await?;
    Ok(())
}

/// Turns what is left of a departed account into a stale copy, which is deleted or rebuilt like any other.
pub async fn keep_as_stale_copy(
    cx: &Context,
    cell: &CellId,
    account: AccountId,
    epoch: Epoch,
) -> Result<(), CheckError> {
    let copy = read::moves::copy(&cx.directory.view().await?, account, cell)?;
    if let Some(copy) = copy {
        let cell = cell.clone();
        let trouble = Some("its cell was recovered from an older index".to_owned());
        if let Some(phase) = copy.phase() {
            let seen = (copy.began, phase);
            let note = StandbyCommand::NoteStandby { account, cell, seen, to: Phase::Clearing, in_sync: None, trouble };
            cx.directory.propose(note).await?;
        } else {
            let note = MoveCommand::NoteCopy { account, cell, began: copy.began, state: CopyState::Stale, trouble };
            cx.directory.propose(note).await?;
        }
    }

    link(cx, cell, account).await?.order(Order::Keep { epoch }, Terms::default()).await?;
    Ok(())
}

/// Applies the restrictions that the surviving index has missed.
pub async fn restrict(
    cx: &Context,
    cell: &CellId,
    unchecked: &UncheckedAccount,
    recovery: &IndexRecovery,
) -> Result<(), CheckError> {
    let account = unchecked.account;
    copies::import_last_backup(cx, cell, account).await?;

    // If the index has missed the account's arrival, the loss goes beyond this cell's feed. A directory on hold cannot
    // rule that out.
    let epoch = read::account(&cx.directory.local_view(), account)?.map(|record| record.epoch);
    let has_arrived = match link(cx, cell, account).await?.status().await?.presence {
        Presence::Serving { epoch: own } | Presence::Fenced { epoch: own } => Some(own) >= epoch,
        Presence::Absent { .. } | Presence::Copy { .. } => false,
    };
    let feed = (has_arrived && !read::is_on_hold(&cx.directory.local_view())?).then(|| cell.clone());
    let loss = restrictions::Loss { since: recovery.last_change, cell: feed, position: unchecked.feed_end };
    restrictions::record_loss(&cx.directory, account, loss, recovery.at).await?;
    Ok(restrictions::synchronize(&cx.directory, &cx.cells, account, cell).await?)
}

/// Serves the account with the directory's restrictions, and makes its keys and bucket names agree with the directory.
pub async fn serve(
    cx: &Context,
    cell: &CellId,
    unchecked: &UncheckedAccount,
    epoch: Epoch,
    recovery: &IndexRecovery,
) -> Result<(), CheckError> {
    let account = unchecked.account;
    restrict(cx, cell, unchecked, recovery).await?;
    let link = link(cx, cell, account).await?;
    let held_keys = match link.status().await?.presence {
        Presence::Absent { .. } => Vec::new(),
        Presence::Serving { .. } | Presence::Fenced { .. } | Presence::Copy { .. } => {
            link.call::<Holdings>(&Call::Holdings).await?.account.keys
        }
    };

    let view = cx.directory.view().await?;
    let record = read::account(&view, account)?.filter(|record| record.cell == *cell);
    let record = record.ok_or_else(|| Failure::Transient("the account has left the cell".into()))?;
    let mut document = deliver::document(&view, &record, None)?;
    document.epoch = epoch;
    for key in held_keys {
        if read::tombstones::is_key_deleted(&view, account, &key)? {
            document.deleted_keys.push(key);
        }
    }
    let last_claim = read::meta(&view)?.last_claim;
    drop(view);
    cx.cells.resume_account(cell, account, &document).await?;

    let held = link.call(&Call::Holdings).await?;
    names::adopt(cx, cell, &held).await?;
    Ok(names::release(cx, &link, held, (last_claim, recovery.at)).await?)
}
