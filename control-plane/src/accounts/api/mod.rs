//! `/v1/accounts`: creates, reads, changes and deletes accounts.
//!
//! An account is created in three steps, any of which a crash may interrupt. It is reserved in the directory, the
//! control plane's database (`Creating`), written into its cell together with its first access key, and then activated
//! (`Active`). [`super::controller`] undoes an interrupted creation, which is safe because no client has received the
//! key's secret.

pub mod custom_keys;
pub mod deletions;
pub mod identities;
pub mod keys;
mod listing;
mod principals;
pub mod reservations;
mod resources;
mod root_session;
mod withdrawn;

use super::{
    command::CustomKeyCommand,
    plan::{self, account_sync, urls},
};
use crate::{
    cell_client::CellError,
    context::Context,
    directory::{
        command::{Command, Proposal, Rejection},
        read, record,
        rules::account,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{JsonBody, PathId},
        routes::Routes,
    },
    placement::{self, plan::ReservedAccount},
    secrets,
};
use axum::{Json, extract::State};
use bulkhead_api::{Account, CreateAccount, CreatedAccount, PlacementExplanation, endpoints::accounts as endpoints};
use bulkhead_model::{
    AccountId, AccountLimits, CellId,
    api::{
        cell::{NewKey, PlaintextSecretKey},
        control_plane::{AccountState, Quota},
        custom_keys::{SavedKey, SetKey},
    },
};
use bulkhead_raft_store::{StateReader, StoreError};
use http::StatusCode;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::CREATE, create)
        .add(endpoints::LIST, listing::list)
        .add(endpoints::RESOLVE_PRINCIPAL_IDS, principals::resolve_ids)
        .add(endpoints::SHOW, show)
        .add(endpoints::LIST_URLS, list_urls)
        .add(endpoints::EXPLAIN_PLACEMENT, explain_placement)
        .add(endpoints::SET_LIMITS, set_limits)
        .add(endpoints::SET_QUOTA, set_quota)
        .add(endpoints::SET_RESERVATION, reservations::set)
        .add(endpoints::SUSPEND, suspend)
        .add(endpoints::RESUME, resume)
        .add(endpoints::DELETE, delete)
        .add(endpoints::PURGE, deletions::purge)
        .add(endpoints::UNDELETE, deletions::undelete)
        .add(endpoints::CREATE_KEY, keys::create)
        .add(endpoints::FIND_KEY, keys::find)
        .add(endpoints::LIST_KEYS, keys::list)
        .add(endpoints::DELETE_KEY, keys::delete)
        .add(endpoints::DISABLE_KEY, keys::disable)
        .add(endpoints::ENABLE_KEY, keys::enable)
        .add(endpoints::ROTATE_KEY, keys::rotate)
        .add(endpoints::SET_CUSTOM_KEY, custom_keys::set)
        .add(endpoints::LIST_CUSTOM_KEYS, custom_keys::list)
        .add(endpoints::SET_DECLARED_KEY_STATUS, custom_keys::set_declared_status)
        .add(endpoints::CLAIM_KEY_ID, custom_keys::claim)
        .add(endpoints::EXPLAIN_ACCESS, identities::explain_access)
        .add(endpoints::LIST_USERS, identities::list_users)
        .add(endpoints::CREATE_USER, identities::create_user)
        .add(endpoints::DELETE_USER, identities::delete_user)
        .add(endpoints::LIST_USER_KEYS, identities::list_keys)
        .add(endpoints::CREATE_USER_KEY, identities::create_key)
        .add(endpoints::DELETE_USER_KEY, identities::delete_key)
        .add(endpoints::READ_RESOURCES, resources::read)
        .add(endpoints::CHANGE_RESOURCE, resources::change)
        .add(endpoints::SHOW_WITHDRAWN, withdrawn::show)
}

