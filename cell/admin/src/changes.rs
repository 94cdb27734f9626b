//! `POST /admin/v1/changes`: searches this node's journal of changes.

use super::{Admin, accounts::json, error::AdminError};
use axum::{Json, body::Bytes, extract::State};
use bulkhead_cell_limits::journals::SEARCH_TIME;
use bulkhead_cell_ops::OpError;
use bulkhead_model::api::audit::{FindChanges, FoundChanges};
use std::io;

pub(super) async fn find(State(admin): State<Admin>, body: Bytes) -> Result<Json<FoundChanges>, AdminError> {
    let wanted: FindChanges = json(&body)?;
    let journals = admin.calls.journals.ok_or_else(|| AdminError::Missing("this node has no change journal".into()))?;
    let deadline = admin.env.clock.now() + SEARCH_TIME;
    let clock = admin.env.clock;
    let found = admin.env.tasks.blocking(move || journals.changes.find(&wanted, || clock.now() < deadline)).await;
    let found = found.map_err(io::Error::other).flatten();
    Ok(Json(found.map_err(|error| OpError::Internal(format!("cannot read the change journal: {error}")))?))
}
