//! Assembles the API, `/v1`, from the routes of all modules.

#[cfg(test)]
mod common_behaviour_tests;
#[cfg(test)]
mod standalone_tests;
#[cfg(test)]
mod tests;

use crate::{
    access, accounts, acme, audit_backup, buckets, cell_recovery, cells,
    context::Context,
    declarations, delegations, host_config, hosts,
    http::{
        access::{Authenticator, ConfiguredTokens},
        account_names,
        error::HttpError,
        extract, openapi,
        routes::{AuditCommands, Routes},
    },
    limits::BODY_BYTES_MAX,
    membership, monitoring, operations, placement, recovery, rewind, rollouts,
    routing::{self, publisher::RoutingPublisher},
    settings,
    transfers::{backups, failovers, moves, standbys, workers},
};
use axum::{Extension, Json, Router, extract::DefaultBodyLimit, middleware};
use std::sync::{Arc, LazyLock};
use tower::ServiceExt as _;

const ROUTE_MODULES: &[fn(Routes) -> Routes] = &[
    access::api::routes,
    accounts::api::routes,
    acme::api::routes,
    audit_backup::api::routes,
    backups::api::routes,
    buckets::api::routes,
    cells::api::routes,
    declarations::api::routes,
    delegations::api::routes,
    host_config::api::routes,
    hosts::api::routes,
    membership::api::routes,
    monitoring::api::routes,
    moves::api::routes,
    operations::api::routes,
    placement::api::routes,
    recovery::api::routes,
    cell_recovery::api::routes,
    rewind::api::routes,
    rollouts::api::routes,
    crate::rotation::api::routes,
    routing::api::routes,
    settings::api::routes,
    standbys::api::routes,
    failovers::api::routes,
    workers::api::routes,
];

/// Builds the router with all routes, each behind the authorization check for its caller.
pub fn build_api_router(cx: Context, publisher: Arc<RoutingPublisher>, tokens: ConfiguredTokens) -> Router {
    let process_reports = cx.process_reports.clone();
    let on_machine_token_use = Box::new(move |address| process_reports.record_machine_token_use(address));
    let authenticator = Arc::new(Authenticator { tokens, directory: cx.directory.clone(), on_machine_token_use });
    let (router, endpoints) =
        ROUTE_MODULES.iter().fold(Routes::new(Arc::clone(&authenticator)), |routes, add| add(routes)).finish();
    let audit_commands: AuditCommands =
        Arc::new(endpoints.iter().flat_map(|endpoint| endpoint.spec.audit_actions).copied().collect());
    // The document takes several MiB, and most processes are never asked for it.
    let openapi_document = Arc::new(LazyLock::new(move || openapi::document(&endpoints)));

    let service = router
        .route(
            openapi::DOCUMENT.spec.path,
            axum::routing::get(async move || Json(LazyLock::force(&openapi_document).clone())),
        )
        .fallback(async || HttpError::not_found("there is no such resource; GET /v1/openapi.json lists all of them"))
        .method_not_allowed_fallback(async || HttpError::method_not_allowed())
        // The middleware layers are listed outermost first. They are added in one call, because each call to `layer`
        // allocates a boxed service that every request has to clone.
        .layer((
            middleware::from_fn(extract::trace_request),
            middleware::from_fn(account_names::explain_unknown_account),
            DefaultBodyLimit::max(BODY_BYTES_MAX),
            Extension(publisher),
            Extension(audit_commands),
            Extension(Arc::clone(&authenticator)),
        ))
        .with_state(Arc::new(cx));

    Router::new().fallback_service(
        service.map_request(move |request| account_names::resolve_account_in_uri(&authenticator, request)),
    )
}
