//! Marks the node for faults, injects them, and sets the cell's ballast. The guard is in [`bulkhead_cell_ops::faults`].

use super::{Admin, accounts::json, error::AdminError};
use axum::{Json, body::Bytes, extract::State};
use bulkhead_cell_index::{command::Command, record::Usage};
use bulkhead_cell_ops::faults::FaultError;
use bulkhead_model::api::faults::{Ballast, Fault, FaultStatus, Left, Mark};
use http::StatusCode;

/// `PUT /admin/v1/drill`
pub(super) async fn mark(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let mark: Mark = json(&body)?;
    // A linearizable read: a bucket that a tenant has just created through another node counts.
    let view = admin.index.read(admin.deadline()).await?;
    let left = view.reserved_buckets()?.len() as u64;
    admin.injector.mark(mark, view.cell_usage()?.buckets.saturating_sub(left))?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /admin/v1/drill/left`
pub(super) async fn left(State(admin): State<Admin>) -> Result<Json<Vec<Left>>, AdminError> {
    let left = admin.index.read(admin.deadline()).await?.reserved_buckets()?;
    Ok(Json(left.into_iter().map(|(account, bucket)| Left { account, bucket }).collect()))
}

/// `GET /admin/v1/drill`
pub(super) async fn show(State(admin): State<Admin>) -> Json<FaultStatus> {
    Json(admin.injector.status())
}

/// `DELETE /admin/v1/drill`: works after the mark has expired too, since the ballast may be left.
pub(super) async fn end(State(admin): State<Admin>) -> Result<StatusCode, AdminError> {
    admin.injector.end();
    admin.chunks.local().forget_latencies();
    if admin.index.read(admin.deadline()).await?.ballast()? != Usage::default() {
        admin.execute(Command::SetBallast { ballast: Usage::default() }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /admin/v1/drill/fault`
pub(super) async fn fault(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let fault: Fault = json(&body)?;
    let known = admin.index.replica().status();
    let members: Vec<_> =
        known.members.iter().chain(&known.learners).map(|member| (member.node, member.peer)).collect();
    admin.injector.execute(&fault, &members)?;
    Ok(StatusCode::NO_CONTENT)
}

/// `PUT /admin/v1/drill/ballast`
pub(super) async fn ballast(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let Ballast { bytes, objects } = json(&body)?;
    if !admin.injector.is_certifying() {
        return Err(FaultError::NotCertifying.into());
    }
    admin.execute(Command::SetBallast { ballast: Usage { bytes, objects } }).await?;
    Ok(StatusCode::NO_CONTENT)
}
