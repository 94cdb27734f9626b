//! `/v1/servers`: for the supervisors of machines that Terraform has made.

use crate::{
    context::Context,
    directory::read,
    http::{
        error::Failure,
        extract::Body,
        routes::{Call, Routes},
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

pub fn routes(routes: Routes) -> Routes {
    let ask = Call::ask("/v1/servers/report", "Report as the supervisor of a server, and get its build.").admin();
    let fetch = Call::get("/v1/servers/builds/{build}", "The program of a build, if this node has it.").admin();
    routes.call(ask.machines().takes::<ServerReport>().answers::<ServerOrders>(), report).call(fetch.machines(), build)
}

fn supervisors(api: &Context) -> Result<&Supervisors, Failure> {
    api.provisioner.supervisors().ok_or_else(|| Failure::not_found("only a fleet that Terraform makes has supervisors"))
}

async fn report(State(api): State<Context>, Body(report): Body<ServerReport>) -> Result<Json<ServerOrders>, Failure> {
    let server = report.server.clone();
    supervisors(&api)?.hear(report);
    let rollout = read::rollout(&api.directory.view().await?)?;
    Ok(Json(rollout.map(|rollout| orders(&server, &rollout)).unwrap_or_default()))
}

async fn build(State(api): State<Context>, Path(build): Path<String>) -> Result<axum::body::Body, Failure> {
    supervisors(&api)?;
    program(&api, &build).await
}
