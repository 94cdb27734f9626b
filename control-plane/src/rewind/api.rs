//! `/v1/accounts/{account}/undo-log`, `/restores` and `/timers`: forwards rewind requests to the account's cell, which stores the undo log and
//! performs the rewind.

use super::endpoints;
use crate::{
    accounts::api::identities::{audit, home, refused},
    context::Context,
    directory::rules::cell::time,
    http::{error::Reply, extract::Body, routes::Routes},
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_model::api::cell::{
    AskRewindPlan, BeginRewind, CancelRewind, ConfirmRules, RewindPlan, RewindStatus, RewindTarget, SetUndoDays,
    Timers, UndoLog,
};
use http::Method;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::CANCEL, cancel)
        .add(endpoints::TIMERS, timers)
        .add(endpoints::CONFIRM_RULES, confirm)
        .add(endpoints::UNDO_LOG, show)
        .add(endpoints::SET_UNDO_DAYS, set_days)
        .add(endpoints::BEGIN, begin)
        .add(endpoints::PLAN, plan)
}

async fn show(State(cx): State<Context>, Path(account): Path<String>) -> Reply<UndoLog> {
    let (account, cell) = home(&cx, &account).await?;
    cx.cells.of_account(&cell, account, (Method::GET, "undo-log"), None::<&()>).await.map(Json).map_err(refused)
}

async fn set_days(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(days): Body<SetUndoDays>,
) -> Reply<UndoLog> {
    let (account, cell) = home(&cx, &account).await?;
    let log: UndoLog =
        cx.cells.of_account(&cell, account, (Method::PUT, "undo-log"), Some(&days)).await.map_err(refused)?;
    audit(&cx, "SetUndoDays", format!("{} days of account {account}", log.days)).await;
    Ok(Json(log))
}

async fn begin(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(wanted): Body<BeginRewind>,
) -> Reply<UndoLog> {
    let (account, cell) = home(&cx, &account).await?;
    let log = cx.cells.of_account(&cell, account, (Method::POST, "restores"), Some(&wanted)).await.map_err(refused)?;
    let RewindTarget { at, bucket, .. } = wanted.target;
    let part = bucket.map_or_else(|| "everything".to_owned(), |bucket| format!("bucket {bucket}"));
    audit(&cx, "RestoreToMoment", format!("{part} at {} of account {account}", time(at))).await;
    Ok(Json(log))
}

async fn plan(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(asked): Body<AskRewindPlan>,
) -> Reply<RewindPlan> {
    let (account, cell) = home(&cx, &account).await?;
    cx.cells.of_account(&cell, account, (Method::POST, "restores/plan"), Some(&asked)).await.map(Json).map_err(refused)
}

async fn cancel(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(wanted): Body<CancelRewind>,
) -> Reply<RewindStatus> {
    let (account, cell) = home(&cx, &account).await?;
    let rewind: RewindStatus =
        cx.cells.of_account(&cell, account, (Method::POST, "restores/cancel"), Some(&wanted)).await.map_err(refused)?;
    if rewind.cancelled {
        audit(&cx, "CancelRestoreToMoment", format!("restore to {} of account {account}", time(rewind.target.at)))
            .await;
    }
    Ok(Json(rewind))
}

async fn timers(State(cx): State<Context>, Path(account): Path<String>) -> Reply<Timers> {
    let (account, cell) = home(&cx, &account).await?;
    cx.cells.of_account(&cell, account, (Method::GET, "timers"), None::<&()>).await.map(Json).map_err(refused)
}

async fn confirm(
    State(cx): State<Context>,
    Path(account): Path<String>,
    Body(wanted): Body<ConfirmRules>,
) -> Reply<Timers> {
    let (account, cell) = home(&cx, &account).await?;
    let timers =
        cx.cells.of_account(&cell, account, (Method::POST, "timers/confirm"), Some(&wanted)).await.map_err(refused)?;
    let part = wanted.bucket.map_or_else(|| "all buckets".to_owned(), |bucket| format!("bucket {bucket}"));
    audit(&cx, "ConfirmLifecycleRules", format!("{part} of account {account}")).await;
    if wanted.restore_access {
        audit(&cx, "RestoreWithdrawnAccess", format!("{part} of account {account}")).await;
    }
    Ok(Json(timers))
}
