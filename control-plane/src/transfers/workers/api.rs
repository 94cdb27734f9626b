//! Handles `/v1/workers`: the list of transfer workers, and the calls through which they receive jobs.

use super::endpoints::{self, Worker};
use crate::{
    context::{Context, controller::idle_reason},
    directory::{command::workers::WorkerCommand, read, record::workers::WorkerRecord},
    http::{
        access::Authenticator,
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
    messages::{WorkerOrders, WorkerPoll},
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
    let describe_worker = |(name, WorkerRecord { region, admin, build, down_since }): (String, _)| {
        let region = region.unwrap_or_else(|| cx.provisioner.region().to_owned());
        let jobs = cx.dispatcher.connections.get(&name).map(|worker| worker.job_count());
        Worker { name, region, admin, build, down_since, jobs }
    };
    Ok(Json(read::workers::all(&cx.directory.view().await?)?.into_iter().map(describe_worker).collect()))
}

async fn remove(State(cx): State<Context>, Id(name): Id<String>) -> Result<StatusCode, Failure> {
    let record = read::workers::worker(&cx.directory.view().await?, &name)?;
    let not_found_error = || Failure::not_found(format!("worker {name} does not exist; see `bulkhead worker list`"));
    if record.ok_or_else(not_found_error)?.down_since.is_none() {
        return Err(Failure::conflict(format!(
            "worker {name} is running; stop it and wait until it is listed as down"
        )));
    }

    cx.directory.propose(WorkerCommand::RemoveWorker { name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn poll(
    State(cx): State<Context>,
    Extension(authenticator): Extension<Arc<Authenticator>>,
    Id(name): Id<String>,
    request: Request,
) -> Reply<WorkerOrders> {
    authenticate(&cx, &authenticator, &name, request.headers())?;
    let poll: WorkerPoll = parse_body(request).await?;
    name.parse::<HostName>().map_err(|reason| Failure::invalid(format!("invalid worker name: {reason}")))?;
    if poll.region.iter().chain([&poll.build]).any(|label| label.len() > LABEL_BYTES_MAX) {
        return Err(Failure::invalid(format!("a region or build is limited to {LABEL_BYTES_MAX} bytes")));
    }

    require_leadership(&cx)?;
    let presented_connection = poll.connection;
    let worker = cx.dispatcher.connections.accept(&name, poll).map_err(Failure::conflict)?;
    let mut orders = Vec::new();
    if presented_connection == Some(worker.id) {
        let shutdown_token = cx.env.tasks.stopping();
        tokio::select! {
            biased;
            queued_orders = worker.orders() => orders = queued_orders,
            () = shutdown_token.cancelled() => {}
            () = tokio::time::sleep(POLL_WAIT) => {}
        }
    }

    // Check leadership again. Controllers drop their jobs when this node loses leadership, and the resulting orders to
    // stop those jobs must not reach the worker.
    require_leadership(&cx)?;
    Ok(Json(WorkerOrders { connection: worker.id, orders }))
}

async fn report(
    State(cx): State<Context>,
    Extension(authenticator): Extension<Arc<Authenticator>>,
    Id(name): Id<String>,
    request: Request,
) -> Result<StatusCode, Failure> {
    authenticate(&cx, &authenticator, &name, request.headers())?;
    let reports = parse_body(request).await?;
    require_leadership(&cx)?;
    let worker = cx.dispatcher.connections.get(&name);
    worker.ok_or_else(|| Failure::unavailable("the worker is not connected to this node"))?.report(reports);
    Ok(StatusCode::NO_CONTENT)
}

/// Authenticates a worker by its host's token or by the shared worker token. The token file is read for each request,
/// so that the token can be added or changed without a restart.
fn authenticate(cx: &Context, authenticator: &Authenticator, name: &str, headers: &HeaderMap) -> Result<(), Failure> {
    if let Some(hosts) = cx.provisioner.hosts()
        && hosts.worker_token(name).map_err(Failure::unavailable)?.is_some_and(|token| token.is_presented(headers))
    {
        return Ok(());
    }

    match read_token(&authenticator.tokens.worker_file) {
        Ok(token) if !token.is_presented(headers) => Err(Failure::unauthorized()),
        Ok(_) if authenticator.tokens.machine.is_presented(headers) => {
            Err(Failure::unauthenticated("the workers' token must differ from the machine token"))
        }
        Ok(_) => Ok(()),
        Err(error) => {
            tracing::debug!(%error, "cannot read the workers' token");
            Err(Failure::unauthenticated("the control plane has no token for this worker; check workers.token_file"))
        }
    }
}

async fn parse_body<T: DeserializeOwned>(request: Request) -> Result<T, Failure> {
    let bytes = axum::body::to_bytes(request.into_body(), REQUEST_BYTES_MAX).await.map_err(Failure::invalid)?;
    serde_json::from_slice(&bytes).map_err(Failure::invalid)
}

fn require_leadership(cx: &Context) -> Result<(), Failure> {
    let is_stopping = cx.env.tasks.stopping().is_cancelled();
    if is_stopping || !cx.directory.replica().has_leader_lease() || idle_reason(cx, true).is_some() {
        return Err(Failure::unavailable("this control plane node is not assigning jobs"));
    }
    Ok(())
}
