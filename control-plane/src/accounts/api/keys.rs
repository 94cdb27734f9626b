//! `/v1/accounts/{account}/keys`: manages an account's root access keys. A new key is reserved, written into the cell,
//! and then activated. The secret appears only in the response that creates the key.
//!
//! A key that the directory does not record may be a custom key, so calls for it are passed to the account's cell.

use super::custom_keys;
use crate::{
    accounts::plan::account_sync,
    context::Context,
    directory::{
        command::{Command, Rejection},
        read,
        record::KeyState,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{self, PathId},
    },
    secrets,
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::{AccessKeyInfo, CreatedKey, KeyOwner};
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::cell::{CUSTOM_KEYS, NewKey, PlaintextSecretKey, USERS},
};
use http::StatusCode;

pub async fn create(
    State(cx): State<Context>,
    PathId(account): PathId<AccountId>,
) -> Result<(StatusCode, Json<CreatedKey>), HttpError> {
    let created_key = create_key(&cx, account).await?;
    Ok((StatusCode::CREATED, Json(created_key)))
}

/// Creates a key that replaces another. The old key is disabled once the new one works; an operator can enable it
/// again.
pub async fn rotate(
    State(cx): State<Context>,
    Path((account, key)): Path<(String, String)>,
) -> Result<(StatusCode, Json<CreatedKey>), HttpError> {
    let account: AccountId = extract::parse_id(&account)?;
    let key: AccessKeyId = extract::parse_id(&key)?;
    let record = read::access_key(&cx.directory.linearizable_view().await?, &key)?;
    if record.is_none() && (key.is_reserved() || !key.has_standard_form()) {
        return Err(HttpError::bad_request(format!(
            "only generated root keys can be rotated; give key {key} a new secret with `bulkhead key create --replace`"
        )));
    }
    if record.is_none_or(|record| record.account != account || record.state != KeyState::Active) {
        return Err(Rejection::NoSuchKey { account, key }.into());
    }

    let mut created_key = create_key(&cx, account).await?;
    // The response must carry the new secret even if disabling the old key fails.
    if let Err(error) =
        cx.directory.propose(Command::SetKeyDisabled { account, key: key.clone(), disabled: true }).await
    {
        created_key.old_key_error =
            Some(format!("{key} may still be enabled: {error}. Run `bulkhead key disable {account} {key}`"));
    } else if super::send_account_to_cell(&cx, account).await.is_err() {
        created_key.old_key_error = Some(format!("{key} remains valid until its cell is reachable and disables it"));
    }

    Ok((StatusCode::CREATED, Json(created_key)))
}

/// Finds the owner of a key. A root key is looked up in the directory (the control plane's database). A user's key id
/// embeds its account id, and a custom key's id is claimed by its account, so that account's cell is queried.
pub async fn find(State(cx): State<Context>, PathId(id): PathId<AccessKeyId>) -> ApiResult<KeyOwner> {
    let not_found = || HttpError::not_found(format!("access key {id} not found"));
    let view = cx.directory.linearizable_view().await?;
    let record = read::access_key(&view, &id)?;
    let claimant = read::key_claims::claim(&view, &id.routing_id())?.map(|claim| claim.account);
    let account_id = record.as_ref().map(|record| record.account).or(claimant).or_else(|| id.embedded_account_id());
    let account_id = account_id.ok_or_else(not_found)?;
    let embedded_account_id = read::account(&view, account_id)?.ok_or_else(not_found)?;
    drop(view);

    let (user, disabled) = match record {
        Some(record) => (None, record.disabled),
        None => {
            let cell = &embedded_account_id.cell;
            let listed_keys = cx.cell_admin.get(cell, CUSTOM_KEYS.with_ids(&account_id)).await?;
            if let Some(key) = listed_keys.into_iter().find(|key| key.access_key_id == id || key.stored_id == id) {
                (key.user, key.disabled)
            } else {
                let users = cx.cell_admin.get(cell, USERS.with_ids(&account_id)).await?;
                let mut keys = users.iter().flat_map(|user| user.keys.iter().map(move |key| (user, key)));
                let (user, key) = keys.find(|(_, key)| key.access_key_id == id).ok_or_else(not_found)?;
                (Some(user.name.clone()), key.disabled)
            }
        }
    };

    let display_name = embedded_account_id.display_name;
    let email = embedded_account_id.email;
    Ok(Json(KeyOwner { access_key_id: id, account_id, display_name, email, user, disabled }))
}

