//! The calls about replication destinations.

use super::{Admin, accounts::json, error::AdminError};
use axum::{
    Json,
    body::Bytes,
    extract::{Path, State},
};
use bulkhead_cell_index::{command::Command, format::V15, resend};
use bulkhead_cell_ops::replication_locks::lacks_lock;
use bulkhead_model::{
    AccountId,
    api::{cell::ResendReplicas, control_plane::DestinationChecked},
};

/// Reports whether a destination lacks Object Lock.
pub(super) async fn check(State(admin): State<Admin>, body: Bytes) -> Result<Json<DestinationChecked>, AdminError> {
    let view = admin.index.read(admin.deadline()).await?;
    Ok(Json(DestinationChecked { lacks_object_lock: lacks_lock(&admin.calls, &view, &json(&body)?)? }))
}

/// Queues a page of the versions whose replicas may be lost. Returns the position of the next page.
pub(super) async fn resend(
    State(admin): State<Admin>,
    Path(account): Path<AccountId>,
    Json(wanted): Json<ResendReplicas>,
) -> Result<Json<Option<String>>, AdminError> {
    let planned = admin.query(move |view| resend::plan(view, account, wanted)).await?;
    admin.needs_format(V15)?;
    let Some((command, next)) = planned else { return Ok(Json(None)) };
    if next.is_none() || !command.versions.is_empty() {
        admin.execute(Command::Resend(account, command)).await?;
    }
    Ok(Json(next.map(|place| place.show())))
}
