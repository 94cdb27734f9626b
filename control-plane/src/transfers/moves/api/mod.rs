//! Handles `/v1/moves` and `/v1/accounts/{account}/move`. Moves are recorded here and carried out by
//! [`super::controller`].

mod successors;

use super::{command::MoveCommand, plan};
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
        error::{ApiResult, HttpError},
        extract::{JsonBody, PathId, QueryParams},
        routes::Routes,
    },
    limits::{EXCLUSION_REASONS_LISTED_MAX, MOVES_LISTED_MAX},
};
use axum::{Json, extract::State};
use bulkhead_api::{
    AccountMove, Cell, CellState, KeptCopy, MoveOverview, MoveProgress, MoveRequest, MoveState, ProposedMove,
    endpoints::moves as endpoints,
};
use bulkhead_model::{AccountId, CellId};
use bulkhead_transfer::{AccountPresence, MoveEvent, MoveStep, call::AccountStatus};
use futures::future::{join, join_all};
use serde::Deserialize;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::DRAIN, drain)
        .add(endpoints::START, start)
        .add(endpoints::SHOW, show)
        .add(endpoints::CANCEL, cancel)
        .add(endpoints::UNDO, undo)
        .add(endpoints::RELEASE_COPIES, release_copies)
        .add(endpoints::LIST, list)
        .add(endpoints::LIST_PROPOSALS, list_proposals)
        .add(endpoints::DRAIN_BLOCKERS, list_drain_blockers)
        .add(endpoints::PLAN_SUCCESSOR, successors::plan)
        .add(endpoints::STAMP_SUCCESSOR, successors::stamp)
}

async fn start(
    State(cx): State<Context>,
    PathId(id): PathId<AccountId>,
    JsonBody(request): JsonBody<MoveRequest>,
) -> ApiResult<AccountMove> {
    if request.dry_run {
        let plan = plan::plan_move(&cx, id, request.to).await?;
        let now = cx.env.clock.wall_time();
        return Ok(Json(AccountMove {
            account_id: id,
            progress: Some(progress(&cx, &plan.source_status, &plan.target_status)),
            from: plan.source_cell,
            to: Some(plan.target_cell),
            state: MoveState::Possible,
            reason: None,
            started_at: now,
            state_entered_at: now,
            requested_by: caller::current_name(),
            expected_pause_ms: None,
            pause_ms: None,
            is_forced_failover: false,
        }));
    }

    let running_move = read::moves::running_move(&cx.directory.linearizable_view().await?, id)?;
    let is_retry = running_move.is_some_and(|record| request.to.as_ref().is_none_or(|to| *to == record.state.to));
    if !is_retry {
        plan::start_move(&cx, id, request.to).await?;
    }
    show(State(cx), PathId(id)).await
}

pub async fn show(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<AccountMove> {
    let record = latest_move(&cx, id).await?;
    Ok(Json(describe_move(&cx, id, record).await))
}

async fn latest_move(cx: &Context, id: AccountId) -> Result<MoveRecord, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let record = super::read::latest_move(&view, id)?;
    if record.is_none() {
        read::account(&view, id)?.ok_or(Rejection::NoSuchAccount(id))?;
    }

    record.ok_or_else(|| {
        HttpError::not_found(format!(
            "account {id} is not known to have moved recently; start a move with `bulkhead account move {id}`"
        ))
    })
}

