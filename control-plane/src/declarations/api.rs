//! `/v1/declarations`: reads and updates the records of declarations.

use super::{
    command::DeclarationCommand,
    plan::{self, RecordFile},
    read,
    record::{DeclarationId, ProblemRecord},
};
use crate::{
    context::Context,
    directory::{self, record::fleet::RecoveryState},
    http::{
        error::{ApiResult, HttpError},
        extract::{JsonBody, PathId, QueryParams},
        routes::Routes,
    },
    limits::declarations::{DECLARATION_NAME_BYTES_MAX, PROBLEM_TEXT_BYTES_MAX, REPORTED_DIFFERENCES_MAX},
    upgrade,
};
use axum::{Json, extract::State};
use bulkhead_api::endpoints::declarations as endpoints;
use bulkhead_model::{
    AccountId,
    api::declarations::{AppliedItems, DeclarationStatus, UpdateAppliedItems},
};
use http::StatusCode;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScopeQuery {
    account: Option<AccountId>,
}

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::SHOW, show).add(endpoints::UPDATE, update).add(endpoints::SET_STATUS, set_status)
}

fn parse_id(name: String, ScopeQuery { account }: ScopeQuery) -> Result<DeclarationId, HttpError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if !(1..=DECLARATION_NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(HttpError::bad_request(format!(
            "the name of a declaration has 1 to {DECLARATION_NAME_BYTES_MAX} letters, digits and hyphens"
        )));
    }
    Ok(DeclarationId { account, name })
}

/// Where the records are.
enum Storage {
    Directory,
    File(RecordFile),
    /// Until an upgrade or a recovery has finished.
    Unavailable,
}

async fn storage(cx: &Context) -> Result<Storage, HttpError> {
    let fleet = directory::read::fleet(&cx.directory.linearizable_view().await?)?;
    if fleet.is_some_and(|fleet| fleet.recovery != RecoveryState::NotRecovering) {
        return Ok(Storage::Unavailable);
    }
    if let Some(file) = plan::record_file(cx).await? {
        return Ok(Storage::File(file));
    }
    Ok(if cx.directory.wait_for_gate(upgrade::DECLARATIONS).await { Storage::Directory } else { Storage::Unavailable })
}

async fn show(
    State(cx): State<Context>,
    PathId(name): PathId<String>,
    QueryParams(scope): QueryParams<ScopeQuery>,
) -> ApiResult<AppliedItems> {
    let id = parse_id(name, scope)?;
    let file_record = match storage(&cx).await? {
        Storage::Directory => None,
        Storage::File(file) => Some(file.items(&id)),
        Storage::Unavailable => return Ok(Json(AppliedItems::default())),
    };

    // An outdated directory would make old changes look new.
    cx.require_directory_verified().await?;
    let record = match file_record {
        Some(record) => record,
        None => read::items(&cx.directory.linearizable_view().await?, &id)?,
    };
    Ok(Json(AppliedItems { is_known: record.is_complete, is_writable: true, items: record.items }))
}

async fn update(
    State(cx): State<Context>,
    PathId(name): PathId<String>,
    QueryParams(scope): QueryParams<ScopeQuery>,
    JsonBody(UpdateAppliedItems { updates, has_more }): JsonBody<UpdateAppliedItems>,
) -> Result<StatusCode, HttpError> {
    let id = parse_id(name, scope)?;
    match storage(&cx).await? {
        Storage::Directory => cx.propose(DeclarationCommand::UpdateDeclaredItems { id, updates, has_more }).await?,
        Storage::File(file) => file.update_items(&cx, id, updates, has_more).await?,
        Storage::Unavailable => {
            return Err(HttpError::conflict(
                "a declaration cannot be recorded until the upgrade or the recovery has finished; see `bulkhead health`",
            ));
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn set_status(
    State(cx): State<Context>,
    PathId(name): PathId<String>,
    QueryParams(scope): QueryParams<ScopeQuery>,
    JsonBody(status): JsonBody<DeclarationStatus>,
) -> Result<StatusCode, HttpError> {
    let id = parse_id(name, scope)?;
    let problem = to_problem(&status);
    if let Some(file) = plan::record_file(&cx).await? {
        file.set_problem(&cx, id, problem).await?;
    } else if read::problem(&cx.directory.linearizable_view().await?, &id)? != problem {
        cx.directory.propose(DeclarationCommand::SetDeclarationProblem { id, problem }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

fn to_problem(DeclarationStatus { subject, differences, error, remedy }: &DeclarationStatus) -> Option<ProblemRecord> {
    let shorten = |text: &str| text[..text.floor_char_boundary(PROBLEM_TEXT_BYTES_MAX)].replace(char::is_control, " ");
    let mut parts = Vec::from_iter(error.iter().map(|error| format!("cannot be applied: {}", shorten(error))));
    parts.extend(differences.iter().take(REPORTED_DIFFERENCES_MAX).map(|difference| shorten(difference)));
    if differences.len() > REPORTED_DIFFERENCES_MAX {
        parts.push(format!("and {} more differences", differences.len() - REPORTED_DIFFERENCES_MAX));
    }

    let remedy = if error.is_some() { "remove the cause, or correct the declaration" } else { remedy };
    let problem = ProblemRecord { subject: shorten(subject), description: parts.join("; "), remedy: shorten(remedy) };
    (!parts.is_empty()).then_some(problem)
}
