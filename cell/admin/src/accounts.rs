//! Accounts and their access keys, which the control plane manages. It sends whole documents; the calls for single parts serve older control planes
//! and the load test.

use super::{Admin, error::AdminError};
use axum::{
    Json,
    body::Bytes,
    extract::{Path, State},
};
use bulkhead_cell_index::{
    command::{Command, SetAccount},
    format::{FORMAT_OF_DOCUMENTS, FORMAT_OF_RESERVATIONS},
    queue,
    record::{Account, Credential, LimitsRecord, Settings},
};
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::{
        cell::{AccountDocument, AccountUsage, PutAccount, PutKey, PutLimits, PutSettings},
        control_plane::{AccountState, Quota},
    },
};
use http::StatusCode;
use serde::de::DeserializeOwned;
use std::str::FromStr;

/// `PUT /admin/v1/accounts/{account}/document`
pub(super) async fn put_document(
    State(admin): State<Admin>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<StatusCode, AdminError> {
    let account = id(&account)?;
    let document: AccountDocument = json(&body)?;
    admin.needs_format(FORMAT_OF_DOCUMENTS)?;
    admin.execute(Command::SetAccount(Box::new(desired_state(&admin, account, document)?))).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn desired_state(
    admin: &Admin,
    account: AccountId,
    document: AccountDocument,
) -> Result<SetAccount, AdminError> {
    let limits = limits(document.limits())?;
    let settings = settings(admin, document.settings());
    let AccountDocument { state, display_name, email, epoch, new_key, deleted_keys, .. } = document;
    let new_key = new_key.map(|key| sealed(admin, account, &key.id, &key.secret).map(|sealed| (key.id, sealed)));
    let creates = state == AccountState::Creating;
    let record = Account { display_name, email, epoch };
    Ok(SetAccount { account, creates, record, limits, settings, new_key: new_key.transpose()?, deleted_keys })
}

/// `PUT /admin/v1/accounts/{account}`
pub(super) async fn put(
    State(admin): State<Admin>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<StatusCode, AdminError> {
    let account = id(&account)?;
    let PutAccount { display_name, email, epoch } = json(&body)?;
    admin.execute(Command::PutAccount { account, record: Account { display_name, email, epoch } }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /admin/v1/accounts/{account}`
pub(super) async fn show(
    State(admin): State<Admin>,
    Path(account): Path<String>,
) -> Result<Json<AccountUsage>, AdminError> {
    let account = id(&account)?;
    let view = admin.index.read(admin.deadline()).await?;
    let record = view.account(account)?.ok_or(AdminError::NotFound)?;
    let totals = view.account_totals(account)?;
    let LimitsRecord { limits, version } = view.account_limits(account)?;
    Ok(Json(AccountUsage {
        account,
        display_name: record.display_name,
        epoch: record.epoch,
        buckets: totals.buckets,
        objects: totals.usage.objects,
        bytes: totals.usage.bytes,
        limits: limits.over(&admin.account_limits),
        limits_version: version,
        messages: queue::usage::waiting(view.reader(), account)?,
    }))
}

/// `PUT /admin/v1/accounts/{account}/limits`
pub(super) async fn put_limits(
    State(admin): State<Admin>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<StatusCode, AdminError> {
    let account = id(&account)?;
    admin.execute(Command::PutLimits { account, limits: limits(json(&body)?)? }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `PUT /admin/v1/accounts/{account}/settings`
pub(super) async fn put_settings(
    State(admin): State<Admin>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<StatusCode, AdminError> {
    let account = id(&account)?;
    let settings = settings(&admin, json(&body)?);
    admin.execute(Command::PutSettings { account, settings }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `DELETE /admin/v1/accounts/{account}`
pub(super) async fn delete(State(admin): State<Admin>, Path(account): Path<String>) -> Result<StatusCode, AdminError> {
    admin.execute(Command::DeleteAccount { account: id(&account)? }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `PUT /admin/v1/accounts/{account}/keys/{key}`: encrypts the secret before it is stored.
pub(super) async fn put_key(
    State(admin): State<Admin>,
    Path((account, key)): Path<(String, String)>,
    body: Bytes,
) -> Result<StatusCode, AdminError> {
    let account: AccountId = id(&account)?;
    let key: AccessKeyId = id(&key)?;
    let credential = sealed(&admin, account, &key, &json(&body)?)?;
    admin.execute(Command::PutCredential { key, credential }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `DELETE /admin/v1/accounts/{account}/keys/{key}`
pub(super) async fn delete_key(
    State(admin): State<Admin>,
    Path((account, key)): Path<(String, String)>,
) -> Result<StatusCode, AdminError> {
    let account = id(&account)?;
    let key = id(&key)?;
    admin.execute(Command::DeleteCredential { key, account }).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn limits(PutLimits { limits, version }: PutLimits) -> Result<LimitsRecord, AdminError> {
    limits.validate().map_err(|error| AdminError::Invalid(error.to_string()))?;
    Ok(LimitsRecord { limits, version })
}

fn settings(admin: &Admin, put: PutSettings) -> Settings {
    let PutSettings { quota, suspended, purging, disabled_keys, reserved, version } = put;
    let Quota { bytes, objects, buckets } = quota;
    // A suspended account is open to the key of its purge.
    let suspended = suspended || purging;
    // A suspension must not wait until the last node of the cell has this build.
    let reserved = reserved.filter(|_| admin.index.replica().version() >= FORMAT_OF_RESERVATIONS);
    Settings { bytes, objects, buckets, suspended, disabled_keys, version, reserved }
}

fn sealed(admin: &Admin, account: AccountId, key: &AccessKeyId, put: &PutKey) -> Result<Credential, AdminError> {
    if put.secret_access_key.is_empty() {
        return Err(AdminError::Invalid("secret_access_key is empty".into()));
    }
    Ok(admin.cell_key.seal(&admin.env.rng, account, key, &put.secret_access_key))
}

/// Parses an identifier in a path.
pub(super) fn id<T: FromStr<Err: ToString>>(text: &str) -> Result<T, AdminError> {
    text.parse().map_err(|error: T::Err| AdminError::Invalid(error.to_string()))
}

/// Parses a body. The error does not repeat its content, which may include a secret.
pub(super) fn json<T: DeserializeOwned>(body: &[u8]) -> Result<T, AdminError> {
    serde_json::from_slice(body).map_err(|error| {
        let line = error.line();
        let column = error.column();
        let why = match error.classify() {
            serde_json::error::Category::Syntax | serde_json::error::Category::Eof => "is not JSON",
            serde_json::error::Category::Data | serde_json::error::Category::Io => "does not match the expected schema",
        };
        AdminError::Invalid(format!("the body {why} at line {line}, column {column}"))
    })
}
