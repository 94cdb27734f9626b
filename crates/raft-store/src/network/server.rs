//! The HTTP API that a node serves to its Raft peers, as an axum router.
//!
//! An error from openraft results in status 503 with a reason. Only the responses of `/raft/propose` distinguish kinds
//! of errors.

use super::{
    DAMAGED_CHECKPOINT_STATUS, EXPELLED_STATUS, FROM_NODE_HEADER, TO_NODE_HEADER,
    messages::{self, AppendResponse, WireVoteRequest},
    path, wire,
};
use crate::{
    divergence,
    expulsion::ExpelledNodes,
    identity,
    limits::{DEFAULT_PROPOSAL_TIMEOUT, PEER_BODY_BYTES_MAX},
    log_pins::LogPins,
    medium::Log,
    merge::{self, HeldViews, MergeCall},
    propose::LeaderOps,
    rebuild::StateHealth,
    slow_leader::LatencyTracker,
    snapshot::{
        self, CallOutcome, Checkpoints, StoredCheckpoint,
        frames::{TransferCall, TransferReply},
    },
    status_reports::{ExchangePayloads, StatusReports},
    store::verify::{VerifyError, VerifyPurpose, verify},
    types::{Raft, TypeConfig, Vote},
};
use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::post,
};
use bulkhead_model::headers;
use bulkhead_service::{
    auth::{self, Token},
    listed,
    telemetry::trace_context,
};
use bytes::Bytes;
use futures::TryStreamExt;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Limited};
use openraft::{async_runtime::watch::WatchReceiver, errors::Fatal, raft::AppendEntriesRequest};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use std::{
    convert::Infallible,
    fmt::Display,
    future::Future,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::oneshot;
use tokio_util::io::StreamReader;
use tracing::Instrument;

/// The state that the handlers share.
pub(crate) struct PeerServer {
    pub node_id: u64,
    pub incarnation: u64,
    pub raft: Raft,
    pub leader_ops: LeaderOps,
    pub checkpoints: Arc<Checkpoints>,
    pub log: Log,
    pub log_pins: Arc<LogPins>,
    pub latency_tracker: Arc<LatencyTracker>,
    pub status_reports: Arc<StatusReports>,
    pub expelled_nodes: Arc<ExpelledNodes>,
    pub held_views: HeldViews,
    /// An intact copy that this node has [merged](crate::merge), and offers in place of its damaged state.
    pub merged_copy: Mutex<Option<Arc<StoredCheckpoint>>>,
    /// Whether this node is about to restart to rebuild its state. If so, other nodes must not count it towards a
    /// majority.
    pub is_restarting: AtomicBool,
    /// Set when a peer addresses this node by an earlier incarnation (data directory id), which means that the node has
    /// lost its data.
    pub has_lost_data: AtomicBool,
}

impl PeerServer {
    /// The last vote that this node has stored.
    fn stored_vote(&self) -> Vote {
        self.raft.metrics().borrow_watched().vote
    }

    /// Verifies a received checkpoint, unless openraft will ignore it because its entries are already applied.
    async fn verify_unless_applied(&self, checkpoint: &StoredCheckpoint) -> Result<(), VerifyError> {
        if checkpoint.position() <= *self.leader_ops.format_gate.store.watch_applied_position().borrow() {
            return Ok(());
        }
        verify(checkpoint.database_dir(), VerifyPurpose::Installation, &self.leader_ops.env).await
    }

    /// Whether this node has lost its data or was expelled, and must be replaced.
    pub fn must_be_replaced(&self) -> bool {
        self.has_lost_data.load(Ordering::Relaxed) || self.expelled_nodes.contains_self()
    }
}

type ServerState = State<Arc<PeerServer>>;

/// An error response.
struct ErrorResponse(StatusCode, String);

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}

