//! `POST /admin/v1/changes`: searches this node's change journal, its local audit log of requests that changed
//! something.

use super::{Admin, accounts::parse_json, error::AdminError};
use axum::{Json, body::Bytes, extract::State};
use bulkhead_cell_limits::journals::SEARCH_TIME_MAX;
use bulkhead_cell_ops::OpError;
use bulkhead_model::api::audit::{FindChanges, FoundChanges};
use std::io;

pub(super) async fn find(State(admin): State<Admin>, body: Bytes) -> Result<Json<FoundChanges>, AdminError> {
    let query: FindChanges = parse_json(&body)?;
    let journals =
        admin.node_context.journals.ok_or_else(|| AdminError::Missing("this node has no change journal".into()))?;
    let deadline = admin.env.clock.now() + SEARCH_TIME_MAX;
    let clock = admin.env.clock;
    let result =
        admin.env.tasks.blocking(move || journals.change_journal.find(&query, || clock.now() < deadline)).await;
    let result = result.map_err(io::Error::other).flatten();
    Ok(Json(result.map_err(|error| OpError::Internal(format!("cannot read the change journal: {error}")))?))
}
