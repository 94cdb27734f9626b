//! What a rollout from release 0.1.0 needs from the admin API. Release 0.3.0 deletes this module.

use super::{AdminState, accounts::validate_limits, error::AdminError, routing::ServeEndpoint as _};
use axum::Router;
use bulkhead_cell_index::{command::SetAccount, record::Account, restrictions::RestrictionCommand, undo};
use bulkhead_model::{
    AccountId, AccountLimits, Epoch,
    api::{cell::ActivateCopy, typed_endpoint::Endpoint},
    upgrade_floor::Gate,
};
use bulkhead_raft_store::record::append_unversioned;
use bulkhead_service::listed;
use serde::Deserialize;

/// Erasures, and undo periods of single buckets.
const BUCKET_HISTORY: Gate = Gate::index_format(16);
/// The action `admin:ReadUndoLog` in policies.
const UNDO_LOG_PERMISSION: Gate = Gate::index_format(16);

/// Fails with `404`, which is also what a node of release 0.1.0 returns for these routes.
pub(super) fn require_bucket_history(admin: &AdminState) -> Result<(), AdminError> {
    if !BUCKET_HISTORY.is_open_at(admin.index.replica().format_version()) {
        return Err(AdminError::NoSuchResource(
            "this request needs a newer storage format; finish the upgrade first with `bulkhead rollout finish`".into(),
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

const PUT_ACCOUNT_RECORD: Endpoint<PutAccount, (), 1> =
    Endpoint::put(listed!("/admin/v1/accounts/{account}"), "Creates an account");
const PUT_LIMITS: Endpoint<PutLimits, (), 1> =
    Endpoint::put(listed!("/admin/v1/accounts/{account}/limits"), "Sets the limits of an account");

/// Returns the routes with which the load test of release 0.1.0 sets up its accounts when it certifies a cell.
pub(super) fn routes() -> Router<AdminState> {
    Router::new().serve(PUT_ACCOUNT_RECORD, put_account).serve(PUT_LIMITS, put_limits)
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
    admin: AdminState,
    account: AccountId,
    PutAccount { display_name, email, epoch }: PutAccount,
) -> Result<(), AdminError> {
    crate::secrets::prepare_for_new_account(&admin).await?;
    admin.execute(SetAccount::new(account, Account { display_name, email, epoch }).into()).await?;
    Ok(())
}

async fn put_limits(
    admin: AdminState,
    account: AccountId,
    PutLimits { limits, version }: PutLimits,
) -> Result<(), AdminError> {
    let limits = validate_limits(limits, version)?;
    let view = admin.index.linearizable_view(admin.deadline()).await?;
    let record = view.account(account)?.ok_or(AdminError::NoSuchAccount)?;
    admin.execute(SetAccount { may_create: false, limits, ..SetAccount::new(account, record) }.into()).await?;
    Ok(())
}
