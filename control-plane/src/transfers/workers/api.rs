//! `/v1/workers`: the list of transfer workers, and the calls through which they receive jobs.

use super::endpoints::{self, Worker};
use crate::{
    context::{Context, controller::why_idle},
    directory::{command::workers::WorkerCommand, read, record::workers::WorkerRecord},
    http::{
        access::Gatekeeper,
        error::{Failure, Reply},
        extract::Id,
        routes::Routes,
    },
    limits::workers::REQUEST_BYTES_MAX,
};
use axum::{
    Extension, Json,
    extract::{Request, State},
};
use bulkhead_model::HostName;
use bulkhead_service::config::read_token;
use bulkhead_worker::{
    limits::workers::{LABEL_BYTES_MAX, POLL_WAIT},
    wire::{WorkerOrders, WorkerPoll},
};
use http::{HeaderMap, StatusCode};
use serde::de::DeserializeOwned;
use std::sync::Arc;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::LIST, list)
        .add(endpoints::REMOVE, remove)
        .add(endpoints::POLL, poll)
        .add(endpoints::REPORT, report)
}

async fn list(State(cx): State<Context>) -> Reply<Vec<Worker>> {
    let shown = |(name, WorkerRecord { region, admin, build, down_since }): (String, _)| {
        let region = region.unwrap_or_else(|| cx.provisioner.region().to_owned());
        let jobs = cx.dispatcher.connections.get(&name).map(|worker| worker.jobs());
        Worker { name, region, admin, build, down_since, jobs }
    };
    Ok(Json(read::workers::all(&cx.directory.view().await?)?.into_iter().map(shown).collect()))
}

async fn remove(State(cx): State<Context>, Id(name): Id<String>) -> Result<StatusCode, Failure> {
    let record = read::workers::worker(&cx.directory.view().await?, &name)?;
    let missing = || Failure::not_found(format!("worker {name} does not exist; see `bulkhead worker list`"));
    if record.ok_or_else(missing)?.down_since.is_none() {
        return Err(Failure::conflict(format!(
            "worker {name} is running; stop it and wait until it is listed as down"
        )));
    }
    cx.directory.propose(WorkerCommand::RemoveWorker { name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn poll(
    State(cx): State<Context>,
    Extension(gatekeeper): Extension<Arc<Gatekeeper>>,
    Id(name): Id<String>,
    request: Request,
) -> Reply<WorkerOrders> {
    authenticate(&cx, &gatekeeper, &name, request.headers())?;
    let poll: WorkerPoll = body(request).await?;
    name.parse::<HostName>().map_err(|why| Failure::invalid(format!("invalid worker name: {why}")))?;
    if poll.region.iter().chain([&poll.build]).any(|label| label.len() > LABEL_BYTES_MAX) {
        return Err(Failure::invalid(format!("a region or build is limited to {LABEL_BYTES_MAX} bytes")));
    }
    require_lead(&cx)?;
    let known = poll.connection;
    let worker = cx.dispatcher.connections.accept(&name, poll).map_err(Failure::conflict)?;
    let mut orders = Vec::new();
    if known == Some(worker.id) {
        let stopping = cx.env.tasks.stopping();
        tokio::select! {
            biased;
            queued = worker.orders() => orders = queued,
            () = stopping.cancelled() => {}
            () = tokio::time::sleep(POLL_WAIT) => {}
        }
    }
    // Controllers drop their jobs when this node stops leading. The resulting orders must not reach the worker.
    require_lead(&cx)?;
    Ok(Json(WorkerOrders { connection: worker.id, orders }))
}

async fn report(
    State(cx): State<Context>,
    Extension(gatekeeper): Extension<Arc<Gatekeeper>>,
    Id(name): Id<String>,
    request: Request,
) -> Result<StatusCode, Failure> {
    authenticate(&cx, &gatekeeper, &name, request.headers())?;
    let reports = body(request).await?;
    require_lead(&cx)?;
    let worker = cx.dispatcher.connections.get(&name);
    worker.ok_or_else(|| Failure::unavailable("the worker is not connected to this node"))?.report(reports);
    Ok(StatusCode::NO_CONTENT)
}

/// Reads the token file for each request, so that the token can be added or changed without a restart.
fn authenticate(cx: &Context, gatekeeper: &Gatekeeper, name: &str, headers: &HeaderMap) -> Result<(), Failure> {
    if let Some(hosts) = cx.provisioner.hosts()
        && hosts.worker_token(name).map_err(Failure::unavailable)?.is_some_and(|token| token.is_presented(headers))
    {
        return Ok(());
    }
    match read_token(&gatekeeper.tokens.worker_file) {
        Ok(token) if !token.is_presented(headers) => Err(Failure::unauthorized()),
        Ok(_) if gatekeeper.tokens.machine.is_presented(headers) => {
            Err(Failure::unauthenticated("the workers' token must differ from the machine token"))
        }
        Ok(_) => Ok(()),
        Err(error) => {
            tracing::debug!(%error, "cannot read the workers' token");
            Err(Failure::unauthenticated("the control plane has no token for this worker; check workers.token_file"))
        }
    }
}

async fn body<T: DeserializeOwned>(request: Request) -> Result<T, Failure> {
    let bytes = axum::body::to_bytes(request.into_body(), REQUEST_BYTES_MAX).await.map_err(Failure::invalid)?;
    serde_json::from_slice(&bytes).map_err(Failure::invalid)
}

fn require_lead(cx: &Context) -> Result<(), Failure> {
    let is_stopping = cx.env.tasks.stopping().is_cancelled();
    if is_stopping || !cx.directory.replica().holds_lead() || why_idle(cx, true).is_some() {
        return Err(Failure::unavailable("this control plane node is not assigning jobs"));
    }
    Ok(())
}