pub async fn disable(state: State<Context>, path: Path<(String, String)>) -> ApiResult<Vec<AccessKeyInfo>> {
    set_disabled(state, path, true).await
}

pub async fn enable(state: State<Context>, path: Path<(String, String)>) -> ApiResult<Vec<AccessKeyInfo>> {
    set_disabled(state, path, false).await
}

async fn set_disabled(
    State(cx): State<Context>,
    Path((account_id, key)): Path<(String, String)>,
    disabled: bool,
) -> ApiResult<Vec<AccessKeyInfo>> {
    let account: AccountId = extract::parse_id(&account_id)?;
    let key: AccessKeyId = extract::parse_id(&key)?;
    if is_generated_root_key(&cx, &key).await? {
        cx.directory.propose(Command::SetKeyDisabled { account, key, disabled }).await?;
        super::send_account_to_cell(&cx, account).await?;
    } else {
        custom_keys::set_disabled_or_delete(&cx, account, key, Some(disabled)).await?;
    }
    list(State(cx), PathId(account)).await
}

async fn is_generated_root_key(cx: &Context, key: &AccessKeyId) -> Result<bool, HttpError> {
    Ok(read::access_key(&cx.directory.linearizable_view().await?, key)?.is_some())
}

async fn create_key(cx: &Context, account: AccountId) -> Result<CreatedKey, HttpError> {
    let key = secrets::generate_access_key_id(&cx.env.rng);
    let secret = secrets::generate_secret(&cx.env.rng);
    cx.directory.propose(Command::CreateKey { account, key: key.clone() }).await?;

    let new_key = NewKey { id: key.clone(), secret: PlaintextSecretKey { secret_access_key: secret.clone() } };
    if let Err(error) = account_sync::deliver_account_state(&cx.directory, &cx.cell_admin, account, Some(new_key)).await
    {
        let message = format!("{error}; the incomplete key will be removed within two minutes, so create another key");
        return Err(HttpError::outcome_unknown(message));
    }

    cx.directory.propose(Command::ActivateKey { key: key.clone() }).await?;
    tracing::info!(%account, %key, "access key created");
    Ok(CreatedKey { account_id: account, access_key_id: key, secret_access_key: secret, old_key_error: None })
}

pub async fn list(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> ApiResult<Vec<AccessKeyInfo>> {
    let view = cx.directory.linearizable_view().await?;
    let account = read::account(&view, id)?.ok_or(Rejection::NoSuchAccount(id))?;
    let mut keys = Vec::new();
    for access_key_id in account.keys {
        let record = read::access_key(&view, &access_key_id)?;
        if let Some(record) = record.filter(|record| record.state == KeyState::Active) {
            let created_at = record.created_at;
            let disabled = record.disabled;
            keys.push(AccessKeyInfo {
                access_key_id,
                account_id: id,
                created_at,
                disabled,
                expires_at: None,
                has_policy: false,
                name: None,
            });
        }
    }
    drop(view);

    for key in custom_keys::root_keys(&cx, id, &account.cell).await? {
        keys.push(AccessKeyInfo {
            access_key_id: key.access_key_id,
            account_id: id,
            created_at: key.created_at,
            disabled: key.disabled,
            expires_at: key.expires_at,
            has_policy: key.policy.is_some(),
            name: key.name,
        });
    }

    Ok(Json(keys))
}

pub async fn delete(
    State(cx): State<Context>,
    Path((account, key)): Path<(String, String)>,
) -> Result<StatusCode, HttpError> {
    let account: AccountId = extract::parse_id(&account)?;
    let key: AccessKeyId = extract::parse_id(&key)?;
    if !is_generated_root_key(&cx, &key).await? {
        return custom_keys::set_disabled_or_delete(&cx, account, key, None).await.map(|()| StatusCode::NO_CONTENT);
    }

    cx.directory.propose(Command::BeginDeleteKey { account, key }).await?;
    match account_sync::deliver_account_state(&cx.directory, &cx.cell_admin, account, None).await {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(error) => Err(HttpError::outcome_unknown(format!(
            "{error}; the deletion is recorded and will be finished in the background"
        ))),
    }
}
