//! Admin calls that join the cell to a fleet and report the cell's holdings (its accounts, keys and bucket names) to
//! the fleet's directory.

use super::{
    Admin,
    accounts::{parse_id, parse_json},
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
    command::{Command, Rejection},
    format, holdings, recovery,
};
use bulkhead_model::{
    AccountId,
    api::cell::{
        HELD_ACCOUNTS_PER_RESPONSE, HELD_BUCKETS_PER_RESPONSE, HeldAccount, HeldBucket, HeldConfiguration, HeldCopy,
        JoinFleet, LargeAccount,
    },
    headers,
    holdings::HoldingsSum,
    tombstone::Tombstone,
};
use bulkhead_raft_store::ReadError;
use http::StatusCode;
use serde::Deserialize;

/// `PUT /admin/v1/fleet`
pub(super) async fn join(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let JoinFleet { fleet } = parse_json(&body)?;
    admin.execute(Command::JoinFleet { fleet }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `PUT /admin/v1/fleet/notes`
pub(super) async fn put_notes(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    admin.require_format(format::V14)?;
    admin.execute(Command::PutFleetNotes(parse_json(&body)?)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Query parameters of a paged list. The page starts after this account or name.
#[derive(Deserialize)]
pub(super) struct PageQuery {
    pub after: Option<String>,
}

/// `GET /admin/v1/holdings`
pub(super) async fn holdings_summary(State(admin): State<Admin>) -> Result<Json<HoldingsSum>, AdminError> {
    let read_future =
        admin.query(|view| Ok((holdings::sum(view.reader())?, cell_recovery::latest_recovery(view.reader())?)));
    let (summary, recovery) = read_future.await?;

    // Fail until the cell's recovery has finished. The recovered index may have lost deletions, and the directory would
    // otherwise adopt the deleted keys and buckets.
    if recovery.is_some_and(|recovery| !recovery.is_finished) {
        return Err(ReadError("the cell's recovery has not finished".into()).into());
    }
    Ok(Json(summary))
}

/// `GET /admin/v1/holdings/accounts`
pub(super) async fn list_accounts(
    State(admin): State<Admin>,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Json<Vec<HeldAccount>>, AdminError> {
    let after: Option<AccountId> = after.map(|after| parse_id(&after)).transpose()?;
    let default_quota = admin.reserved_capacity.default_quota;
    let read_future =
        admin.query(move |view| holdings::accounts(view.reader(), &default_quota, after, HELD_ACCOUNTS_PER_RESPONSE));
    Ok(Json(read_future.await?))
}

/// `GET /admin/v1/holdings/buckets`
pub(super) async fn list_buckets(
    State(admin): State<Admin>,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Json<Vec<HeldBucket>>, AdminError> {
    let after = after.unwrap_or_default();
    let read_future = admin.query(move |view| holdings::buckets(view.reader(), &after, HELD_BUCKETS_PER_RESPONSE));
    Ok(Json(read_future.await?))
}

/// `GET /admin/v1/holdings/copies`
pub(super) async fn list_copies(
    State(admin): State<Admin>,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Json<Vec<HeldCopy>>, AdminError> {
    let after: Option<AccountId> = after.map(|after| parse_id(&after)).transpose()?;
    let default_quota = admin.reserved_capacity.default_quota;
    let read_future =
        admin.query(move |view| recovery::copies(view.reader(), &default_quota, after, HELD_ACCOUNTS_PER_RESPONSE));
    Ok(Json(read_future.await?))
}

/// `GET /admin/v1/holdings/tombstones`
pub(super) async fn list_tombstones(
    State(admin): State<Admin>,
    Query(PageQuery { after }): Query<PageQuery>,
) -> Result<Json<Vec<Tombstone>>, AdminError> {
    let after = after.unwrap_or_default();
    Ok(Json(admin.query(move |view| recovery::tombstones(view.reader(), &after, HELD_BUCKETS_PER_RESPONSE)).await?))
}

/// `GET /admin/v1/holdings/configuration`
pub(super) async fn get_configuration(State(admin): State<Admin>) -> Result<Json<HeldConfiguration>, AdminError> {
    Ok(Json(admin.query(|view| recovery::configuration(view.reader())).await?))
}

/// `GET /admin/v1/holdings/largest`
pub(super) async fn list_largest_accounts(State(admin): State<Admin>) -> Result<Json<Vec<LargeAccount>>, AdminError> {
    Ok(Json(
        admin.query(|view| holdings::largest(view.reader(), bulkhead_cell_limits::moves::LARGEST_ACCOUNTS_MAX)).await?,
    ))
}

/// Middleware that rejects calls from another fleet's control plane, which would change or delete accounts that it does
/// not own. A call without a fleet header comes from an operator, a load test or an older build.
pub(super) async fn reject_other_fleets(State(admin): State<Admin>, request: Request, next: Next) -> Response {
    let caller_fleet =
        request.headers().get(headers::FLEET).map(|value| value.to_str().ok().and_then(|text| text.parse().ok()));
    let own_fleet = match admin.index.local().fleet() {
        Ok(own_fleet) => own_fleet,
        Err(error) => return AdminError::from(error).into_response(),
    };

    match (caller_fleet, own_fleet) {
        (Some(caller_fleet), Some(own_fleet)) if caller_fleet != Some(own_fleet) => {
            AdminError::from(Rejection::OtherFleet { fleet: own_fleet }).into_response()
        }
        (Some(_) | None, _) => next.run(request).await,
    }
}
