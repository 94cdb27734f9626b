//! `/v1/accounts/{account}/keys`. A key is reserved, written into the cell, then activated. Only the response to its creation has the secret.

use crate::{
    accounts::plan::deliver,
    context::Context,
    directory::{
        command::{Command, Refusal},
        read,
        record::KeyState,
    },
    http::{
        error::{Failure, Reply},
        extract::{self, Id},
    },
    secrets,
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::{CreatedKey, Key, KeyOwner};
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::cell::{NewKey, PutKey},
};
use http::StatusCode;

pub async fn create(
    State(cx): State<Context>,
    Id(account): Id<AccountId>,
) -> Result<(StatusCode, Json<CreatedKey>), Failure> {
    let created = another(&cx, account).await?;
    Ok((StatusCode::CREATED, Json(created)))
}

/// Creates a key that replaces another. The old key is disabled once the new one works, and may be enabled again.
pub async fn rotate(
    State(cx): State<Context>,
    Path((account, key)): Path<(String, String)>,
) -> Result<(StatusCode, Json<CreatedKey>), Failure> {
    let account: AccountId = extract::id(&account)?;
    let key: AccessKeyId = extract::id(&key)?;
    let known = read::key(&cx.directory.view().await?, &key)?;
    if known.is_none_or(|known| known.account != account || known.state != KeyState::Active) {
        return Err(Refusal::NoSuchKey { account, key }.into());
    }
    let mut created = another(&cx, account).await?;
    // The response must carry the new secret even if disabling the old key fails.
    if let Err(error) = cx.directory.propose(Command::SwitchKey { account, key: key.clone(), disabled: true }).await {
        created.not_disabled =
            Some(format!("{key} may still be enabled: {error}. Run `bulkhead key disable {account} {key}`"));
    } else if super::settle(&cx, account).await.is_err() {
        created.not_disabled = Some(format!("{key} remains valid until its cell is reachable and disables it"));
    }
    Ok((StatusCode::CREATED, Json(created)))
}

/// Finds the owner of a key: by the directory, or by the account in the id of a user's key.
pub async fn find(State(cx): State<Context>, Id(id): Id<AccessKeyId>) -> Reply<KeyOwner> {
    let unknown = || Failure::not_found(format!("access key {id} not found"));
    let view = cx.directory.view().await?;
    let known = read::key(&view, &id)?;
    let account_id = known.as_ref().map(|known| known.account).or_else(|| id.account()).ok_or_else(unknown)?;
    let account = read::account(&view, account_id)?.ok_or_else(unknown)?;
    drop(view);
    let (user, disabled) = match known {
        Some(known) => (None, known.disabled),
        None => {
            let users = cx.cells.users(&account.cell, account_id).await?;
            let mut keys = users.iter().flat_map(|user| user.keys.iter().map(move |key| (user, key)));
            let (user, key) = keys.find(|(_, key)| key.access_key_id == id).ok_or_else(unknown)?;
            (Some(user.name.clone()), key.disabled)
        }
    };
    let display_name = account.display_name;
    let email = account.email;
    Ok(Json(KeyOwner { access_key_id: id, account_id, display_name, email, user, disabled }))
}

pub async fn disable(state: State<Context>, path: Path<(String, String)>) -> Reply<Vec<Key>> {
    switch(state, path, true).await
}

pub async fn enable(state: State<Context>, path: Path<(String, String)>) -> Reply<Vec<Key>> {
    switch(state, path, false).await
}

async fn switch(State(cx): State<Context>, Path((of, key)): Path<(String, String)>, disabled: bool) -> Reply<Vec<Key>> {
    let account: AccountId = extract::id(&of)?;
    let key: AccessKeyId = extract::id(&key)?;
    cx.directory.propose(Command::SwitchKey { account, key, disabled }).await?;
    super::settle(&cx, account).await?;
    list(State(cx), Id(account)).await
}

async fn another(cx: &Context, account: AccountId) -> Result<CreatedKey, Failure> {
    let key = secrets::access_key_id(&cx.env.rng);
    let secret = secrets::secret(&cx.env.rng);
    cx.directory.propose(Command::CreateKey { account, key: key.clone() }).await?;
    let new = NewKey { id: key.clone(), secret: PutKey { secret_access_key: secret.clone() } };
    if let Err(error) = deliver::deliver(&cx.directory, &cx.cells, account, Some(new)).await {
        let message = format!("{error}; the incomplete key will be removed within two minutes, so create another key");
        return Err(Failure::unknown(message));
    }
    cx.directory.propose(Command::ActivateKey { key: key.clone() }).await?;
    tracing::info!(%account, %key, "access key created");
    Ok(CreatedKey { account_id: account, access_key_id: key, secret_access_key: secret, not_disabled: None })
}

pub async fn list(State(cx): State<Context>, Id(id): Id<AccountId>) -> Reply<Vec<Key>> {
    let view = cx.directory.view().await?;
    let account = read::account(&view, id)?.ok_or(Refusal::NoSuchAccount(id))?;
    let mut shown = Vec::new();
    for access_key_id in account.keys {
        let record = read::key(&view, &access_key_id)?;
        if let Some(record) = record.filter(|record| record.state == KeyState::Active) {
            let created_at = record.created;
            let disabled = record.disabled;
            shown.push(Key { access_key_id, account_id: id, created_at, disabled });
        }
    }
    Ok(Json(shown))
}

pub async fn delete(
    State(cx): State<Context>,
    Path((account, key)): Path<(String, String)>,
) -> Result<StatusCode, Failure> {
    let account: AccountId = extract::id(&account)?;
    let key: AccessKeyId = extract::id(&key)?;
    cx.directory.propose(Command::BeginDeleteKey { account, key }).await?;
    match deliver::deliver(&cx.directory, &cx.cells, account, None).await {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(error) => {
            Err(Failure::unknown(format!("{error}; the deletion is recorded and will be finished in the background")))
        }
    }
}
