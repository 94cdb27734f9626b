//! `POST /admin/v1/changes`: searches this node's change journal, its local audit log of requests that changed
//! something.

use super::{AdminState, accounts::parse_json, error::AdminError};
use axum::{Json, body::Bytes, extract::State};
use bulkhead_cell_limits::journals::SEARCH_TIME_MAX;
use bulkhead_cell_ops::OpError;
use bulkhead_model::api::audit::{AuditQuery, AuditQueryResult};
use std::io;

pub(super) async fn search(State(admin): State<AdminState>, body: Bytes) -> Result<Json<AuditQueryResult>, AdminError> {
    let query: AuditQuery = parse_json(&body)?;
    let journals = admin
        .node_context
        .journals
        .ok_or_else(|| AdminError::NoSuchResource("this node has no change journal".into()))?;
    let deadline = admin.env.clock.now() + SEARCH_TIME_MAX;
    let clock = admin.env.clock;
    let result = admin
        .env
        .tasks
        .run_blocking_work(move || journals.change_journal.find(&query, || clock.now() < deadline))
        .await;
    let result = result.map_err(io::Error::other).flatten();
    Ok(Json(result.map_err(|error| OpError::Internal(format!("cannot read the change journal: {error}")))?))
}
