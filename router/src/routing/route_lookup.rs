//! An HTTP handler on the admin listener through which a cell endpoint checks which of its accounts are now routed to
//! another cell. It uses the router's own routing table, so it works while the control plane is down.

use super::SharedRoutingTable;
use axum::{Json, response::IntoResponse as _, routing::post};
use bulkhead_model::api::endpoint::{ROUTE_LOOKUP_PATH, RouteLookup};
use bulkhead_service::{
    access::MachineCaller,
    auth::{self, Token},
    listed,
};
use http::request::Parts;
use std::sync::Arc;

/// The route for the admin listener. Callers must be nodes of the cell, or present the machine token.
pub fn routes(table: Arc<SharedRoutingTable>, token: Token) -> axum::Router {
    let look_up = async move |head: Parts, Json(lookup): Json<RouteLookup>| {
        let is_own_cell = head.extensions.get::<MachineCaller>().is_some_and(|caller| caller.may_act_for(&lookup.cell));
        if !is_own_cell && !token.is_presented_in(&head.headers) {
            return auth::unauthorized();
        }

        // Read `is_up_to_date` before the table. It is set only after the up-to-date table is published, so this order
        // never reports an outdated table as current.
        let is_up_to_date = table.is_up_to_date();
        Json(lookup.look_up_in(&table.snapshot(), is_up_to_date)).into_response()
    };
    axum::Router::new().route(listed!(ROUTE_LOOKUP_PATH), post(look_up))
}
