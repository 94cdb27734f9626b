//! `/v1/accounts/{account}/custom-keys` and `/v1/key-claims`: [custom keys](bulkhead_model::api::custom_keys). The
//! account's cell makes every change, and claims the key's id with a call of its own.

use super::identities::{cell_error_to_http, record_audit_entry, resolve_account_cell};
use crate::{
    accounts::plan::{key_claims::KeyClaims, restrictions},
    cell_client::CellError,
    context::Context,
    directory::{command::Rejection, read},
    http::{
        error::{ApiResult, HttpError},
        extract::JsonBody,
    },
    limits::UNCLAIMED_KEYS_TIMEOUT,
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId,
    api::{
        cell::CUSTOM_KEYS,
        custom_keys::{ClaimKeyId, CustomKey, CustomKeyChange, DeclaredKeyStatus, KeyOutcome, SavedKey, SetKey},
    },
};
use http::StatusCode;

pub async fn list(State(cx): State<Context>, Path(account): Path<String>) -> ApiResult<Vec<CustomKey>> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    cx.cell_admin.get(&cell, CUSTOM_KEYS.with_ids(&account)).await.map(Json).map_err(cell_error_to_http)
}

/// Returns the custom keys of the root user. If the account has no claims, none of them can be in use, so the result
/// is empty while its cell is down. An operator can then still list and disable the generated keys.
pub async fn root_keys(cx: &Context, account: AccountId, cell: &CellId) -> Result<Vec<CustomKey>, HttpError> {
    let has_claims = !read::key_claims::of_account(&cx.directory.local_view(), account)?.is_empty();
    let request = cx.cell_admin.get(cell, CUSTOM_KEYS.with_ids(&account));
    let mut keys = if has_claims {
        request.await.map_err(cell_error_to_http)?
    } else {
        tokio::time::timeout(UNCLAIMED_KEYS_TIMEOUT, request).await.ok().and_then(Result::ok).unwrap_or_default()
    };
    keys.retain(|key| key.user.is_none());
    Ok(keys)
}

pub async fn set(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(request): JsonBody<SetKey>,
) -> ApiResult<SavedKey> {
    request.validate().map_err(HttpError::bad_request)?;
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    Ok(Json(set_in_cell(&cx, account, &cell, request).await?))
}

pub async fn set_in_cell(
    cx: &Context,
    account: AccountId,
    cell: &CellId,
    request: SetKey,
) -> Result<SavedKey, HttpError> {
    let is_dry_run = request.dry_run;
    let response = cx.cell_admin.change_custom_key(cell, account, CustomKeyChange::Set(Box::new(request))).await;
    let saved = response.map_err(cell_error_to_http)?;
    let saved = saved.ok_or_else(|| HttpError::execution_failed("the cell did not return the key"))?;
    if is_dry_run || saved.outcome == KeyOutcome::Unchanged {
        return Ok(saved);
    }

    // If the caller's token turns out to have been revoked, a recovery uses the stored id in this entry to disable the
    // key.
    let CustomKey { stored_id, access_key_id, user, .. } = &saved.key;
    let user = user.as_deref().unwrap_or("(root)");
    let target = format!("key {stored_id} of user {user} with id {access_key_id} of account {account}");
    record_audit_entry(cx, "SetCustomKey", target).await;

    if saved.outcome == KeyOutcome::Changed {
        record_revocation(cx, account, cell).await?;
    }
    Ok(saved)
}

/// Disables or enables a custom key of the account or of one of its users, or deletes it if `disabled` is `None`.
pub async fn set_disabled_or_delete(
    cx: &Context,
    account: AccountId,
    id: AccessKeyId,
    disabled: Option<bool>,
) -> Result<(), HttpError> {
    let record = read::account(&cx.directory.linearizable_view().await?, account)?;
    let no_such_key = || Rejection::NoSuchKey { account, key: id.clone() };
    let cell = record.ok_or_else(no_such_key)?.cell;
    let (action, change) = match disabled {
        Some(true) => ("DisableCustomKey", CustomKeyChange::SetDisabled { id: id.clone(), disabled: true }),
        Some(false) => ("EnableCustomKey", CustomKeyChange::SetDisabled { id: id.clone(), disabled: false }),
        None => ("DeleteCustomKey", CustomKeyChange::Delete { id: id.clone() }),
    };

    match cx.cell_admin.change_custom_key(&cell, account, change).await {
        Ok(_) => {}
        Err(CellError::Rejected { status: StatusCode::NOT_FOUND, .. }) => return Err(no_such_key().into()),
        Err(error) => return Err(cell_error_to_http(error)),
    }

    record_audit_entry(cx, action, format!("access key {id} of account {account}")).await;
    record_revocation(cx, account, &cell).await
}

pub async fn set_declared_status(
    State(cx): State<Context>,
    Path(account): Path<String>,
    JsonBody(status): JsonBody<DeclaredKeyStatus>,
) -> Result<StatusCode, HttpError> {
    let (account, cell) = resolve_account_cell(&cx, &account).await?;
    let action = if status.disabled { "DisableCustomKey" } else { "EnableCustomKey" };
    let target = format!("access key {} of account {account}", status.access_key_id);
    let change = CustomKeyChange::SetDeclaredStatus(status);
    cx.cell_admin.change_custom_key(&cell, account, change).await.map_err(cell_error_to_http)?;

    record_audit_entry(&cx, action, target).await;
    record_revocation(&cx, account, &cell).await.map(|()| StatusCode::NO_CONTENT)
}

/// Copies the cell's new restrictions to the directory, so that they survive the loss of the cell.
async fn record_revocation(cx: &Context, account: AccountId, cell: &CellId) -> Result<(), HttpError> {
    restrictions::synchronize(&cx.directory, &cx.cell_admin, account, cell).await.map_err(|error| {
        HttpError::execution_failed(format!(
            "the change is recorded and in effect, but only in cell {cell} so far: {error}; repeat it if the account \
             has to fail over"
        ))
    })
}

pub async fn claim(
    State(cx): State<Context>,
    JsonBody(ClaimKeyId { account, access_key_id: id }): JsonBody<ClaimKeyId>,
) -> Result<StatusCode, HttpError> {
    if id.is_reserved() && id.embedded_account_id() != Some(account) {
        return Err(HttpError::bad_request(format!("the access key id {id} has a form that is reserved")));
    }
    crate::http::machines::require_account(&cx.directory, account).await?;

    // While the directory is on hold, it may lack claims. An account can still change the keys that it has claimed.
    let key_claims = KeyClaims::new(&cx);
    let existing = read::key_claims::claim(&cx.directory.linearizable_view().await?, &id.routing_id())?;
    if existing.is_some_and(|existing| existing.account == account) {
        cx.require_directory_verified().await?;
    } else {
        cx.require_directory_not_on_hold().await?;
        key_claims.limit_claims(account).await.map_err(claim_error)?;
    }

    if key_claims.claim(account, &id).await.map_err(claim_error)? {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(Rejection::KeyIdTaken.into())
    }
}

/// A cell's rejection is not passed on, because a conflict would tell the caller that the id is taken.
fn claim_error(error: CellError) -> HttpError {
    match error {
        CellError::Directory(error) => error.into(),
        other => HttpError::unavailable(format!("cannot check whether the id is still in use: {other}")),
    }
}
