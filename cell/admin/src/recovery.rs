//! `/admin/v1/recovery`: this node's part in [recovering its cell](bulkhead_cell_index::cell_recovery).
//!
//! The control plane chooses the surviving index and checks the accounts.

use super::{
    Admin,
    accounts::{desired_state, id, json},
    error::AdminError,
    fleet::After,
};
use axum::{
    Json, Router,
    body::Bytes,
    extract::{Path, Query, State},
    routing::{get, post, put},
};
use bulkhead_cell_index::{
    cell_recovery::{self, RecoveryCommand},
    command::{Command, Envelope},
    format, holdings,
};
use bulkhead_model::{
    Timestamp,
    api::cell::{HELD_ACCOUNTS_PER_ANSWER, IndexCopy, IndexRecovery, RecoverIndex, UncheckedAccount},
};
use bulkhead_moves::{
    rescue::{EXPELLED_INDEX_PATH, EXPELLED_KEY_PATH, ExpelledIndex},
    ticket::PublicKey,
};
use http::StatusCode;

pub(super) fn routes() -> Router<Admin> {
    Router::new()
        .route("/admin/v1/recovery", post(begin).get(show))
        .route("/admin/v1/recovery/index", get(index_copy))
        .route("/admin/v1/recovery/expel", post(expel).delete(readmit))
        .route(EXPELLED_INDEX_PATH, get(expelled_index))
        .route(EXPELLED_KEY_PATH, get(expelled_key))
        .route("/admin/v1/recovery/accounts/{account}", put(resume).delete(mark_checked))
        .route("/admin/v1/recovery/checkpoint", put(write_checkpoint))
        .route("/admin/v1/recovery/finish", post(finish))
        .route("/admin/v1/holdings/unchecked", get(unchecked))
}

async fn index_copy(State(admin): State<Admin>) -> Result<Json<IndexCopy>, AdminError> {
    let replica = admin.index.replica();
    let log_end = replica.log_end().await?;
    Ok(Json(IndexCopy {
        log_end,
        last_change: admin.index.local().time()?,
        is_damaged: replica.damage().is_some(),
        voters: replica.voter_sets(),
    }))
}

async fn expel(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    admin.in_time(admin.index.replica().expel(json(&body)?)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn readmit(State(admin): State<Admin>) -> Result<StatusCode, AdminError> {
    admin.in_time(admin.index.replica().readmit()).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn expelled_index(State(admin): State<Admin>) -> Result<Json<ExpelledIndex>, AdminError> {
    let view = admin.index.of_expelled_node().await?.local();
    let last_change = view.time()?;
    let accounts = admin.query_view(view, |view| holdings::account_ids(view.reader())).await?;
    Ok(Json(ExpelledIndex { accounts, last_change }))
}

async fn expelled_key(State(admin): State<Admin>) -> Json<PublicKey> {
    Json(admin.moves.expelled_public_key())
}

async fn begin(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let RecoverIndex { term, members, expelled, at } = json(&body)?;
    let command = Command::Recovery(RecoveryCommand::Begin { at, expelled });
    // Without a time of its own, the command sees that of the last surviving change.
    let envelope = Envelope { time: Timestamp::default(), request: None, routed: None, cause: None, command };
    tracing::warn!(term, "recovering the cell from this node's index");
    admin.in_time(admin.index.replica().recover(term, members, format::encode(&envelope).into())).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn write_checkpoint(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    admin.needs_format(format::V15)?;
    execute(&admin, RecoveryCommand::Checkpoint(json(&body)?)).await
}

async fn show(State(admin): State<Admin>) -> Result<Json<Option<IndexRecovery>>, AdminError> {
    Ok(Json(admin.query(|view| cell_recovery::latest(view.reader())).await?))
}

async fn unchecked(
    State(admin): State<Admin>,
    Query(After { after }): Query<After>,
) -> Result<Json<Vec<UncheckedAccount>>, AdminError> {
    let after = after.map(|after| id(&after)).transpose()?;
    Ok(Json(admin.query(move |view| cell_recovery::unchecked(view.reader(), after, HELD_ACCOUNTS_PER_ANSWER)).await?))
}

async fn resume(
    State(admin): State<Admin>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<StatusCode, AdminError> {
    let account = Box::new(desired_state(&admin, id(&account)?, json(&body)?)?);
    execute(&admin, RecoveryCommand::Resume { account, day_ms: admin.calls.days.day().millis() }).await
}

async fn mark_checked(State(admin): State<Admin>, Path(account): Path<String>) -> Result<StatusCode, AdminError> {
    execute(&admin, RecoveryCommand::Checked { account: id(&account)? }).await
}

async fn finish(State(admin): State<Admin>) -> Result<StatusCode, AdminError> {
    execute(&admin, RecoveryCommand::Finish).await
}

async fn execute(admin: &Admin, command: RecoveryCommand) -> Result<StatusCode, AdminError> {
    admin.execute(Command::Recovery(command)).await?;
    Ok(StatusCode::NO_CONTENT)
}
