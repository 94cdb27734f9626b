//! `/v1/servers`: called by the supervisors, which run and upgrade the server process on machines created by Terraform.

use crate::{
    context::Context,
    directory::caller,
    http::{
        access::WORKER_CALLER,
        error::{ApiResult, HttpError},
        extract::JsonBody,
        machines,
    },
    provision::{long_poll, terraform::supervisors::Supervisors},
    rollouts::api::download_program,
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_hosting::protocol::{ServerDesiredState, ServerReport, SupervisedServer};
use bulkhead_service::access::Role;

pub(super) fn require_supervisors(cx: &Context) -> Result<&Supervisors, HttpError> {
    cx.provisioner
        .supervisors()
        .ok_or_else(|| HttpError::not_found("supervisors exist only in fleets provisioned with Terraform"))
}

pub async fn report(
    State(cx): State<Context>,
    JsonBody(mut report): JsonBody<ServerReport>,
) -> ApiResult<ServerDesiredState> {
    let server = report.server.clone();
    let last_etag = report.last_desired_state_etag.take();
    let is_worker = matches!(server, SupervisedServer::Worker { .. });
    if caller::current_name() == WORKER_CALLER && !is_worker {
        return Err(HttpError::forbidden("the workers' token can report only on workers"));
    }

    let process = match &server {
        SupervisedServer::Node { cell, .. } => Role::Node(cell.clone()),
        SupervisedServer::Router { .. } => Role::Router,
        SupervisedServer::ControlPlane { .. } => Role::ControlPlane,
        SupervisedServer::Worker { .. } => Role::Worker,
    };
    machines::require_role(&process)?;

    let supervisors = require_supervisors(&cx)?;
    supervisors.record_report(report);
    if let Some(last_etag) = last_etag {
        cx.env
            .tasks
            .stop_token()
            .run_until_cancelled(supervisors.wait_for_desired_state_change(&server, &last_etag))
            .await
            .transpose()?;
    }

    // The supervisor's desired state (the build that it should run) must include every change that was committed before
    // this request.
    drop(cx.directory.linearizable_view().await?);
    let desired_state = supervisors.desired_state(&server)?;
    Ok(Json(ServerDesiredState {
        desired_state_etag: Some(long_poll::desired_state_etag(&desired_state)),
        ..desired_state
    }))
}

pub async fn build(State(cx): State<Context>, Path(build): Path<String>) -> Result<axum::body::Body, HttpError> {
    require_supervisors(&cx)?;
    download_program(&cx, &build).await
}
