//! `/v1/accounts/{account}/undo-log`, `/restores` and `/timers`: forwards rewind requests to the account's cell, which
//! stores the undo log and performs the rewind.

use crate::{
    accounts::api::identities::{cell_error_to_http, record_audit_entry, resolve_account_cell},
    context::Context,
    directory::rules::cell::format_time,
    http::{error::ApiResult, extract::JsonBody, routes::Routes},
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::endpoints::rewind as endpoints;
use bulkhead_model::api::cell::{
    BEGIN_REWIND, BeginRewind, CANCEL_REWIND, CancelRewind, ERASE_HISTORY, EraseHistory, PAUSED_ACTIONS, PLAN_REWIND,
    PausedActions, RESUME_PAUSED_ACTIONS, ResumePausedActions, RewindPlan, RewindPlanRequest, RewindStatus,
    RewindTarget, SET_BUCKET_UNDO_DAYS, SET_UNDO_DAYS, SetBucketUndoDays, SetUndoDays, UNDO_LOG, UndoLogStatus,
};

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::CANCEL, cancel)
        .add(endpoints::PAUSED_ACTIONS, get_paused_actions)
        .add(endpoints::RESUME_PAUSED_ACTIONS, resume_paused_actions)
        .add(endpoints::UNDO_LOG, show_undo_log)
        .add(endpoints::SET_UNDO_DAYS, set_undo_days)
        .add(endpoints::SET_BUCKET_UNDO_DAYS, set_bucket_undo_days)
        .add(endpoints::ERASE_HISTORY, erase_history)
        .add(endpoints::START, start)
        .add(endpoints::PLAN, plan)
}

async fn show_undo_log(State(cx): State<Context>, Path(account): Path<String>) -> ApiResult<UndoLogStatus> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cell_admin.get(&cell, UNDO_LOG.with_ids(&account)).await.map(Json).map_err(cell_error_to_http)
}

async fn set_undo_days(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(days): JsonBody<SetUndoDays>,
) -> ApiResult<UndoLogStatus> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let undo_log_status: UndoLogStatus =
        cx.cell_admin.call(&cell, SET_UNDO_DAYS.with_ids(&account), &days).await.map_err(cell_error_to_http)?;
    record_audit_entry(&cx, "SetUndoDays", format!("{} days of account {account}", undo_log_status.days)).await;
    Ok(Json(undo_log_status))
}

async fn set_bucket_undo_days(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<SetBucketUndoDays>,
) -> ApiResult<UndoLogStatus> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let undo_log_status = cx
        .cell_admin
        .call(&cell, SET_BUCKET_UNDO_DAYS.with_ids(&account), &request)
        .await
        .map_err(cell_error_to_http)?;

    let days = request.days.map_or_else(|| "the default".to_owned(), |days| format!("{days} days"));
    record_audit_entry(&cx, "SetBucketUndoDays", format!("{days} for bucket {} of account {account}", request.bucket))
        .await;
    Ok(Json(undo_log_status))
}

async fn erase_history(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<EraseHistory>,
) -> ApiResult<UndoLogStatus> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let undo_log_status =
        cx.cell_admin.call(&cell, ERASE_HISTORY.with_ids(&account), &request).await.map_err(cell_error_to_http)?;

    let EraseHistory { bucket, key, is_prefix } = request;
    let kind = if is_prefix { "prefix" } else { "key" };
    record_audit_entry(&cx, "EraseHistory", format!("{kind} {key:?} in bucket {bucket} of account {account}")).await;
    Ok(Json(undo_log_status))
}

async fn start(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<BeginRewind>,
) -> ApiResult<UndoLogStatus> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let undo_log_status =
        cx.cell_admin.call(&cell, BEGIN_REWIND.with_ids(&account), &request).await.map_err(cell_error_to_http)?;
    let RewindTarget { at, bucket, .. } = request.target;
    let scope = bucket.map_or_else(|| "everything".to_owned(), |bucket| format!("bucket {bucket}"));
    record_audit_entry(&cx, "RestoreToMoment", format!("{scope} at {} of account {account}", format_time(at))).await;
    Ok(Json(undo_log_status))
}

async fn plan(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<RewindPlanRequest>,
) -> ApiResult<RewindPlan> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cell_admin.call(&cell, PLAN_REWIND.with_ids(&account), &request).await.map(Json).map_err(cell_error_to_http)
}

async fn cancel(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<CancelRewind>,
) -> ApiResult<RewindStatus> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let rewind: RewindStatus =
        cx.cell_admin.call(&cell, CANCEL_REWIND.with_ids(&account), &request).await.map_err(cell_error_to_http)?;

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

async fn get_paused_actions(State(cx): State<Context>, Path(account): Path<String>) -> ApiResult<PausedActions> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cell_admin.get(&cell, PAUSED_ACTIONS.with_ids(&account)).await.map(Json).map_err(cell_error_to_http)
}

async fn resume_paused_actions(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<ResumePausedActions>,
) -> ApiResult<PausedActions> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let paused_actions = cx
        .cell_admin
        .call(&cell, RESUME_PAUSED_ACTIONS.with_ids(&account), &request)
        .await
        .map_err(cell_error_to_http)?;

    let scope = request.bucket.map_or_else(|| "all buckets".to_owned(), |bucket| format!("bucket {bucket}"));
    record_audit_entry(&cx, "ConfirmLifecycleRules", format!("{scope} of account {account}")).await;
    if request.restore_access {
        record_audit_entry(&cx, "RestoreWithdrawnAccess", format!("{scope} of account {account}")).await;
    }
    Ok(Json(paused_actions))
}
