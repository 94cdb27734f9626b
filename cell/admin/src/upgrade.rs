//! What a rollout from release 0.1.0 needs from the admin API. Release 0.3.0 deletes this module.

use super::{
    AdminState,
    accounts::{parse_id, parse_json, validate_limits},
    error::AdminError,
};
use axum::{
    Router,
    body::Bytes,
    extract::{Path, State},
    routing::put,
};
use bulkhead_cell_index::{command::Command, record::Account, restrictions::RestrictionCommand, undo};
use bulkhead_model::{AccountLimits, Epoch, api::cell::ActivateCopy, upgrade_floor::Gate};
use bulkhead_raft_store::record::append_unversioned;
use bulkhead_service::listed;
use http::StatusCode;
use serde::Deserialize;

/// Erasures, and undo periods of single buckets.
const BUCKET_HISTORY: Gate = Gate::index_format(16);
/// The action `admin:ReadUndoLog` in policies.
const UNDO_LOG_PERMISSION: Gate = Gate::index_format(16);

/// Fails with `404`, which is also what a node of release 0.1.0 returns for these routes.
pub(super) fn require_bucket_history(admin: &AdminState) -> Result<(), AdminError> {
    if !BUCKET_HISTORY.is_open_at(admin.index.replica().format_version()) {
        return Err(AdminError::NoSuchResource(
            "a node in the cell runs an older build that does not support this request; finish the upgrade first"
                .into(),
        ));
    }
    Ok(())
}

/// Removes the restrictions that mention the permission to read the undo log, unless every node knows it. A node of
/// release 0.1.0 would compare it with other grants differently, and no policy in its cell can have it.
pub(super) async fn omit_undo_log_grants(
    admin: &AdminState,
    command: &mut RestrictionCommand,
) -> Result<(), AdminError> {
    // Do a linearizable read first, so that the gate sees the Raft group's current storage format.
    admin.index.linearizable_view(admin.deadline()).await?;

    if !UNDO_LOG_PERMISSION.is_open_at(admin.index.replica().format_version())
        && let RestrictionCommand::Merge(entries)
        | RestrictionCommand::Activate { activation: ActivateCopy { restrictions: entries, .. }, .. } = command
    {
        *entries = std::mem::take(entries)
            .filter(|restriction, _| !undo::mentions_read_action(&append_unversioned(restriction, Vec::new())));
    }
    Ok(())
}

/// Returns the routes with which the load test of release 0.1.0 sets up its accounts when it certifies a cell.
pub(super) fn routes() -> Router<AdminState> {
    Router::new()
        .route(listed!("/admin/v1/accounts/{account}"), put(put_account))
        .route(listed!("/admin/v1/accounts/{account}/limits"), put(put_limits))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutAccount {
    display_name: String,
    email: String,
    epoch: Epoch,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutLimits {
    limits: AccountLimits,
    version: u64,
}

async fn put_account(
    State(admin): State<AdminState>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<StatusCode, AdminError> {
    let account = parse_id(&account)?;
    let PutAccount { display_name, email, epoch } = parse_json(&body)?;
    crate::secrets::prepare_for_new_account(&admin).await?;
    admin.execute(Command::PutAccount { account, record: Account { display_name, email, epoch } }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn put_limits(
    State(admin): State<AdminState>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<StatusCode, AdminError> {
    let account = parse_id(&account)?;
    let PutLimits { limits, version } = parse_json(&body)?;
    admin.execute(Command::PutLimits { account, limits: validate_limits(limits, version)? }).await?;
    Ok(StatusCode::NO_CONTENT)
}
