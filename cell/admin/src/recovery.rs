//! `/admin/v1/recovery`: the calls with which the control plane [recovers a cell](bulkhead_cell_index::cell_recovery)
//! from the index of a surviving node.
//!
//! The control plane chooses that node, expels the nodes whose index is abandoned, and then checks each account against
//! its directory.

use super::{
    AdminState,
    accounts::to_set_account_command,
    error::AdminError,
    fleet::PageQuery,
    routing::{ServeEndpoint as _, parse_id},
};
use axum::{Router, extract::Query};
use bulkhead_cell_index::{
    cell_recovery::{self, RecoveryCommand},
    command::{Command, CommandEnvelope},
    format, inventory,
};
use bulkhead_model::{
    AccountId, NodeId, Timestamp,
    api::cell::{
        AccountDocument, CLEAR_EXPULSION, EXPEL_NODES, FINISH_RECOVERY, FreshnessMarker, INDEX_COPY_STATUS,
        INVENTORY_PAGE_ACCOUNTS_MAX, IndexCopyStatus, IndexRecovery, LATEST_RECOVERY, MARK_ACCOUNT_CHECKED,
        RECOVER_INDEX, RESUME_RECOVERED_ACCOUNT, RecoverIndex, UNCHECKED_ACCOUNTS, UncheckedAccount,
        WRITE_FRESHNESS_MARKER,
    },
};
use bulkhead_transfer::{
    endpoints::{EXPELLED_INDEX, EXPELLED_KEY},
    ticket::PublicKey,
    unsent_writes::ExpelledIndexSummary,
};

pub(super) fn routes() -> Router<AdminState> {
    Router::new()
        .serve(RECOVER_INDEX, start_recovery)
        .serve(LATEST_RECOVERY, get_latest_recovery)
        .serve(INDEX_COPY_STATUS, get_index_status)
        .serve(EXPEL_NODES, expel)
        .serve(CLEAR_EXPULSION, clear_expulsion)
        .serve(EXPELLED_INDEX, get_expelled_index)
        .serve(EXPELLED_KEY, get_expelled_node_public_key)
        .serve(RESUME_RECOVERED_ACCOUNT, resume_account)
        .serve(MARK_ACCOUNT_CHECKED, mark_account_checked)
        .serve(WRITE_FRESHNESS_MARKER, write_freshness_marker)
        .serve(FINISH_RECOVERY, finish_recovery)
        .serve(UNCHECKED_ACCOUNTS, list_unchecked_accounts)
}

async fn get_index_status(admin: AdminState) -> Result<IndexCopyStatus, AdminError> {
    let replica = admin.index.replica();
    let log_end = replica.log_end().await?;
    Ok(IndexCopyStatus {
        last_log_id: log_end,
        log_outline: Some(replica.log_outline().await?),
        last_change_at: admin.index.local_view().last_command_time()?,
        is_damaged: replica.damage_reason().is_some(),
        voter_sets: replica.voter_sets(),
    })
}

async fn expel(admin: AdminState, nodes: Vec<NodeId>) -> Result<(), AdminError> {
    admin.await_membership_change(admin.index.replica().expel(nodes)).await?;
    Ok(())
}

async fn clear_expulsion(admin: AdminState) -> Result<(), AdminError> {
    admin.await_membership_change(admin.index.replica().clear_own_expulsion()).await?;
    Ok(())
}

async fn get_expelled_index(admin: AdminState) -> Result<ExpelledIndexSummary, AdminError> {
    let local_view = admin.index.with_expelled_state().await?.local_view();
    let last_changed_at = local_view.last_command_time()?;
    let (accounts, copies) = admin
        .run_read_on_view(local_view, |view| {
            Ok((inventory::account_ids(view.reader())?, inventory::account_ids_with_copies(view.reader())?))
        })
        .await?;
    Ok(ExpelledIndexSummary { accounts, copies, last_changed_at })
}

async fn get_expelled_node_public_key(admin: AdminState) -> Result<PublicKey, AdminError> {
    Ok(admin.transfer_service.expelled_node_public_key())
}

async fn start_recovery(
    admin: AdminState,
    RecoverIndex { term, members, expelled, at: recovered_at }: RecoverIndex,
) -> Result<(), AdminError> {
    let command = Command::Recovery(RecoveryCommand::Begin { at: recovered_at, expelled_nodes: expelled });
    // The command's timestamp is zero, so it is applied at the time of the last change in the surviving index.
    let envelope = CommandEnvelope::new(Timestamp::default(), command);
    tracing::warn!(term, "recovering the cell from this node's index");
    admin
        .await_membership_change(admin.index.replica().recover_as_sole_voter(
            term,
            members,
            format::encode(&envelope).into(),
        ))
        .await?;
    Ok(())
}

async fn write_freshness_marker(admin: AdminState, marker: FreshnessMarker) -> Result<(), AdminError> {
    execute_recovery_command(&admin, RecoveryCommand::StoreFreshnessMarker(marker)).await
}

async fn get_latest_recovery(admin: AdminState) -> Result<Option<IndexRecovery>, AdminError> {
    admin.run_linearizable_read(|view| cell_recovery::latest_recovery(view.reader())).await
}

async fn list_unchecked_accounts(
    admin: AdminState,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Vec<UncheckedAccount>, AdminError> {
    let after = after.map(|after| parse_id(&after)).transpose()?;
    admin
        .run_linearizable_read(move |view| {
            cell_recovery::unchecked_accounts(view.reader(), after, INVENTORY_PAGE_ACCOUNTS_MAX)
        })
        .await
}

async fn resume_account(admin: AdminState, account: AccountId, document: AccountDocument) -> Result<(), AdminError> {
    let account = Box::new(to_set_account_command(&admin, account, document)?);
    execute_recovery_command(
        &admin,
        RecoveryCommand::ResumeAccount { account, day_length_ms: admin.node_context.day_length.day_length().millis() },
    )
    .await
}

async fn mark_account_checked(admin: AdminState, account: AccountId) -> Result<(), AdminError> {
    execute_recovery_command(&admin, RecoveryCommand::MarkChecked { account }).await
}

async fn finish_recovery(admin: AdminState) -> Result<(), AdminError> {
    execute_recovery_command(&admin, RecoveryCommand::Finish).await
}

async fn execute_recovery_command(admin: &AdminState, command: RecoveryCommand) -> Result<(), AdminError> {
    admin.execute(Command::Recovery(command)).await?;
    Ok(())
}
