//! `/v1/accounts/{account}/undo-log`, `/restores` and `/timers`: forwards rewind requests to the account's cell, which
//! stores the undo log and performs the rewind.

use super::endpoints;
use crate::{
    accounts::api::identities::{record_audit_entry, resolve_account_cell, to_failure},
    context::Context,
    directory::rules::cell::format_time,
    http::{error::ApiResult, extract::JsonBody, routes::Routes},
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_model::api::cell::{
    BeginRewind, CancelRewind, ConfirmRules, PausedActions, RewindPlan, RewindPlanRequest, RewindStatus, RewindTarget,
    SetUndoDays, UndoLogStatus,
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

async fn show(State(cx): State<Context>, Path(account): Path<String>) -> ApiResult<UndoLogStatus> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cell_admin
        .call_account_api(&cell, account, (Method::GET, "undo-log"), None::<&()>)
        .await
        .map(Json)
        .map_err(to_failure)
}

async fn set_days(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(days): JsonBody<SetUndoDays>,
) -> ApiResult<UndoLogStatus> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let log: UndoLogStatus = cx
        .cell_admin
        .call_account_api(&cell, account, (Method::PUT, "undo-log"), Some(&days))
        .await
        .map_err(to_failure)?;
    record_audit_entry(&cx, "SetUndoDays", format!("{} days of account {account}", log.days)).await;
    Ok(Json(log))
}

async fn start(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<BeginRewind>,
) -> ApiResult<UndoLogStatus> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let log = cx
        .cell_admin
        .call_account_api(&cell, account, (Method::POST, "restores"), Some(&request))
        .await
        .map_err(to_failure)?;
    let RewindTarget { at, bucket, .. } = request.target;
    let scope = bucket.map_or_else(|| "everything".to_owned(), |bucket| format!("bucket {bucket}"));
    record_audit_entry(&cx, "RestoreToMoment", format!("{scope} at {} of account {account}", format_time(at))).await;
    Ok(Json(log))
}

async fn plan(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<RewindPlanRequest>,
) -> ApiResult<RewindPlan> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cell_admin
        .call_account_api(&cell, account, (Method::POST, "restores/plan"), Some(&request))
        .await
        .map(Json)
        .map_err(to_failure)
}

async fn cancel(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<CancelRewind>,
) -> ApiResult<RewindStatus> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let rewind: RewindStatus = cx
        .cell_admin
        .call_account_api(&cell, account, (Method::POST, "restores/cancel"), Some(&request))
        .await
        .map_err(to_failure)?;

    if rewind.cancelled {
        record_audit_entry(
            &cx,
            "CancelRestoreToMoment",
            format!("restore to {} of account {account}", format_time(rewind.target.at)),
        )
        .await;
    }

    Ok(Json(rewind))
}

async fn timers(State(cx): State<Context>, Path(account): Path<String>) -> ApiResult<PausedActions> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cell_admin
        .call_account_api(&cell, account, (Method::GET, "timers"), None::<&()>)
        .await
        .map(Json)
        .map_err(to_failure)
}

async fn confirm_rules(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<ConfirmRules>,
) -> ApiResult<PausedActions> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let timers = cx
        .cell_admin
        .call_account_api(&cell, account, (Method::POST, "timers/confirm"), Some(&request))
        .await
        .map_err(to_failure)?;

    let scope = request.bucket.map_or_else(|| "all buckets".to_owned(), |bucket| format!("bucket {bucket}"));
    record_audit_entry(&cx, "ConfirmLifecycleRules", format!("{scope} of account {account}")).await;
    if request.restore_access {
        record_audit_entry(&cx, "RestoreWithdrawnAccess", format!("{scope} of account {account}")).await;
    }
    Ok(Json(timers))
}
