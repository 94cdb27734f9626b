//! `/v1/servers`: for the supervisors of machines that Terraform has made.

use crate::{
    context::Context,
    directory::read,
    http::{error::Failure, extract::Body},
    provision::{
        hosts::wire::{ServerOrders, ServerReport},
        terraform::programs::{Supervisors, orders},
    },
    rollouts::api::program,
};
use axum::{
    Json,
    extract::{Path, State},
};

fn supervisors(api: &Context) -> Result<&Supervisors, Failure> {
    api.provisioner.supervisors().ok_or_else(|| Failure::not_found("only a fleet that Terraform makes has supervisors"))
}

pub async fn report(
    State(api): State<Context>,
    Body(report): Body<ServerReport>,
) -> Result<Json<ServerOrders>, Failure> {
    let server = report.server.clone();
    supervisors(&api)?.hear(report);
    let rollout = read::rollout(&api.directory.view().await?)?;
    Ok(Json(rollout.map(|rollout| orders(&server, &rollout)).unwrap_or_default()))
}

pub async fn build(State(api): State<Context>, Path(build): Path<String>) -> Result<axum::body::Body, Failure> {
    supervisors(&api)?;
    program(&api, &build).await
}
