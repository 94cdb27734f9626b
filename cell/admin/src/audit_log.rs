//! `POST /admin/v1/changes`: searches this node's change journal, its local audit log of requests that changed
//! something.

use super::{AdminState, error::AdminError};
use bulkhead_cell_limits::journals::SEARCH_TIME_MAX;
use bulkhead_cell_ops::OpError;
use bulkhead_model::api::audit::{AuditQuery, AuditQueryResult};
use std::io;

pub(super) async fn search(admin: AdminState, query: AuditQuery) -> Result<AuditQueryResult, AdminError> {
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
    Ok(result.map_err(|error| OpError::Internal(format!("cannot read the change journal: {error}")))?)
}
