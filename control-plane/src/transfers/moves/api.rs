//! Handles `/v1/moves` and `/v1/accounts/{account}/move`. Moves are recorded here and carried out by
//! [`super::controller`].

use super::{command::MoveCommand, endpoints, plan};
use crate::{
    cells::{
        self,
        api::{read_cell_record, transition_cell},
    },
    context::Context,
    directory::{
        caller,
        command::Rejection,
        read,
        record::moves::{CopyRecord, CopyState, MovePurpose, MoveRecord, StandbyPhase},
        rules::cell::is_routed,
    },
    http::{
        error::{Failure, Reply},
        extract::{Body, Id, Params},
        routes::Routes,
    },
    limits::MOVES_LISTED_MAX,
};
use axum::{Json, extract::State};
use bulkhead_api::{AccountMove, Cell, CellState, KeptCopy, MoveProgress, MoveRequest, MoveState, Moves, ProposedMove};
use bulkhead_model::{AccountId, CellId};
use bulkhead_transfer::{Event, Presence, Step, call::Status};
use futures::future::{join, join_all};
use serde::Deserialize;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::DRAIN, drain)
        .add(endpoints::START, start)
        .add(endpoints::SHOW, show)
        .add(endpoints::CANCEL, cancel)
        .add(endpoints::UNDO, undo)
        .add(endpoints::RELEASE, release)
        .add(endpoints::LIST, list)
        .add(endpoints::PROPOSALS, proposals)
}

async fn start(
    State(cx): State<Context>,
    Id(id): Id<AccountId>,
    Body(request): Body<MoveRequest>,
) -> Reply<AccountMove> {
    if request.dry_run {
        let plan = plan::plan(&cx, id, request.to).await?;
        let now = cx.env.clock.wall();
        return Ok(Json(AccountMove {
            account_id: id,
            progress: Some(progress(&cx, &plan.source, &plan.target)),
            from: plan.from,
            to: Some(plan.to),
            state: MoveState::Possible,
            reason: None,
            started_at: now,
            since: now,
            requested_by: caller::name(),
            expected_pause_ms: None,
            pause_ms: None,
            is_failover: false,
        }));
    }

    let running_move = read::moves::running_move(&cx.directory.view().await?, id)?;
    let is_retry = running_move.is_some_and(|record| request.to.as_ref().is_none_or(|to| *to == record.state.to));
    if !is_retry {
        plan::start_move(&cx, id, request.to).await?;
    }
    show(State(cx), Id(id)).await
}