async fn cancel(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<AccountMove> {
    let mut record = latest_move(&cx, id).await?;
    if matches!(record.state.step, MoveStep::Copying | MoveStep::Fencing | MoveStep::Resuming { fatal_error: None }) {
        let event = MoveEvent::Abort { fatal_error: Some(format!("{} cancelled it", caller::current_name())) };
        record = plan::record_move_event(&cx, id, record.state.epoch, event).await?.unwrap_or(record);
    }

    match record.state.step {
        MoveStep::Resuming { fatal_error: Some(_) } | MoveStep::Failed { .. } => {
            Ok(Json(describe_move(&cx, id, record).await))
        }
        MoveStep::Switched { .. } | MoveStep::Done { .. } => Err(HttpError::conflict(format!(
            "account {id} has already moved to cell {}; to move it back, run `bulkhead account moves undo {id}`",
            record.state.to
        ))),
        MoveStep::Copying | MoveStep::Fencing | MoveStep::Resuming { fatal_error: None } => {
            Err(HttpError::conflict("the move changed state before it could be cancelled; try again"))
        }
    }
}

async fn undo(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<AccountMove> {
    let record = latest_move(&cx, id).await?;
    let copies = read::moves::account_copies(&cx.directory.linearizable_view().await?, id)?;
    // A running move that reuses a kept copy is an undo that was already requested, so just report it.
    if record.state.kept_copy_epoch.is_some() && !record.state.is_finished() {
        return Ok(Json(describe_move(&cx, id, record).await));
    }

    let Some((cell, _)) =
        copies.into_iter().find(|(_, copy)| copy.state == CopyState::Following && copy.standby.is_none())
    else {
        return Err(HttpError::conflict(match record.state.step {
            MoveStep::Done { .. } | MoveStep::Failed { .. } => {
                format!(
                    "no cell has an up-to-date copy of account {id}; start a new move with `bulkhead account move {id} \
                     --to CELL`"
                )
            }
            _ => super::rules::already_moving_reason(id, &record.state).replacen("it", &format!("account {id}"), 1),
        }));
    };

    plan::start_move(&cx, id, Some(cell)).await?;
    show(State(cx), PathId(id)).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReleaseParams {
    #[serde(default)]
    force: bool,
}

async fn release_copies(
    State(cx): State<Context>,
    PathId(account): PathId<AccountId>,
    QueryParams(ReleaseParams { force }): QueryParams<ReleaseParams>,
) -> ApiResult<Vec<KeptCopy>> {
    let mut copies = read::moves::account_copies(&cx.directory.linearizable_view().await?, account)?;
    let account_exists = read::account(&cx.directory.linearizable_view().await?, account)?.is_some();
    let is_releasable_with_force =
        |copy: &CopyRecord| copy.standby_phase().is_none_or(|phase| !account_exists && phase != StandbyPhase::Deposed);
    copies.retain(|(_, copy)| copy.standby.is_none() || force && is_releasable_with_force(copy));
    if copies.is_empty() {
        return Err(HttpError::not_found(format!("account {account} has no kept copy; see `bulkhead account moves`")));
    }

    super::plan::release::release_copies(&cx, account, &copies, force).await?;
    let describe_released = |(cell, copy)| {
        describe_copy(account, cell, CopyRecord { state: CopyState::Unwanted, last_error: None, ..copy })
    };
    Ok(Json(copies.into_iter().map(describe_released).collect()))
}

async fn list(State(cx): State<Context>) -> ApiResult<MoveOverview> {
    let view = cx.directory.linearizable_view().await?;
    let running_moves = super::read::running_moves(&view)?;
    let mut finished_moves = super::read::finished_moves(&view)?;
    let copies = read::moves::all_copies(&view)?;
    drop(view);
    finished_moves.sort_by_key(|(_, record)| std::cmp::Reverse(record.step_entered_at));

    let records = running_moves.into_iter().chain(finished_moves.into_iter().take(MOVES_LISTED_MAX));
    let moves = join_all(records.map(|(account, record)| describe_move(&cx, account, record))).await;
    Ok(Json(MoveOverview {
        moves,
        copies: copies
            .into_iter()
            .filter(|(_, copy)| copy.standby.is_none())
            .map(|((account, cell), copy)| describe_copy(account, cell, copy))
            .collect(),
    }))
}

async fn list_proposals(State(cx): State<Context>) -> ApiResult<Vec<ProposedMove>> {
    Ok(Json(plan::propose_rebalancing_moves(&cx).await?))
}

fn describe_copy(account_id: AccountId, cell: CellId, copy: CopyRecord) -> KeptCopy {
    let kept_until = if copy.state == CopyState::Unwanted { Default::default() } else { copy.expires_at };
    KeptCopy {
        account_id,
        cell,
        kept_until,
        receives_changes: copy.state == CopyState::Following,
        reason: copy.error_text(),
    }
}

/// Converts a move to its API form. While the move is copying, the source and target cells are queried for its
/// progress.
async fn describe_move(cx: &Context, account_id: AccountId, record: MoveRecord) -> AccountMove {
    let MoveRecord {
        state,
        started_at,
        step_entered_at,
        started_by,
        last_error,
        expected_pause_ms,
        reserved: _,
        purpose,
    } = record;
    let mut reason = last_error;
    let mut pause_ms = None;
    let mut copy_progress = None;

    let move_state = match state.step {
        MoveStep::Copying => {
            match join(
                plan::fetch_account_status(cx, &state.from, account_id),
                plan::fetch_account_status(cx, &state.to, account_id),
            )
            .await
            {
                (Ok(source), Ok(target)) => copy_progress = Some(progress(cx, &source, &target)),
                (Err(error), _) | (_, Err(error)) => reason = reason.or(Some(error)),
            }
            MoveState::Copying
        }
        MoveStep::Fencing => MoveState::Fencing,
        MoveStep::Switched { .. } => MoveState::Switched,
        MoveStep::Resuming { fatal_error: abort_reason } => {
            reason = reason.or(abort_reason);
            MoveState::Resuming
        }
        MoveStep::Done { pause_ms: measured_pause_ms } => {
            pause_ms = measured_pause_ms;
            MoveState::Done
        }
        MoveStep::Failed { reason: cause } => {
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
        state_entered_at: step_entered_at,
        requested_by: started_by,
        progress: copy_progress,
        expected_pause_ms,
        pause_ms,
        is_forced_failover: purpose == MovePurpose::Failover,
    }
}

fn progress(cx: &Context, source: &AccountStatus, target: &AccountStatus) -> MoveProgress {
    let is_copy = matches!(target.presence, AccountPresence::Copy { .. });
    let (objects_copied, bytes_copied) = if is_copy { (target.objects, target.bytes) } else { (0, 0) };
    // Ignore a change feed position that an earlier copy has left in the target cell, because it refers to another
    // change feed.
    let feed_position =
        target.next_feed_entry.filter(|position| is_copy && *position >= source.first_feed_entry_as_owner.max(1));
    MoveProgress {
        objects: source.objects,
        objects_copied,
        bytes: source.bytes,
        bytes_copied,
        lag_changes: feed_position.map_or(0, |position| source.feed_end.saturating_sub(position)),
        remaining_seconds: source.bytes.saturating_sub(bytes_copied).div_ceil(cx.moves_config.bytes_per_second),
    }
}

/// Starts draining a cell. A cell that still has accounts is closed until they have moved out.
pub async fn drain(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<Cell> {
    // Reject a drain during a recovery, because the directory may count no accounts in a cell that has some.
    cx.require_directory_not_on_hold().await?;
    let cell_record = read_cell_record(&cx, &id).await?;
    if cell_record.account_count == 0 && !is_routed(&cell_record.state) {
        return transition_cell(cx, id, CellState::Draining, "drained and permanently closed to new accounts").await;
    }

    cx.directory.propose(MoveCommand::BeginDrain { cell: id.clone() }).await?;
    if cell_record.account_count == 0
        && !read::backups::is_restoring_into(&cx.directory.linearizable_view().await?, &id)?
    {
        plan::end_drain(&cx, id.clone()).await?;
    }

    cx.controller_wakeup.notify_waiters();
    cells::api::show(State(cx), PathId(id)).await
}

async fn list_drain_blockers(State(cx): State<Context>, PathId(id): PathId<CellId>) -> ApiResult<Vec<String>> {
    read_cell_record(&cx, &id).await?;
    let blockers = plan::drain_blockers::list(&cx.directory.local_view(), &id)?;
    Ok(Json(blockers.into_iter().take(EXCLUSION_REASONS_LISTED_MAX).map(|blocker| blocker.description).collect()))
}
