//! `/v1/servers`: called by the supervisors on machines created by Terraform.

use crate::{
    context::Context,
    directory::read,
    http::{
        error::{Failure, Reply},
        extract::Body,
    },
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

fn supervisors(cx: &Context) -> Result<&Supervisors, Failure> {
    cx.provisioner
        .supervisors()
        .ok_or_else(|| Failure::not_found("supervisors exist only in fleets provisioned with Terraform"))
}

pub async fn report(State(cx): State<Context>, Body(report): Body<ServerReport>) -> Reply<ServerOrders> {
    let server = report.server.clone();
    supervisors(&cx)?.hear(report);
    let rollout = read::rollout(&cx.directory.view().await?)?;
    Ok(Json(rollout.map(|rollout| orders(&server, &rollout)).unwrap_or_default()))
}

pub async fn build(State(cx): State<Context>, Path(build): Path<String>) -> Result<axum::body::Body, Failure> {
    supervisors(&cx)?;
    program(&cx, &build).await
}