/// Returns the routes that peers call. If a bearer `token` is given, calls that do not present it get status 401.
pub(crate) fn router(server: Arc<PeerServer>, token: Option<Token>) -> Router {
    let routes = Router::new()
        .route(listed!(path::APPEND), post(append))
        .route(listed!(path::VOTE), post(vote))
        .route(listed!(path::PRE_VOTE), post(pre_vote))
        .route(listed!(path::STREAMED_CHECKPOINT), post(install_streamed_checkpoint))
        .route(listed!(path::RESUMABLE_CHECKPOINT), post(checkpoint_transfer))
        .route(listed!(path::STATE_HEALTH), post(state_health))
        .route(listed!(path::MUTATION_DIGESTS), post(mutation_digests))
        .route(listed!(path::DOWNLOAD_STATE), post(download_state))
        .route(listed!(path::MERGE), post(merge_call))
        .route(listed!(path::READ_INDEX), post(read_index))
        .route(listed!(path::CURRENT_VOTE), post(current_vote))
        .route(listed!(path::REQUEST_LEASES), post(request_leases))
        .route(listed!(path::REVOKE_LEASES), post(revoke_leases))
        .route(listed!(path::PROPOSE), post(propose))
        .route(listed!(path::TRANSFER_LEADER), post(transfer_leader))
        .route(listed!(path::LATENCY_PROBE), post(latency_probe))
        .route(listed!(path::STATUS_REPORT), post(status_report))
        .route_layer(middleware::from_fn_with_state(Arc::clone(&server), check_target_node))
        .route(listed!(path::IDENTITY), post(identity))
        .with_state(server);

    match token {
        Some(token) => routes.route_layer(middleware::from_fn_with_state(Arc::from([token]), auth::require_token)),
        None => routes,
    }
}

