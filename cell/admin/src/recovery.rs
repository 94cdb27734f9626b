//! `/admin/v1/recovery`: the calls with which the control plane [recovers a cell](bulkhead_cell_index::cell_recovery)
//! from the index of a surviving node.
//!
//! The control plane chooses that node, expels the nodes whose index is abandoned, and then checks each account against
//! its directory.

use super::{
    AdminState,
    accounts::{parse_id, parse_json, to_set_account_command},
    error::AdminError,
    fleet::PageQuery,
};
use axum::{
    Json, Router,
    body::Bytes,
    extract::{Path, Query, State},
    routing::{get, post, put},
};
use bulkhead_cell_index::{
    cell_recovery::{self, RecoveryCommand},
    command::{Command, CommandEnvelope},
    format, inventory,
};
use bulkhead_model::{
    Timestamp,
    api::cell::{INVENTORY_PAGE_ACCOUNTS_MAX, IndexCopyStatus, IndexRecovery, RecoverIndex, UncheckedAccount},
};
use bulkhead_service::listed;
use bulkhead_transfer::{
    ticket::PublicKey,
    unsent_writes::{EXPELLED_INDEX_PATH, EXPELLED_KEY_PATH, ExpelledIndexSummary},
};
use http::StatusCode;

pub(super) fn routes() -> Router<AdminState> {
    Router::new()
        .route(listed!("/admin/v1/recovery"), post(start_recovery).get(get_latest_recovery))
        .route(listed!("/admin/v1/recovery/index"), get(get_index_status))
        .route(listed!("/admin/v1/recovery/expel"), post(expel).delete(clear_expulsion))
        .route(listed!(EXPELLED_INDEX_PATH), get(get_expelled_index))
        .route(listed!(EXPELLED_KEY_PATH), get(get_expelled_node_public_key))
        .route(listed!("/admin/v1/recovery/accounts/{account}"), put(resume_account).delete(mark_account_checked))
        .route(listed!("/admin/v1/recovery/checkpoint"), put(write_freshness_marker))
        .route(listed!("/admin/v1/recovery/finish"), post(finish_recovery))
        .route(listed!("/admin/v1/holdings/unchecked"), get(list_unchecked_accounts))
}

async fn get_index_status(State(admin): State<AdminState>) -> Result<Json<IndexCopyStatus>, AdminError> {
    let replica = admin.index.replica();
    let log_end = replica.log_end().await?;
    Ok(Json(IndexCopyStatus {
        last_log_id: log_end,
        log_outline: Some(replica.log_outline().await?),
        last_change_at: admin.index.local_view().last_command_time()?,
        is_damaged: replica.damage_reason().is_some(),
        voter_sets: replica.voter_sets(),
    }))
}

async fn expel(State(admin): State<AdminState>, body: Bytes) -> Result<StatusCode, AdminError> {
    admin.await_membership_change(admin.index.replica().expel(parse_json(&body)?)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn clear_expulsion(State(admin): State<AdminState>) -> Result<StatusCode, AdminError> {
    admin.await_membership_change(admin.index.replica().clear_own_expulsion()).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn get_expelled_index(State(admin): State<AdminState>) -> Result<Json<ExpelledIndexSummary>, AdminError> {
    let local_view = admin.index.with_expelled_state().await?.local_view();
    let last_changed_at = local_view.last_command_time()?;
    let (accounts, copies) = admin
        .run_read_on_view(local_view, |view| {
            Ok((inventory::account_ids(view.reader())?, inventory::account_ids_with_copies(view.reader())?))
        })
        .await?;
    Ok(Json(ExpelledIndexSummary { accounts, copies, last_changed_at }))
}

async fn get_expelled_node_public_key(State(admin): State<AdminState>) -> Json<PublicKey> {
    Json(admin.transfer_service.expelled_node_public_key())
}

async fn start_recovery(State(admin): State<AdminState>, body: Bytes) -> Result<StatusCode, AdminError> {
    let RecoverIndex { term, members, expelled, at: recovered_at } = parse_json(&body)?;
    let command = Command::Recovery(RecoveryCommand::Begin { at: recovered_at, expelled_nodes: expelled });
    // The command's timestamp is zero, so it is applied at the time of the last change in the surviving index.
    let envelope = CommandEnvelope {
        proposed_at: Timestamp::default(),
        request_id: None,
        routed_account_and_epoch: None,
        request_details: None,
        command,
    };
    tracing::warn!(term, "recovering the cell from this node's index");
    admin
        .await_membership_change(admin.index.replica().recover_as_sole_voter(
            term,
            members,
            format::encode(&envelope).into(),
        ))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn write_freshness_marker(State(admin): State<AdminState>, body: Bytes) -> Result<StatusCode, AdminError> {
    execute_recovery_command(&admin, RecoveryCommand::StoreFreshnessMarker(parse_json(&body)?)).await
}

async fn get_latest_recovery(State(admin): State<AdminState>) -> Result<Json<Option<IndexRecovery>>, AdminError> {
    Ok(Json(admin.run_linearizable_read(|view| cell_recovery::latest_recovery(view.reader())).await?))
}

async fn list_unchecked_accounts(
    State(admin): State<AdminState>,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Json<Vec<UncheckedAccount>>, AdminError> {
    let after = after.map(|after| parse_id(&after)).transpose()?;
    Ok(Json(
        admin
            .run_linearizable_read(move |view| {
                cell_recovery::unchecked_accounts(view.reader(), after, INVENTORY_PAGE_ACCOUNTS_MAX)
            })
            .await?,
    ))
}

async fn resume_account(
    State(admin): State<AdminState>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<StatusCode, AdminError> {
    let account = Box::new(to_set_account_command(&admin, parse_id(&account)?, parse_json(&body)?)?);
    execute_recovery_command(
        &admin,
        RecoveryCommand::ResumeAccount { account, day_length_ms: admin.node_context.day_length.day_length().millis() },
    )
    .await
}

async fn mark_account_checked(
    State(admin): State<AdminState>,
    Path(account): Path<String>,
) -> Result<StatusCode, AdminError> {
    execute_recovery_command(&admin, RecoveryCommand::MarkChecked { account: parse_id(&account)? }).await
}

async fn finish_recovery(State(admin): State<AdminState>) -> Result<StatusCode, AdminError> {
    execute_recovery_command(&admin, RecoveryCommand::Finish).await
}

async fn execute_recovery_command(admin: &AdminState, command: RecoveryCommand) -> Result<StatusCode, AdminError> {
    admin.execute(Command::Recovery(command)).await?;
    Ok(StatusCode::NO_CONTENT)
}