pub async fn show(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<AccountMove> {
    let record = latest_move(&cx, id).await?;
    Ok(Json(describe_move(&cx, id, record).await))
}

async fn latest_move(cx: &Context, id: AccountId) -> Result<MoveRecord, Failure> {
    let view = cx.directory.view().await?;
    let record = super::read::latest(&view, id)?;
    if record.is_none() {
        read::account(&view, id)?.ok_or(Rejection::NoSuchAccount(id))?;
    }

    record.ok_or_else(|| {
        Failure::not_found(format!(
            "account {id} is not known to have moved recently; start a move with `bulkhead account move {id}`"
        ))
    })
}

async fn cancel(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<AccountMove> {
    let mut record = latest_move(&cx, id).await?;
    if matches!(record.state.step, Step::Copying | Step::Fencing | Step::Resuming { fatal_error: None }) {
        let event = Event::Abort { fatal_error: Some(format!("{} cancelled it", caller::name())) };
        record = plan::record_event(&cx, id, record.state.epoch, event).await?.unwrap_or(record);
    }

    match record.state.step {
        Step::Resuming { fatal_error: Some(_) } | Step::Failed { .. } => Ok(Json(describe_move(&cx, id, record).await)),
        Step::Switched { .. } | Step::Done { .. } => Err(Failure::conflict(format!(
            "account {id} has already moved to cell {}; to move it back, run `bulkhead account moves undo {id}`",
            record.state.to
        ))),
        Step::Copying | Step::Fencing | Step::Resuming { fatal_error: None } => {
            Err(Failure::conflict("the move changed state before it could be cancelled; try again"))
        }
    }
}

async fn undo(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<AccountMove> {
    let record = latest_move(&cx, id).await?;
    let copies = read::moves::copies(&cx.directory.view().await?, id)?;
    // A running move that reuses a kept copy is an undo that was already requested, so just report it.
    if record.state.kept_copy.is_some() && !record.state.is_finished() {
        return Ok(Json(describe_move(&cx, id, record).await));
    }

    let Some((cell, _)) =
        copies.into_iter().find(|(_, copy)| copy.state == CopyState::Following && copy.standby.is_none())
    else {
        return Err(Failure::conflict(match record.state.step {
            Step::Done { .. } | Step::Failed { .. } => {
                format!(
                    "no cell has an up-to-date copy of account {id}; start a new move with `bulkhead account move {id} \
                     --to CELL`"
                )
            }
            _ => super::rules::already_moving_reason(id, &record.state).replacen("it", &format!("account {id}"), 1),
        }));
    };

    plan::start_move(&cx, id, Some(cell)).await?;
    show(State(cx), Id(id)).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReleaseParams {
    #[serde(default)]
    force: bool,
}

async fn release(
    State(cx): State<Context>,
    Id(account): Id<AccountId>,
    Params(ReleaseParams { force }): Params<ReleaseParams>,
) -> Reply<Vec<KeptCopy>> {
    let mut copies = read::moves::copies(&cx.directory.view().await?, account)?;
    let exists = read::account(&cx.directory.view().await?, account)?.is_some();
    let is_abandoned = |copy: &CopyRecord| copy.phase().is_none_or(|phase| !exists && phase != StandbyPhase::Deposed);
    copies.retain(|(_, copy)| copy.standby.is_none() || force && is_abandoned(copy));
    if copies.is_empty() {
        return Err(Failure::not_found(format!("account {account} has no kept copy; see `bulkhead account moves`")));
    }

    super::plan::release::release(&cx, account, &copies, force).await?;
    let describe_released = |(cell, copy)| {
        describe_copy(account, cell, CopyRecord { state: CopyState::Unwanted, last_error: None, ..copy })
    };
    Ok(Json(copies.into_iter().map(describe_released).collect()))
}

async fn list(State(cx): State<Context>) -> Reply<Moves> {
    let view = cx.directory.view().await?;
    let running_moves = super::read::all_running(&view)?;
    let mut finished_moves = super::read::all_finished(&view)?;
    let copies = read::moves::all_copies(&view)?;
    drop(view);
    finished_moves.sort_by_key(|(_, record)| std::cmp::Reverse(record.since));

    let records = running_moves.into_iter().chain(finished_moves.into_iter().take(MOVES_LISTED_MAX));
    let moves = join_all(records.map(|(account, record)| describe_move(&cx, account, record))).await;
    Ok(Json(Moves {
        moves,
        copies: copies
            .into_iter()
            .filter(|(_, copy)| copy.standby.is_none())
            .map(|((account, cell), copy)| describe_copy(account, cell, copy))
            .collect(),
    }))
}

async fn proposals(State(cx): State<Context>) -> Reply<Vec<ProposedMove>> {
    Ok(Json(plan::proposals(&cx).await?))
}

fn describe_copy(account_id: AccountId, cell: CellId, copy: CopyRecord) -> KeptCopy {
    let until = if copy.state == CopyState::Unwanted { Default::default() } else { copy.expires_at };
    KeptCopy { account_id, cell, until, follows: copy.state == CopyState::Following, reason: copy.last_error }
}

/// Converts a move to its API form. While the move is copying, both cells are queried for its progress.
async fn describe_move(cx: &Context, account_id: AccountId, record: MoveRecord) -> AccountMove {
    let MoveRecord { state, started_at, since, started_by, last_error, expected_pause_ms, reserved: _, purpose } =
        record;
    let mut reason = last_error;
    let mut pause_ms = None;
    let mut copy_progress = None;

    let move_state = match state.step {
        Step::Copying => {
            match join(plan::status(cx, &state.from, account_id), plan::status(cx, &state.to, account_id)).await {
                (Ok(source), Ok(target)) => copy_progress = Some(progress(cx, &source, &target)),
                (Err(error), _) | (_, Err(error)) => reason = reason.or(Some(error)),
            }
            MoveState::Copying
        }
        Step::Fencing => MoveState::Fencing,
        Step::Switched { .. } => MoveState::Switched,
        Step::Resuming { fatal_error: abort_reason } => {
            reason = reason.or(abort_reason);
            MoveState::Resuming
        }
        Step::Done { pause_ms: measured_pause_ms } => {
            pause_ms = measured_pause_ms;
            MoveState::Done
        }
        Step::Failed { reason: cause } => {
            reason = Some(cause);
            MoveState::Failed
        }
    };

    let to = Some(state.to).filter(|to| *to != state.from);
    AccountMove {
        account_id,
        from: state.from,
        to,
        state: move_state,
        reason,
        started_at,
        since,
        requested_by: started_by,
        progress: copy_progress,
        expected_pause_ms,
        pause_ms,
        is_failover: purpose == MovePurpose::Failover,
    }
}

fn progress(cx: &Context, source: &Status, target: &Status) -> MoveProgress {
    let is_copy = matches!(target.presence, Presence::Copy { .. });
    let (objects_copied, bytes_copied) = if is_copy { (target.objects, target.bytes) } else { (0, 0) };
    // Ignore a position left by an earlier copy in the target, because it refers to another change feed.
    let read_to = target.next_feed_entry.filter(|position| is_copy && *position >= source.first_served_entry.max(1));
    MoveProgress {
        objects: source.objects,
        objects_copied,
        bytes: source.bytes,
        bytes_copied,
        lag: read_to.map_or(0, |position| source.feed_end.saturating_sub(position)),
        remaining_seconds: source.bytes.saturating_sub(bytes_copied).div_ceil(cx.moves.bytes_per_second),
    }
}

/// Starts draining a cell. A cell that still has accounts is closed until they have moved out.
pub async fn drain(State(cx): State<Context>, Id(id): Id<CellId>) -> Reply<Cell> {
    // Reject a drain during a recovery, because the directory may count no accounts in a cell that has some.
    cx.require_directory_not_on_hold().await?;
    let cell_record = read_cell_record(&cx, &id).await?;
    if cell_record.accounts == 0 && !is_routed(&cell_record.state) {
        return transition_cell(cx, id, CellState::Draining, "drained and permanently closed to new accounts").await;
    }

    cx.directory.propose(MoveCommand::BeginDrain { cell: id.clone() }).await?;
    if cell_record.accounts == 0 && !read::backups::is_restoring_into(&cx.directory.view().await?, &id)? {
        plan::end_drain(&cx, id.clone()).await?;
    }

    cx.wake.notify_waiters();
    cells::api::show(State(cx), Id(id)).await
}
