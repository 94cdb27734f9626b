//! `/v1/moves` and `/v1/accounts/{account}/move`: moves are recorded here and carried out by [`super::controller`].

use super::{command::MoveCommand, endpoints, plan};
use crate::{
    cells::{
        self,
        api::{advance, record},
    },
    context::Context,
    directory::{
        caller,
        command::Refusal,
        read,
        record::moves::{CopyRecord, CopyState, MoveRecord, Phase, Purpose},
        rules::cell::is_routed,
    },
    http::{
        error::{Failure, Reply},
        extract::{Body, Id, Params},
        routes::Routes,
    },
    limits::MOVES_SHOWN,
};
use axum::{Json, extract::State};
use bulkhead_api::{AccountMove, BeginMove, Cell, CellState, KeptCopy, MoveProgress, MoveState, Moves, ProposedMove};
use bulkhead_model::{AccountId, CellId};
use bulkhead_moves::{Event, Presence, Step, call::Status};
use futures::future::{join, join_all};
use serde::Deserialize;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::DRAIN, drain)
        .add(endpoints::BEGIN, begin)
        .add(endpoints::SHOW, show)
        .add(endpoints::CANCEL, cancel)
        .add(endpoints::UNDO, undo)
        .add(endpoints::RELEASE, release)
        .add(endpoints::LIST, list)
        .add(endpoints::PROPOSALS, proposals)
}

async fn begin(State(cx): State<Context>, Id(id): Id<AccountId>, Body(wanted): Body<BeginMove>) -> Reply<AccountMove> {
    if wanted.dry_run {
        let plan = plan::plan(&cx, id, wanted.to).await?;
        let now = cx.env.clock.wall();
        return Ok(Json(AccountMove {
            account_id: id,
            progress: Some(progress(&cx, &plan.source, &plan.target)),
            from: plan.from,
            to: Some(plan.to),
            state: MoveState::Possible,
            why: None,
            began_at: now,
            since: now,
            by: caller::name(),
            expected_pause_ms: None,
            pause_ms: None,
            is_failover: false,
        }));
    }
    let running = read::moves::running(&cx.directory.view().await?, id)?;
    let is_repeated = running.is_some_and(|running| wanted.to.as_ref().is_none_or(|to| *to == running.state.to));
    if !is_repeated {
        plan::begin(&cx, id, wanted.to).await?;
    }
    show(State(cx), Id(id)).await
}

