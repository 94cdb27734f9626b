//! `/v1/accounts/{account}/undo-log`, `/restores` and `/timers`: forwards rewind requests to the account's cell, which
//! stores the undo log and performs the rewind.

use super::endpoints;
use crate::{
    accounts::api::identities::{audit, resolve_account_cell, to_failure},
    context::Context,
    directory::rules::cell::format_time,
    http::{error::Reply, extract::Body, routes::Routes},
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_model::api::cell::{
    BeginRewind, CancelRewind, ConfirmRules, RewindPlan, RewindPlanRequest, RewindStatus, RewindTarget, SetUndoDays,
    Timers, UndoLog,
};
use http::Method;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::CANCEL, cancel)
        .add(endpoints::TIMERS, timers)
        .add(endpoints::CONFIRM_RULES, confirm_rules)
        .add(endpoints::UNDO_LOG, show)
        .add(endpoints::SET_UNDO_DAYS, set_days)
        .add(endpoints::BEGIN, start)
        .add(endpoints::PLAN, plan)
}

async fn show(State(cx): State<Context>, Path(account): Path<String>) -> Reply<UndoLog> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cells.call_account(&cell, account, (Method::GET, "undo-log"), None::<&()>).await.map(Json).map_err(to_failure)
}

async fn set_days(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(days): Body<SetUndoDays>,
) -> Reply<UndoLog> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let log: UndoLog =
        cx.cells.call_account(&cell, account, (Method::PUT, "undo-log"), Some(&days)).await.map_err(to_failure)?;
    audit(&cx, "SetUndoDays", format!("{} days of account {account}", log.days)).await;
    Ok(Json(log))
}

async fn start(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(request): Body<BeginRewind>,
) -> Reply<UndoLog> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let log =
        cx.cells.call_account(&cell, account, (Method::POST, "restores"), Some(&request)).await.map_err(to_failure)?;
    let RewindTarget { at, bucket, .. } = request.target;
    let scope = bucket.map_or_else(|| "everything".to_owned(), |bucket| format!("bucket {bucket}"));
    audit(&cx, "RestoreToMoment", format!("{scope} at {} of account {account}", format_time(at))).await;
    Ok(Json(log))
}

async fn plan(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(request): Body<RewindPlanRequest>,
) -> Reply<RewindPlan> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cells
        .call_account(&cell, account, (Method::POST, "restores/plan"), Some(&request))
        .await
        .map(Json)
        .map_err(to_failure)
}

async fn cancel(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(request): Body<CancelRewind>,
) -> Reply<RewindStatus> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let rewind: RewindStatus = cx
        .cells
        .call_account(&cell, account, (Method::POST, "restores/cancel"), Some(&request))
        .await
        .map_err(to_failure)?;

    if rewind.cancelled {
        audit(
            &cx,
            "CancelRestoreToMoment",
            format!("restore to {} of account {account}", format_time(rewind.target.at)),
        )
        .await;
    }

    Ok(Json(rewind))
}

async fn timers(State(cx): State<Context>, Path(account): Path<String>) -> Reply<Timers> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cells.call_account(&cell, account, (Method::GET, "timers"), None::<&()>).await.map(Json).map_err(to_failure)
}

async fn confirm_rules(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(request): Body<ConfirmRules>,
) -> Reply<Timers> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let timers = cx
        .cells
        .call_account(&cell, account, (Method::POST, "timers/confirm"), Some(&request))
        .await
        .map_err(to_failure)?;

    let scope = request.bucket.map_or_else(|| "all buckets".to_owned(), |bucket| format!("bucket {bucket}"));
    audit(&cx, "ConfirmLifecycleRules", format!("{scope} of account {account}")).await;
    if request.restore_access {
        audit(&cx, "RestoreWithdrawnAccess", format!("{scope} of account {account}")).await;
    }
    Ok(Json(timers))
}
