//! An HTTP handler on the admin listener through which a cell endpoint checks which of its accounts are now routed to
//! another cell. It uses the router's own routing table, so it works while the control plane is down.

use super::SharedRoutingTable;
use axum::{Json, middleware::from_fn_with_state, routing::post};
use bulkhead_model::api::endpoint::{ROUTE_LOOKUP_PATH, RouteLookup};
use bulkhead_service::auth::{self, Token};
use std::sync::Arc;

/// The route for the admin listener. Callers must present the machine token.
pub fn routes(table: Arc<SharedRoutingTable>, token: Token) -> axum::Router {
    let look_up = async move |Json(lookup): Json<RouteLookup>| {
        // Read `is_up_to_date` before the table. It is set only after the up-to-date table is published, so this order
        // never reports an outdated table as current.
        let is_up_to_date = table.is_up_to_date();
        Json(lookup.look_up_in(&table.snapshot(), is_up_to_date))
    };
    let tokens: Arc<[Token]> = Arc::new([token]);
    axum::Router::new()
        .route(ROUTE_LOOKUP_PATH, post(look_up))
        .route_layer(from_fn_with_state(tokens, auth::require_token))
}