pub async fn show(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<AccountMove> {
    let record = latest(&cx, id).await?;
    Ok(Json(shown(&cx, id, record).await))
}

async fn latest(cx: &Context, id: AccountId) -> Result<MoveRecord, Failure> {
    let view = cx.directory.view().await?;
    let found = super::read::latest(&view, id)?;
    if found.is_none() {
        read::account(&view, id)?.ok_or(Refusal::NoSuchAccount(id))?;
    }
    found.ok_or_else(|| {
        Failure::not_found(format!(
            "account {id} is not known to have moved recently; start a move with `bulkhead account move {id}`"
        ))
    })
}

async fn cancel(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<AccountMove> {
    let mut record = latest(&cx, id).await?;
    if matches!(record.state.step, Step::Copying | Step::Fencing | Step::Resuming { gives_up: None }) {
        let event = Event::Retreat { gives_up: Some(format!("{} cancelled it", caller::name())) };
        record = plan::record(&cx, id, record.state.epoch, event).await?.unwrap_or(record);
    }
    match record.state.step {
        Step::Resuming { gives_up: Some(_) } | Step::Failed { .. } => Ok(Json(shown(&cx, id, record).await)),
        Step::Switched { .. } | Step::Done { .. } => Err(Failure::conflict(format!(
            "account {id} has already moved to cell {}; to move it back, run `bulkhead account moves undo {id}`",
            record.state.to
        ))),
        Step::Copying | Step::Fencing | Step::Resuming { gives_up: None } => {
            Err(Failure::conflict("the move changed state before it could be cancelled; try again"))
        }
    }
}

async fn undo(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<AccountMove> {
    let record = latest(&cx, id).await?;
    let copies = read::moves::copies(&cx.directory.view().await?, id)?;
    // The undo itself has taken over the copy.
    if record.state.keeps.is_some() && !record.state.has_ended() {
        return Ok(Json(shown(&cx, id, record).await));
    }
    let Some((cell, _)) =
        copies.into_iter().find(|(_, copy)| copy.state == CopyState::Following && copy.standby.is_none())
    else {
        return Err(Failure::conflict(match record.state.step {
            Step::Done { .. } | Step::Failed { .. } => {
                format!(
                    "no cell has an up-to-date copy of account {id}; start a new move with `bulkhead account move {id} --to CELL`"
                )
            }
            _ => super::rules::is_moving(id, &record.state).replacen("it", &format!("account {id}"), 1),
        }));
    };
    plan::begin(&cx, id, Some(cell)).await?;
    show(State(cx), Id(id)).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Release {
    #[serde(default)]
    force: bool,
}

async fn release(
    State(cx): State<Context>,
    Id(account): Id<AccountId>,
    Params(Release { force }): Params<Release>,
) -> Reply<Vec<KeptCopy>> {
    let mut copies = read::moves::copies(&cx.directory.view().await?, account)?;
    let exists = read::account(&cx.directory.view().await?, account)?.is_some();
    let is_given_up = |copy: &CopyRecord| copy.phase().is_none_or(|phase| !exists && phase != Phase::Deposed);
    copies.retain(|(_, copy)| copy.standby.is_none() || force && is_given_up(copy));
    if copies.is_empty() {
        return Err(Failure::not_found(format!("account {account} has no kept copy; see `bulkhead account moves`")));
    }
    super::plan::release::release(&cx, account, &copies, force).await?;
    let released = |(cell, copy)| kept(account, cell, CopyRecord { state: CopyState::Unwanted, trouble: None, ..copy });
    Ok(Json(copies.into_iter().map(released).collect()))
}

async fn list(State(cx): State<Context>) -> Reply<Moves> {
    let view = cx.directory.view().await?;
    let running = super::read::all_running(&view)?;
    let mut ended = super::read::all_ended(&view)?;
    let copies = read::moves::all_copies(&view)?;
    drop(view);
    ended.sort_by_key(|(_, record)| std::cmp::Reverse(record.since));
    let all = running.into_iter().chain(ended.into_iter().take(MOVES_SHOWN));
    let moves = join_all(all.map(|(account, record)| shown(&cx, account, record))).await;
    Ok(Json(Moves {
        moves,
        copies: copies
            .into_iter()
            .filter(|(_, copy)| copy.standby.is_none())
            .map(|((account, cell), copy)| kept(account, cell, copy))
            .collect(),
    }))
}

async fn proposals(State(cx): State<Context>) -> Reply<Vec<ProposedMove>> {
    Ok(Json(plan::proposals(&cx).await?))
}

fn kept(account_id: AccountId, cell: CellId, copy: CopyRecord) -> KeptCopy {
    let until = if copy.state == CopyState::Unwanted { Default::default() } else { copy.until };
    KeptCopy { account_id, cell, until, follows: copy.state == CopyState::Following, why: copy.trouble }
}

/// A move as the API shows it. While it copies, both cells are asked how far it is.
async fn shown(cx: &Context, account_id: AccountId, record: MoveRecord) -> AccountMove {
    let MoveRecord { state, began, since, by, trouble, expected_pause_ms, room: _, purpose } = record;
    let mut why = trouble;
    let mut pause_ms = None;
    let mut counted = None;
    let shown = match state.step {
        Step::Copying => {
            match join(plan::status(cx, &state.from, account_id), plan::status(cx, &state.to, account_id)).await {
                (Ok(source), Ok(target)) => counted = Some(progress(cx, &source, &target)),
                (Err(silent), _) | (_, Err(silent)) => why = why.or(Some(silent)),
            }
            MoveState::Copying
        }
        Step::Fencing => MoveState::Fencing,
        Step::Switched { .. } => MoveState::Switched,
        Step::Resuming { gives_up } => {
            why = why.or(gives_up);
            MoveState::Resuming
        }
        Step::Done { pause_ms: measured } => {
            pause_ms = measured;
            MoveState::Done
        }
        Step::Failed { why: cause } => {
            why = Some(cause);
            MoveState::Failed
        }
    };
    let to = Some(state.to).filter(|to| *to != state.from);
    AccountMove {
        account_id,
        from: state.from,
        to,
        state: shown,
        why,
        began_at: began,
        since,
        by,
        progress: counted,
        expected_pause_ms,
        pause_ms,
        is_failover: purpose == Purpose::Failover,
    }
}

fn progress(cx: &Context, source: &Status, target: &Status) -> MoveProgress {
    let is_copy = matches!(target.presence, Presence::Copy { .. });
    let (objects_copied, bytes_copied) = if is_copy { (target.objects, target.bytes) } else { (0, 0) };
    // An earlier copy in the target has a position in another feed.
    let read_to = target.read_to.filter(|next| is_copy && *next >= source.served_from.max(1));
    MoveProgress {
        objects: source.objects,
        objects_copied,
        bytes: source.bytes,
        bytes_copied,
        lag: read_to.map_or(0, |next| source.feed_end.saturating_sub(next)),
        seconds_left: source.bytes.saturating_sub(bytes_copied).div_ceil(cx.moves.bytes_per_second),
    }
}

/// A cell with accounts is closed until they have left it.
pub async fn drain(State(cx): State<Context>, Id(id): Id<CellId>) -> Reply<Cell> {
    // A directory that is being recovered may count no accounts in a cell that has some.
    cx.relies_on_directory().await?;
    let known = record(&cx, &id).await?;
    if known.accounts == 0 && !is_routed(&known.state) {
        return advance(cx, id, CellState::Draining, "drained and permanently closed to new accounts").await;
    }
    cx.directory.propose(MoveCommand::BeginDrain { cell: id.clone() }).await?;
    if known.accounts == 0 && !read::backups::is_restoring_into(&cx.directory.view().await?, &id)? {
        plan::end_drain(&cx, id.clone()).await?;
    }
    cx.wake.notify_waiters();
    cells::api::show(State(cx), Id(id)).await
}