pub async fn create(
    State(cx): State<Context>,
    JsonBody(request): JsonBody<CreateAccount>,
) -> Result<(StatusCode, Json<CreatedAccount>), HttpError> {
    account::check_name(&request.name)?;
    account::check_email(&request.email)?;
    request.limits.validate()?;
    request.quota.validate().map_err(HttpError::bad_request)?;
    request.reserve.validate(&request.quota).map_err(HttpError::bad_request)?;
    placement::plan::validate_request(&request)?;
    if let Some(key) = &request.key {
        if key.user.is_some() || key.dry_run {
            return Err(HttpError::bad_request("the key of a new account can have neither `user` nor `dry_run`"));
        }
        key.validate().map_err(HttpError::bad_request)?;
    }
    cx.require_directory_not_on_hold().await?;

    let ReservedAccount { account, key, cell, quota } = placement::plan::reserve_account(&cx, &request).await?;
    let secret = secrets::generate_secret(&cx.env.rng);
    let first_key = NewKey { id: key.clone(), secret: PlaintextSecretKey { secret_access_key: secret.clone() } };
    let delivery = account_sync::deliver_account_state(
        &cx.directory,
        &cx.cell_admin,
        account,
        request.key.is_none().then_some(first_key),
    );
    let (delivery_result, endpoints) = tokio::join!(delivery, urls::for_account(&cx, account, &cell));
    if let Err(error) = delivery_result {
        return Err(abort_creation(&cx, account, error).await);
    }

    let (activation, key, secret) = match request.key {
        None => (Proposal::from(Command::ActivateAccount { account, key: key.clone() }), key, secret),
        Some(custom_key) => {
            let saved = set_first_key(&cx, account, &cell, custom_key).await?;
            let activation = CustomKeyCommand::ActivateWithCustomKey { account, unused_key: key };
            let secret = saved.secret_access_key.map(|secret| secret.0).unwrap_or_default();
            (Proposal::from(activation), saved.key.access_key_id, secret)
        }
    };

    if let Err(error) = cx.directory.propose(activation).await {
        let advice = format!(
            "if `bulkhead account show {account}` reports the account as active, create a key with `bulkhead key \
             create {account}`"
        );
        return Err(HttpError::outcome_unknown(format!(
            "{error}; {advice}; otherwise the account will be removed within two minutes"
        )));
    }

    crate::declarations::plan::begin_account(&cx, account).await;
    tracing::info!(%account, %cell, "account created");
    let created_account = CreatedAccount {
        account_id: account,
        canonical_id: account.canonical_id(),
        display_name: request.name,
        email: request.email,
        cell,
        access_key_id: key,
        secret_access_key: secret,
        quota,
        endpoints,
    };

    Ok((StatusCode::CREATED, Json(created_account)))
}

/// Gives a new account its custom root key. If that fails, removes the account at once, so that the request can be
/// repeated with the same email address.
async fn set_first_key(cx: &Context, account: AccountId, cell: &CellId, key: SetKey) -> Result<SavedKey, HttpError> {
    let result = custom_keys::set_in_cell(cx, account, cell, key).await;
    if result.is_err() {
        let removal = async {
            cx.directory.propose(Command::BeginDeleteAccount { account }).await?;
            account_sync::deliver_account_state(&cx.directory, &cx.cell_admin, account, None).await
        };
        if let Err(error) = removal.await {
            tracing::warn!(%account, %error, "the incomplete account will be removed in the background");
        }
    }
    result
}

/// Undoes a creation immediately if the cell has certainly not applied it. If a write may still reach the cell, the
/// controller undoes the creation later.
async fn abort_creation(cx: &Context, account: AccountId, error: CellError) -> HttpError {
    match &error {
        CellError::OutcomeUnknown { .. } | CellError::Directory(_) => {
            let message = format!(
                "{error}; the incomplete account will be removed within two minutes, or when its cell is reachable \
                 again. Retry then, or use another email address"
            );
            return HttpError::outcome_unknown(message);
        }
        CellError::Unreachable { .. }
        | CellError::TlsRejected { .. }
        | CellError::Rejected { .. }
        | CellError::AdminToken(_) => {}
    }

    if let Err(error) = cx.directory.propose(Command::BeginDeleteAccount { account }).await {
        tracing::warn!(%account, %error, "the incomplete account will be removed in the background");
    }

    cx.controller_wakeup.notify_waiters();
    // Do not return `unavailable`: the client would retry at another control plane node, which would report that the
    // email address is already in use.
    HttpError::execution_failed(format!("{error}; the incomplete account is being removed, so try again later"))
}

