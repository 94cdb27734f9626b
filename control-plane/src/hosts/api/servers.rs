//! `/v1/servers`: called by the supervisors on machines created by Terraform.

use crate::{
    context::Context,
    directory::{caller, format},
    http::{
        access::WORKERS,
        error::{Failure, Reply},
        extract::Body,
    },
    provision::{long_poll, terraform::programs::Supervisors},
    rollouts::api::program,
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_hosting::wire::{Server, ServerOrders, ServerReport};

fn supervisors(cx: &Context) -> Result<&Supervisors, Failure> {
    cx.provisioner
        .supervisors()
        .ok_or_else(|| Failure::not_found("supervisors exist only in fleets provisioned with Terraform"))
}

pub async fn report(State(cx): State<Context>, Body(mut report): Body<ServerReport>) -> Reply<ServerOrders> {
    let server = report.server.clone();
    let known = report.known_tag.take();
    let is_worker = matches!(server, Server::Worker { .. });
    if caller::name() == WORKERS && !is_worker {
        return Err(Failure::forbidden("the workers' token can report only on workers"));
    }
    // Until then, the worker could be given a build that lacks the role.
    if is_worker && cx.directory.replica().version() < format::V12 {
        return Err(Failure::conflict(super::WORKERS_NEED_UPGRADE));
    }
    let supervisors = supervisors(&cx)?;
    supervisors.hear(report);
    if let Some(known) = known {
        cx.env.tasks.stopping().run_until_cancelled(supervisors.wait_for_orders(&server, &known)).await.transpose()?;
    }
    // The orders must include every change that was committed before this request.
    drop(cx.directory.view().await?);
    let orders = supervisors.orders(&server)?;
    Ok(Json(ServerOrders { tag: Some(long_poll::tag(&orders)), ..orders }))
}

pub async fn build(State(cx): State<Context>, Path(build): Path<String>) -> Result<axum::body::Body, Failure> {
    supervisors(&cx)?;
    program(&cx, &build).await
}