async fn check_target_node(State(server): ServerState, request: Request, next: Next) -> Response {
    let requested_node =
        request.headers().get(TO_NODE_HEADER).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let this_node = identity::target_header_value(server.node_id, server.incarnation);
    if server.expelled_nodes.contains_self() {
        return unavailable("a recovery has expelled this node").into_response();
    }

    if requested_node == this_node {
        let caller = request.headers().get(FROM_NODE_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        if server.expelled_nodes.is_caller_expelled(caller) {
            return ErrorResponse(EXPELLED_STATUS, "a recovery has expelled the calling node".into()).into_response();
        }
        return next.run(request).await;
    }

    let is_same_node_id = requested_node.split_once('/').is_some_and(|(id, _)| id == server.node_id.to_string());
    if is_same_node_id && !server.has_lost_data.swap(true, Ordering::Relaxed) {
        tracing::error!(meant = requested_node, this = this_node, "this node has lost its data and must be replaced");
    }
    ErrorResponse(StatusCode::MISDIRECTED_REQUEST, format!("this is node {this_node}")).into_response()
}

async fn identity(State(server): ServerState) -> Result<Bytes, ErrorResponse> {
    let wall_clock_time = server.leader_ops.env.clock.machine_time();
    wire::encode(&server.leader_ops.format_gate.identity(server.node_id, server.incarnation, wall_clock_time))
        .map_err(unavailable)
}

async fn status_report(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    let wall_clock_time = server.leader_ops.env.clock.machine_time();
    let identity = server.leader_ops.format_gate.identity(server.node_id, server.incarnation, wall_clock_time);
    respond(request, |payloads: ExchangePayloads| async move {
        Ok::<_, Infallible>(server.status_reports.respond(identity, &payloads))
    })
    .await
}

async fn append(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    respond(request, |append: AppendEntriesRequest<TypeConfig>| async move {
        if messages::has_commit_from_later_term(&append) {
            return Err(io::Error::other("the commit position is from a later term than the request"));
        }
        let last_log_id = append.last_log_id();
        let result = server.raft.append_entries(append).await.map_err(io::Error::other)?;
        Ok(AppendResponse::new(result, last_log_id))
    })
    .await
}

async fn vote(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    respond(request, |vote_request: WireVoteRequest| server.raft.vote(vote_request.into_request(server.stored_vote())))
        .await
}

async fn pre_vote(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    respond(request, |vote_request: WireVoteRequest| {
        server.raft.pre_vote(vote_request.into_request(server.stored_vote()))
    })
    .await
}

async fn transfer_leader(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    respond(request, |message| async move { server.raft.handle_transfer_leader(message).await }).await
}

/// Returns this node's latency measurements. Fails once Raft has stopped on this node, because peers also use this call
/// to count the voters that respond.
async fn latency_probe(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    let handler = |()| async move {
        server.raft.metrics().borrow_watched().running_state.clone()?;
        Ok::<_, Fatal<TypeConfig>>(server.latency_tracker.report(server.node_id))
    };
    respond(request, handler).await
}

/// Returns the read index to a follower, which sends its vote.
async fn read_index(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    respond(request, |follower_vote| server.leader_ops.read_index(Some(follower_vote))).await
}

/// Returns this node's current vote. The leader uses it to confirm that it is still the leader before it serves a read.
async fn current_vote(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    respond(request, |()| async move { server.raft.with_raft_state(|state| *state.vote_ref()).await }).await
}

async fn request_leases(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    respond(request, |request| server.leader_ops.grant_leases_to_peer(request)).await
}

async fn revoke_leases(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    let handler = |scopes: Vec<_>| async move {
        server.leader_ops.held_leases.revoke(&scopes);
        Ok::<_, Infallible>(())
    };
    respond(request, handler).await
}

async fn propose(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    let span = tracing::info_span!("raft.propose.forwarded");
    trace_context::set_parent(&span, request.headers());
    let timeout = request_timeout(request.headers());
    // Copy the command, because the log keeps it in memory and a slice would keep the connection's whole read buffer
    // alive.
    let command = Bytes::copy_from_slice(&read_body(request).await?);
    let response = server.leader_ops.propose_forwarded(command, timeout).instrument(span).await;
    wire::encode(&response).map_err(unavailable)
}

async fn install_streamed_checkpoint(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    let stream = TryStreamExt::map_err(request.into_body().into_data_stream(), io::Error::other);
    let (vote, checkpoint) =
        snapshot::receive_checkpoint(&server.checkpoints, &server.leader_ops.env.tasks, StreamReader::new(stream))
            .await
            .map_err(unavailable)?;

    tracing::info!(applied = ?checkpoint.applied_state().last_log_id, "a checkpoint was received");
    server.verify_unless_applied(&checkpoint).await.map_err(|error| match error {
        VerifyError::Damaged(_) => ErrorResponse(DAMAGED_CHECKPOINT_STATUS, error.to_string()),
        VerifyError::Unreadable(_) | VerifyError::Interrupted(_) => unavailable(error),
    })?;

    let snapshot = openraft::Snapshot { meta: checkpoint.meta(), snapshot: checkpoint };
    let response = server.raft.install_full_snapshot(vote, snapshot).await.map_err(unavailable)?;
    wire::encode(&response).map_err(unavailable)
}

async fn state_health(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    let handler = |()| async move {
        if server.is_restarting.load(Ordering::SeqCst) {
            return Err(Fatal::Stopped);
        }
        if let Some(copy) = &*server.merged_copy.lock() {
            return Ok(StateHealth { is_damaged: false, applied_position: copy.position() });
        }
        server.raft.metrics().borrow_watched().running_state.clone()?;
        let store = &server.leader_ops.format_gate.store;
        let applied = *store.watch_applied_position().borrow();
        Ok::<_, Fatal<TypeConfig>>(StateHealth {
            is_damaged: store.damage_reason().is_some(),
            applied_position: applied,
        })
    };

    respond(request, handler).await
}

async fn mutation_digests(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    respond(request, |()| async move { Ok::<_, Infallible>(divergence::digests_unless_build_on_trial(&server)) }).await
}

/// Streams a checkpoint to a node that [rebuilds](crate::rebuild) its state.
async fn download_state(State(server): ServerState) -> Result<Body, ErrorResponse> {
    // The requesting node may reject the checkpoint as damaged, so start a scrub to find any damage on this node.
    server.log_pins.scrub_requested.notify_one();

    let tasks = server.leader_ops.env.tasks.clone();
    let take_checkpoint = move || {
        let store = &server.leader_ops.format_gate.store;
        let merged_copy = server.merged_copy.lock().clone();
        let checkpoint = merged_copy
            .map_or_else(|| server.checkpoints.create_temporary(&store.database(), store.families()), Ok)
            .map_err(io::Error::other)?;
        Ok((snapshot::checkpoint_header(server.stored_vote(), &checkpoint)?, checkpoint))
    };

    let (header, checkpoint) = snapshot::run_blocking(&tasks, take_checkpoint).await.map_err(unavailable)?;
    Ok(Body::from_stream(snapshot::checkpoint_body(&header, checkpoint, tasks).map_err(unavailable)?))
}

async fn merge_call(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    respond(request, |(caller, call): (u64, MergeCall)| merge::handle_call(&server, caller, call)).await
}

async fn checkpoint_transfer(State(server): ServerState, request: Request) -> Result<Bytes, ErrorResponse> {
    respond(request, |(vote, call)| async move {
        let reply = handle_transfer_call(server, vote, call).await;
        reply.inspect_err(|error| tracing::warn!(%error, "cannot receive a checkpoint"))
    })
    .await
}

async fn handle_transfer_call(server: Arc<PeerServer>, vote: Vote, call: TransferCall) -> io::Result<TransferReply> {
    let mut partial_checkpoint = Arc::clone(&server.checkpoints.partial_checkpoint).lock_owned().await;
    let tasks = server.leader_ops.env.tasks.clone();
    let current_checkpoint = server.checkpoints.current();
    let (call_outcome, mut partial_checkpoint) = snapshot::run_blocking(&tasks, move || {
        Ok((partial_checkpoint.handle(vote, call, current_checkpoint)?, partial_checkpoint))
    })
    .await?;

    let checkpoint = match call_outcome {
        CallOutcome::Reply(reply) => return Ok(reply),
        CallOutcome::Install(checkpoint) => checkpoint,
    };

    tracing::info!(applied = ?checkpoint.applied_state().last_log_id, "a checkpoint was received");
    let (sender, install_result) = oneshot::channel();
    // Install in a separate task, which keeps `partial_checkpoint` locked even if the connection breaks. A retried
    // request is then not acknowledged before the installed state is durable.
    tasks.spawn("replica.install", async move {
        let stop_token = server.leader_ops.env.tasks.stop_token();
        let Some(verification) = stop_token.run_until_cancelled(server.verify_unless_applied(&checkpoint)).await else {
            return;
        };
        if let Err(error) = verification {
            tracing::error!(%error, "a received checkpoint was not installed");
            partial_checkpoint.is_damaged = matches!(error, VerifyError::Damaged(_));
            return;
        }

        let snapshot = openraft::Snapshot { meta: checkpoint.meta(), snapshot: checkpoint };
        let response = server.raft.install_full_snapshot(vote, snapshot).await;
        drop(partial_checkpoint);
        drop(sender.send(response));
    });

    Ok(TransferReply::Finished(install_result.await.map_err(io::Error::other)?.map_err(io::Error::other)?.vote))
}

/// Decodes a request, runs `handler` and encodes the result. Reads the request's body even if it is empty, because an
/// unread body closes the connection.
async fn respond<Req, Resp, E, F>(request: Request, handler: impl FnOnce(Req) -> F) -> Result<Bytes, ErrorResponse>
where
    Req: DeserializeOwned,
    Resp: Serialize,
    E: Display,
    F: Future<Output = Result<Resp, E>>,
{
    let message = wire::decode(&read_body(request).await?)
        .map_err(|error| ErrorResponse(StatusCode::BAD_REQUEST, error.to_string()))?;
    let response = handler(message).await.map_err(unavailable)?;
    wire::encode(&response).map_err(unavailable)
}

async fn read_body(request: Request<Body>) -> Result<Bytes, ErrorResponse> {
    let collected = Limited::new(request.into_body(), PEER_BODY_BYTES_MAX).collect().await;
    Ok(collected.map_err(|error| ErrorResponse(StatusCode::BAD_REQUEST, error.to_string()))?.to_bytes())
}

fn request_timeout(headers: &HeaderMap) -> Duration {
    let millis =
        headers.get(headers::DEADLINE_MS).and_then(|value| value.to_str().ok()).and_then(|text| text.parse().ok());
    millis.map_or(DEFAULT_PROPOSAL_TIMEOUT, Duration::from_millis)
}

fn unavailable(error: impl Display) -> ErrorResponse {
    ErrorResponse(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
