//! Issues delegations.

use crate::{
    context::Context,
    http::{
        access::Authenticator,
        error::{ApiResult, HttpError},
        extract::JsonBody,
        machines,
        routes::Routes,
    },
    limits::DELEGATION_LIFETIME,
    routing::publisher::RoutingPublisher,
};
use axum::{Extension, Json, extract::State};
use bulkhead_api::endpoints::delegations as endpoints;
use bulkhead_model::{
    AccountId,
    api::delegations::{ACCOUNTS_PER_REQUEST_MAX, DelegationRequest, DelegationResponse},
};
use bulkhead_service::delegation::KeyPair;
use std::sync::Arc;

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::ISSUE, issue)
}

async fn issue(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<RoutingPublisher>>,
    Extension(authenticator): Extension<Arc<Authenticator>>,
    JsonBody(DelegationRequest { cell, accounts, guest }): JsonBody<DelegationRequest>,
) -> ApiResult<DelegationResponse> {
    if accounts.len() > ACCOUNTS_PER_REQUEST_MAX {
        return Err(HttpError::bad_request(format!("request at most {ACCOUNTS_PER_REQUEST_MAX} accounts at a time")));
    }

    machines::require_cell(&cell)?;
    cx.require_directory_verified().await?;
    // A node that is cut off from the others may have missed the replacement of the key.
    cx.directory.linearizable_view().await?;

    if !accounts.is_empty() || guest.is_some() {
        publisher.ensure_generation_started(&cx.directory).await?;
        publisher.sync_with_leader(&cx.directory).await?;
    }
    let table = publisher.table();
    let route_of = |account: AccountId| table.accounts.get(&account);
    let mut routes = Vec::from_iter(accounts.into_iter().filter_map(|account| Some((account, route_of(account)?))));
    routes.retain(|(_, route)| route.cell == cell);
    let guest_route = guest.and_then(route_of);

    let mut issuers = KeyPair::all_for_control_plane(&authenticator.tokens.delegation_token);
    let issuer = issuers.next().expect("a token has a value");
    let other_issuer_keys = issuers.map(|other| other.public_key()).collect();
    let mut delegations = Vec::new();
    if !routes.is_empty() {
        let cell_key = cx.cell_admin.public_voucher_key(&cell).await?;
        let expires_at = cx.env.clock.wall_time().plus(DELEGATION_LIFETIME);
        delegations
            .extend(routes.into_iter().map(|(account, route)| issuer.delegate(account, route, &cell_key, expires_at)));
    }

    Ok(Json(DelegationResponse { issuer_key: issuer.public_key(), other_issuer_keys, delegations, guest_route }))
}
