//! The fleet that the cell belongs to, and what it holds for that fleet's directory.

use super::{
    Admin,
    accounts::{id, json},
    error::AdminError,
};
use axum::{
    Json,
    body::Bytes,
    extract::{Query, Request, State},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use bulkhead_cell_index::{
    cell_recovery,
    command::{Command, Refusal},
    format, holdings, recovery,
};
use bulkhead_model::{
    AccountId,
    api::cell::{
        HELD_ACCOUNTS_PER_ANSWER, HELD_BUCKETS_PER_ANSWER, HeldAccount, HeldBucket, HeldConfiguration, HeldCopy,
        JoinFleet, LargeAccount,
    },
    headers,
    holdings::HoldingsSum,
    tombstone::Tombstone,
};
use bulkhead_replica::ReadError;
use http::StatusCode;
use serde::Deserialize;

/// `PUT /admin/v1/fleet`
pub(super) async fn join(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let JoinFleet { fleet } = json(&body)?;
    admin.execute(Command::JoinFleet { fleet }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `PUT /admin/v1/fleet/notes`
pub(super) async fn put_notes(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    admin.needs_format(format::V14)?;
    admin.execute(Command::PutFleetNotes(json(&body)?)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The page of a list: what comes after this account or name.
#[derive(Deserialize)]
pub(super) struct After {
    pub after: Option<String>,
}

/// `GET /admin/v1/holdings`
pub(super) async fn sum(State(admin): State<Admin>) -> Result<Json<HoldingsSum>, AdminError> {
    let read = admin.query(|view| Ok((holdings::sum(view.reader())?, cell_recovery::latest(view.reader())?)));
    let (sum, recovery) = read.await?;
    // The directory would take over keys and buckets whose deletion the index has lost.
    if recovery.is_some_and(|recovery| !recovery.is_finished) {
        return Err(ReadError("the cell's recovery has not finished".into()).into());
    }
    Ok(Json(sum))
}

/// `GET /admin/v1/holdings/accounts`
pub(super) async fn accounts(
    State(admin): State<Admin>,
    Query(After { after }): Query<After>,
) -> Result<Json<Vec<HeldAccount>>, AdminError> {
    let after: Option<AccountId> = after.map(|after| id(&after)).transpose()?;
    let default = admin.reserved.default;
    let read = admin.query(move |view| holdings::accounts(view.reader(), &default, after, HELD_ACCOUNTS_PER_ANSWER));
    Ok(Json(read.await?))
}

/// `GET /admin/v1/holdings/buckets`
pub(super) async fn buckets(
    State(admin): State<Admin>,
    Query(After { after }): Query<After>,
) -> Result<Json<Vec<HeldBucket>>, AdminError> {
    let after = after.unwrap_or_default();
    let read = admin.query(move |view| holdings::buckets(view.reader(), &after, HELD_BUCKETS_PER_ANSWER));
    Ok(Json(read.await?))
}

/// `GET /admin/v1/holdings/copies`
pub(super) async fn copies(
    State(admin): State<Admin>,
    Query(After { after }): Query<After>,
) -> Result<Json<Vec<HeldCopy>>, AdminError> {
    let after: Option<AccountId> = after.map(|after| id(&after)).transpose()?;
    let default = admin.reserved.default;
    let read = admin.query(move |view| recovery::copies(view.reader(), &default, after, HELD_ACCOUNTS_PER_ANSWER));
    Ok(Json(read.await?))
}

/// `GET /admin/v1/holdings/tombstones`
pub(super) async fn tombstones(
    State(admin): State<Admin>,
    Query(After { after }): Query<After>,
) -> Result<Json<Vec<Tombstone>>, AdminError> {
    let after = after.unwrap_or_default();
    Ok(Json(admin.query(move |view| recovery::tombstones(view.reader(), &after, HELD_BUCKETS_PER_ANSWER)).await?))
}

/// `GET /admin/v1/holdings/configuration`
pub(super) async fn configuration(State(admin): State<Admin>) -> Result<Json<HeldConfiguration>, AdminError> {
    Ok(Json(admin.query(|view| recovery::configuration(view.reader())).await?))
}

/// `GET /admin/v1/holdings/largest`
pub(super) async fn largest(State(admin): State<Admin>) -> Result<Json<Vec<LargeAccount>>, AdminError> {
    Ok(Json(admin.query(|view| holdings::largest(view.reader(), bulkhead_cell_limits::moves::LARGEST_MAX)).await?))
}

/// Middleware: refuses calls of another fleet's control plane, which would change or delete accounts that are not its own. A call that names no
/// fleet comes from an operator, a load test or an older build.
pub(super) async fn check(State(admin): State<Admin>, request: Request, next: Next) -> Response {
    let named =
        request.headers().get(headers::FLEET).map(|value| value.to_str().ok().and_then(|text| text.parse().ok()));
    let own = match admin.index.local().fleet() {
        Ok(own) => own,
        Err(error) => return AdminError::from(error).into_response(),
    };
    match (named, own) {
        (Some(named), Some(own)) if named != Some(own) => {
            AdminError::from(Refusal::OtherFleet { fleet: own }).into_response()
        }
        (Some(_) | None, _) => next.run(request).await,
    }
}
