//! Exchanges the restrictions of accounts with the control plane, and activates copies under them.

use super::{Admin, accounts::id, error::AdminError, fleet::After, moves::replicas::all_queues};
use axum::{
    Json, Router,
    extract::{DefaultBodyLimit, Path, Query, State},
    routing::{get, post},
};
use bulkhead_cell_index::{
    command::Command,
    format::V15,
    keys::{self, accounts, tags::AccountTag},
    restrictions::{self, Item, RestrictCommand, accounts_with},
    view::IndexView,
};
use bulkhead_cell_limits::{PENDING_ACCOUNTS_MAX, RESTRICTIONS_BODY_BYTES_MAX, RESTRICTIONS_PAGE_BYTES};
use bulkhead_model::{
    AccountId,
    api::cell::{Activation, HeldRestrictions, PendingAccounts},
    restrictions::Restrictions,
};
use bulkhead_replica::{StoreError, record::append};
use http::StatusCode;
use std::collections::BTreeSet;

pub(super) fn routes() -> Router<Admin> {
    Router::new()
        .route("/admin/v1/holdings/restrictions", get(list))
        .route("/admin/v1/recovery/restrictions", get(list_local))
        .route("/admin/v1/accounts/{account}/restrictions", get(show).post(merge))
        .route("/admin/v1/accounts/{account}/activation", post(activate))
        .layer(DefaultBodyLimit::max(RESTRICTIONS_BODY_BYTES_MAX))
}

async fn show(State(admin): State<Admin>, Path(account): Path<AccountId>) -> Result<Json<Restrictions>, AdminError> {
    Ok(Json(admin.query(move |view| restrictions::of(view.reader(), account)).await?))
}

async fn merge(
    State(admin): State<Admin>,
    Path(account): Path<AccountId>,
    Json(known): Json<Restrictions>,
) -> Result<StatusCode, AdminError> {
    execute(&admin, account, RestrictCommand::Merge(known)).await
}

async fn activate(
    State(admin): State<Admin>,
    Path(account): Path<AccountId>,
    Json(activation): Json<Activation>,
) -> Result<StatusCode, AdminError> {
    execute(&admin, account, RestrictCommand::Activate { activation, day_ms: admin.calls.days.day().millis() }).await
}

async fn execute(admin: &Admin, account: AccountId, command: RestrictCommand) -> Result<StatusCode, AdminError> {
    // After a linearizable read, this node knows the current format of its group.
    admin.index.read(admin.deadline()).await?;
    admin.needs_format(V15)?;
    admin.execute(Command::Restrict(account, command)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn list(
    State(admin): State<Admin>,
    Query(After { after }): Query<After>,
) -> Result<Json<Vec<HeldRestrictions>>, AdminError> {
    let after = after.map(|after| id(&after)).transpose()?;
    Ok(Json(admin.query(move |view| read_page(view, after)).await?))
}

/// Needs no leader, so it also works on a node that a recovery has expelled.
async fn list_local(
    State(admin): State<Admin>,
    Query(After { after }): Query<After>,
) -> Result<Json<Vec<HeldRestrictions>>, AdminError> {
    let after = after.map(|after| id(&after)).transpose()?;
    let is_expelled = admin.index.replica().is_expelled();
    let view = if is_expelled { admin.index.of_expelled_node().await?.local() } else { admin.index.local() };
    Ok(Json(admin.query_view(view, move |view| read_page(view, after)).await?))
}

fn read_page(view: &IndexView, mut after: Option<AccountId>) -> Result<Vec<HeldRestrictions>, StoreError> {
    let mut page = Vec::new();
    let mut bytes = 0;
    while bytes < RESTRICTIONS_PAGE_BYTES {
        after = accounts_with(view.reader(), accounts::FAMILY, AccountTag::Restriction as u8, after, 1)?.pop();
        let Some(account) = after else { break };
        let held = HeldRestrictions { account, restrictions: restrictions::of(view.reader(), account)? };
        bytes += append(&held, Vec::new()).len();
        page.push(held);
    }
    Ok(page)
}

/// `turn` selects among the unreported accounts, so that those that keep changing do not hide the others.
pub(super) fn pending(view: &IndexView, turn: usize) -> Result<PendingAccounts, StoreError> {
    let all_with = |family, tag| accounts_with(view.reader(), family, tag, None, usize::MAX);
    let mut unreported = all_with(keys::meta::FAMILY, keys::restrictions::UNREPORTED[0])?;
    let first = turn.checked_rem(unreported.len()).unwrap_or(0);
    unreported.rotate_left(first);
    unreported.truncate(PENDING_ACCOUNTS_MAX);

    let mut paused = Vec::new();
    let mut unsent = Vec::new();
    for account in all_with(accounts::FAMILY, AccountTag::Paused as u8)? {
        if paused.len() + unsent.len() < PENDING_ACCOUNTS_MAX && !view.is_withheld(account)? {
            let items = restrictions::paused(view.reader(), account)?;
            unsent.extend(items.iter().any(Item::is_unsent).then_some(account));
            paused.extend((!items.iter().all(Item::is_unsent)).then_some(account));
        }
    }

    let failed = all_queues(view)?.into_iter().filter(|queue| queue.has_failed).map(|queue| queue.account);
    let replication_failed = BTreeSet::from_iter(failed).into_iter().take(PENDING_ACCOUNTS_MAX).collect();
    Ok(PendingAccounts { unreported, paused, replication_failed, unsent, error: None })
}