pub async fn show(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<Account> {
    let view = cx.directory.linearizable_view().await?;
    let record = read::account(&view, id)?.ok_or_else(|| plan::not_found_error(&view, id))?;
    let account = to_api_account(&view, id, record)?;
    Ok(Json(Account { endpoints: urls::for_account(&cx, id, &account.cell).await, ..account }))
}

async fn list_urls(cx: State<Context>, id: PathId<AccountId>) -> ApiResult<Vec<String>> {
    Ok(Json(show(cx, id).await?.0.endpoints))
}

/// Replaces the limits of an account, regardless of its cell's capacity. The limits are first stored in the directory.
/// If the cell does not confirm them now, the account controller sends them later.
pub async fn set_limits(
    State(cx): State<Context>,
    PathId(id): PathId<AccountId>,
    JsonBody(limits): JsonBody<AccountLimits>,
) -> ApiResult<Account> {
    limits.validate()?;
    apply_change(cx, id, Command::SetLimitsWithoutReserving { account: id, limits }).await
}

/// Replaces the quota of an account. As with limits, the quota is recorded before it is sent to the cell.
pub async fn set_quota(
    State(cx): State<Context>,
    PathId(id): PathId<AccountId>,
    JsonBody(quota): JsonBody<Quota>,
) -> ApiResult<Account> {
    quota.validate().map_err(HttpError::bad_request)?;
    apply_change(cx, id, Command::SetQuotaWithoutReserving { account: id, quota }).await
}

pub async fn suspend(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<Account> {
    apply_change(cx, id, Command::SetAccountState { account: id, to: AccountState::Suspended }).await
}

pub async fn resume(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<Account> {
    apply_change(cx, id, Command::SetAccountState { account: id, to: AccountState::Active }).await
}

/// Records a change, sends it to the account's cell, and returns the changed account.
async fn apply_change(cx: Context, id: AccountId, command: Command) -> ApiResult<Account> {
    // Reject changes until the directory has been compared with the cells. After a recovery, the account's version
    // numbers in the directory may be outdated, and the cell would then ignore the change.
    cx.require_directory_verified().await?;
    cx.directory.propose(command).await?;
    send_account_to_cell(&cx, id).await?;
    show(State(cx), PathId(id)).await
}

/// Sends the directory's current state of the account to its cell immediately. On failure, the error explains that the
/// controller will send it later.
pub async fn send_account_to_cell(cx: &Context, account: AccountId) -> Result<(), HttpError> {
    account_sync::deliver_account_state(&cx.directory, &cx.cell_admin, account, None).await.map_err(|error| {
        HttpError::outcome_unknown(format!(
            "{error}; the change is recorded and will be applied when the cell is reachable"
        ))
    })
}

pub async fn explain_placement(
    State(cx): State<Context>,
    PathId(id): PathId<AccountId>,
) -> ApiResult<PlacementExplanation> {
    let record = read::account(&cx.directory.linearizable_view().await?, id)?.ok_or(Rejection::NoSuchAccount(id))?;
    let record::Account { cell, allowed_regions: regions, anti_affinity_group, placement, .. } = record;
    Ok(Json(PlacementExplanation { account_id: id, cell, regions, anti_affinity_group, placement }))
}

pub async fn delete(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> Result<StatusCode, HttpError> {
    cx.require_directory_not_on_hold().await?;
    super::plan::unsent::check_no_unsent_writes(&cx, id).await?;
    super::plan::queues::check_no_queued_messages(&cx, id).await?;
    cx.directory.propose(Command::BeginDeleteAccount { account: id }).await?;
    match account_sync::deliver_account_state(&cx.directory, &cx.cell_admin, id, None).await {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(error @ CellError::Rejected { status: StatusCode::CONFLICT, .. }) => Err(error.into()),
        Err(error) => Err(HttpError::outcome_unknown(format!(
            "{error}; the deletion is recorded and will be finished in the background"
        ))),
    }
}

fn to_api_account(view: &dyn StateReader, id: AccountId, record: record::Account) -> Result<Account, StoreError> {
    let deletion = if record.state == AccountState::Deleted { super::read::soft_deletion(view, id)? } else { None };
    Ok(Account {
        account_id: id,
        canonical_id: id.canonical_id(),
        display_name: record.display_name,
        email: record.email,
        cell: record.cell,
        epoch: record.epoch,
        state: record.state,
        created_at: record.created_at,
        limits: record.limits,
        limits_applied: record.confirmed_limits_version == record.limits_version
            && record.confirmed_settings_version == record.settings_version,
        quota: record.quota,
        reserved: record.reserved.into(),
        regions: record.allowed_regions,
        anti_affinity_group: record.anti_affinity_group,
        bucket_count: record.bucket_count,
        undelete_deadline: deletion.map(|deletion| deletion.undelete_deadline),
        endpoints: Vec::new(),
    })
}
