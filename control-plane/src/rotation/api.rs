//! `/v1/secrets`: lists and rotates the fleet's secrets. Also rekeys accounts.

use super::{command::UpdateSecrets, plan, saved_key};
use crate::{
    accounts::plan::restrictions::{import_from_cell, synchronize},
    context::Context,
    directory::{
        command::{Command, Rejection},
        read,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{JsonBody, PathId},
        routes::Routes,
    },
};
use axum::{Json, extract::State};
use bulkhead_api::endpoints::rotation::{self as endpoints, RotateSecrets, SavedBackupKey, SavedRecoveryFile, Secrets};
use bulkhead_model::{AccountId, api::cell::REKEY_ACCOUNT};
use http::StatusCode;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::LIST, list)
        .add(endpoints::ROTATE, rotate)
        .add(endpoints::CONFIRM_RECOVERY_FILE, confirm_recovery_file)
        .add(endpoints::CONFIRM_BACKUP_KEY, confirm_backup_key)
        .add(endpoints::REKEY_ACCOUNT, rekey_account)
}

async fn list(State(cx): State<Context>) -> ApiResult<Secrets> {
    Ok(Json(plan::describe(&cx, &cx.directory.linearizable_view().await?)?))
}

async fn rotate(
    State(cx): State<Context>,
    JsonBody(RotateSecrets { names }): JsonBody<RotateSecrets>,
) -> Result<(StatusCode, Json<Secrets>), HttpError> {
    if names.is_empty() {
        return Err(HttpError::bad_request("names must list at least one secret"));
    }

    cx.require_directory_not_on_hold().await?;
    plan::start(&cx, names.into_iter().collect()).await?;
    Ok((StatusCode::ACCEPTED, list(State(cx)).await?))
}

async fn confirm_recovery_file(
    State(cx): State<Context>,
    JsonBody(SavedRecoveryFile { revision }): JsonBody<SavedRecoveryFile>,
) -> Result<StatusCode, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let mut history = read::secrets::history(&view)?;
    if history.revision != revision || read::secrets::rotation(&view)?.is_some() {
        return Err(HttpError::conflict(
            "secrets are being rotated; save the recovery file again when that has finished",
        ));
    }
    drop(view);

    if std::mem::take(&mut history.is_recovery_file_outdated) {
        cx.directory.propose(UpdateSecrets { history, rotation: None }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn confirm_backup_key(
    State(cx): State<Context>,
    JsonBody(SavedBackupKey { digest }): JsonBody<SavedBackupKey>,
) -> ApiResult<Secrets> {
    cx.require_directory_verified().await?;
    saved_key::confirm(&cx, digest).await?;
    list(State(cx)).await
}

async fn rekey_account(State(cx): State<Context>, PathId(id): PathId<AccountId>) -> Result<StatusCode, HttpError> {
    cx.require_directory_not_on_hold().await?;
    let cell = read::account(&cx.directory.linearizable_view().await?, id)?.ok_or(Rejection::NoSuchAccount(id))?.cell;
    // The cell must know all earlier rekeys, so that this one is ordered after them.
    synchronize(&cx.directory, &cx.cell_admin, id, &cell).await?;
    cx.cell_admin.call(&cell, REKEY_ACCOUNT.with_ids(&id), &()).await?;
    // Once the directory has the revocation, it holds even if the cell is lost.
    import_from_cell(&cx.directory, &cx.cell_admin, id, &cell, false).await?;

    cx.directory
        .propose(Command::RecordAuditEntry { action: "RekeyAccount".into(), target: format!("account {id}") })
        .await?;
    Ok(StatusCode::NO_CONTENT)
}
