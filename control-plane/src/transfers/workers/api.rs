//! Handles `/v1/workers`: the list of transfer workers, and the calls through which they receive jobs.

use super::endpoints::{self, Worker};
use crate::{
    context::{Context, controller::idle_reason},
    directory::{command::workers::WorkerCommand, read, record::workers::WorkerRecord},
    http::{
        access::Authenticator,
        error::{ApiResult, HttpError},
        extract::PathId,
        routes::Routes,
    },
    limits::workers::WORKER_REQUEST_BYTES_MAX,
};
use axum::{
    Extension, Json,
    extract::{Request, State},
};
use bulkhead_model::HostName;
use bulkhead_service::config::read_token;
use bulkhead_worker::{
    limits::workers::{LONG_POLL_TIMEOUT, REGION_OR_BUILD_BYTES_MAX},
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

async fn list(State(cx): State<Context>) -> ApiResult<Vec<Worker>> {
    let describe_worker = |(name, WorkerRecord { region, admin_address: admin, build, down_since }): (String, _)| {
        let region = region.unwrap_or_else(|| cx.provisioner.default_region().to_owned());
        let job_count = cx.transfer_dispatcher.connections.get(&name).map(|worker| worker.job_count());
        Worker { name, region, admin, build, down_since, job_count }
    };
    Ok(Json(read::workers::all(&cx.directory.linearizable_view().await?)?.into_iter().map(describe_worker).collect()))
}

async fn remove(State(cx): State<Context>, PathId(name): PathId<String>) -> Result<StatusCode, HttpError> {
    let record = read::workers::worker(&cx.directory.linearizable_view().await?, &name)?;
    let not_found_error = || HttpError::not_found(format!("worker {name} does not exist; see `bulkhead worker list`"));
    if record.ok_or_else(not_found_error)?.down_since.is_none() {
        return Err(HttpError::conflict(format!(
            "worker {name} is running; stop it and wait until it is listed as down"
        )));
    }

    cx.directory.propose(WorkerCommand::RemoveWorker { name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn poll(
    State(cx): State<Context>,
    Extension(authenticator): Extension<Arc<Authenticator>>,
    PathId(name): PathId<String>,
    request: Request,
) -> ApiResult<WorkerOrders> {
    authenticate(&cx, &authenticator, &name, request.headers())?;
    let poll: WorkerPoll = parse_body(request).await?;
    name.parse::<HostName>().map_err(|reason| HttpError::bad_request(format!("invalid worker name: {reason}")))?;
    if poll.region.iter().chain([&poll.build]).any(|label| label.len() > REGION_OR_BUILD_BYTES_MAX) {
        return Err(HttpError::bad_request(format!(
            "a region or build is limited to {REGION_OR_BUILD_BYTES_MAX} bytes"
        )));
    }

    require_leadership(&cx)?;
    let presented_connection_id = poll.connection_id;
    let worker = cx.transfer_dispatcher.connections.accept_poll(&name, poll).map_err(HttpError::conflict)?;
    let mut orders = Vec::new();
    if presented_connection_id == Some(worker.id) {
        let shutdown_token = cx.env.tasks.stop_token();
        tokio::select! {
            biased;
            queued_orders = worker.wait_for_orders() => orders = queued_orders,
            () = shutdown_token.cancelled() => {}
            () = tokio::time::sleep(LONG_POLL_TIMEOUT) => {}
        }
    }

    // Check leadership again. Controllers drop their jobs when this node loses leadership, which queues orders to stop
    // those jobs. The worker must not receive them, so that its jobs can continue.
    require_leadership(&cx)?;
    Ok(Json(WorkerOrders { connection_id: worker.id, orders }))
}

async fn report(
    State(cx): State<Context>,
    Extension(authenticator): Extension<Arc<Authenticator>>,
    PathId(name): PathId<String>,
    request: Request,
) -> Result<StatusCode, HttpError> {
    authenticate(&cx, &authenticator, &name, request.headers())?;
    let reports = parse_body(request).await?;
    require_leadership(&cx)?;
    let worker = cx.transfer_dispatcher.connections.get(&name);
    worker.ok_or_else(|| HttpError::unavailable("the worker is not connected to this node"))?.deliver_reports(reports);
    Ok(StatusCode::NO_CONTENT)
}

/// Authenticates a worker by the token of the host on which it runs, or by the token that all workers share. The shared
/// token's file is read for each request, so that the token can be added or changed without a restart.
fn authenticate(cx: &Context, authenticator: &Authenticator, name: &str, headers: &HeaderMap) -> Result<(), HttpError> {
    if let Some(host_provisioner) = cx.provisioner.host_provisioner()
        && host_provisioner
            .worker_token(name)
            .map_err(HttpError::unavailable)?
            .is_some_and(|token| token.is_presented_in(headers))
    {
        return Ok(());
    }

    match read_token(&authenticator.tokens.worker_token_file) {
        Ok(token) if !token.is_presented_in(headers) => Err(HttpError::unauthorized()),
        Ok(_) if authenticator.tokens.machine.is_presented_in(headers) => {
            Err(HttpError::unauthorized_with_reason("the workers' token must differ from the machine token"))
        }
        Ok(_) => Ok(()),
        Err(error) => {
            tracing::debug!(%error, "cannot read the workers' token");
            Err(HttpError::unauthorized_with_reason(
                "the control plane has no token for this worker; check workers.token_file",
            ))
        }
    }
}

async fn parse_body<T: DeserializeOwned>(request: Request) -> Result<T, HttpError> {
    let bytes =
        axum::body::to_bytes(request.into_body(), WORKER_REQUEST_BYTES_MAX).await.map_err(HttpError::bad_request)?;
    serde_json::from_slice(&bytes).map_err(HttpError::bad_request)
}

fn require_leadership(cx: &Context) -> Result<(), HttpError> {
    let is_stopping = cx.env.tasks.stop_token().is_cancelled();
    if is_stopping || !cx.directory.raft_replica().has_leader_lease() || idle_reason(cx, true).is_some() {
        return Err(HttpError::unavailable("this control plane node is not assigning jobs"));
    }
    Ok(())
}
