//! The server side: the API for peers, as an axum router.
//!
//! Errors inside consensus are answered with 503 and a reason. Only the answers of `/raft/propose` distinguish more.

use super::{
    DAMAGED_CHECKPOINT, EXPELLED, FROM, TO,
    messages::{self, AppendResponse, Candidacy},
    path, wire,
};
use crate::{
    divergence,
    expulsion::Expulsions,
    identity,
    limits::{FORWARD_DEFAULT, PEER_BODY_BYTES_MAX},
    propose::Leading,
    rebuild::Condition,
    reports::{Parts, Reports},
    slow_leader::Latencies,
    snapshot::{
        self, Checkpoints, Saved, Step,
        frames::{Call, Reply},
    },
    store::verify::{Purpose, VerifyError, verify},
    transfers::Transfers,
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
    telemetry::trace_context,
};
use bytes::Bytes;
use futures::TryStreamExt;
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Limited};
use openraft::{async_runtime::watch::WatchReceiver, errors::Fatal, raft::AppendEntriesRequest};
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
pub(crate) struct Served {
    pub node: u64,
    pub life: u64,
    pub raft: Raft,
    pub leading: Leading,
    pub checkpoints: Arc<Checkpoints>,
    pub transfers: Arc<Transfers>,
    pub latencies: Arc<Latencies>,
    pub reports: Arc<Reports>,
    pub expulsions: Arc<Expulsions>,
    /// This node is about to restart to rebuild its state, so others must not count on its vote.
    pub is_restarting: AtomicBool,
    /// A peer called this node by an earlier life: its data are gone.
    pub called_for_earlier_life: AtomicBool,
}

impl Served {
    /// The last vote that this node has stored.
    fn vote(&self) -> Vote {
        self.raft.metrics().borrow_watched().vote
    }

    /// Verifies a received checkpoint, unless consensus will ignore it because its entries are already applied.
    async fn verify(&self, saved: &Saved) -> Result<(), VerifyError> {
        if saved.position() <= *self.leading.gate.store.watch_applied().borrow() {
            return Ok(());
        }
        verify(saved.database(), Purpose::Installation, &self.leading.env).await
    }

    /// Whether this node has lost its data or was expelled, and must be replaced.
    pub fn is_wiped(&self) -> bool {
        self.called_for_earlier_life.load(Ordering::Relaxed) || self.expulsions.contains_self()
    }
}

type Node = State<Arc<Served>>;

/// An error answer.
struct Refused(StatusCode, String);

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        (self.0, self.1).into_response()
    }
}

/// The routes for peers. With a token, calls that do not present it get 401.
pub(crate) fn router(served: Arc<Served>, token: Option<Token>) -> Router {
    let mut calls = Router::new()
        .route(path::APPEND, post(append))
        .route(path::VOTE, post(vote))
        .route(path::PRE_VOTE, post(pre_vote))
        .route(path::SNAPSHOT, post(install))
        .route(path::CHECKPOINT, post(checkpoint))
        .route(path::CONDITION, post(condition))
        .route(path::DIGESTS, post(digests))
        .route(path::STATE, post(state))
        .route(path::READ_INDEX, post(read_index))
        .route(path::HELD_VOTE, post(held_vote))
        .route(path::PROPOSE, post(propose))
        .route(path::TRANSFER_LEADER, post(transfer_leader))
        .route(path::LATENCY, post(latency))
        .route(path::REPORT, post(report))
        .route_layer(middleware::from_fn_with_state(Arc::clone(&served), meant_for_this_node))
        .route(path::IDENTITY, post(identity));
    for path in served.reports.posted() {
        calls = calls.route(path, post(report_part));
    }
    let calls = calls.with_state(served);
    match token {
        Some(token) => calls.route_layer(middleware::from_fn_with_state(Arc::from([token]), auth::require)),
        None => calls,
    }
}

async fn meant_for_this_node(State(node): Node, request: Request, next: Next) -> Response {
    let meant = request.headers().get(TO).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let this = identity::address(node.node, node.life);
    if node.expulsions.contains_self() {
        return unavailable("a recovery has expelled this node").into_response();
    }
    if meant == this {
        let caller = request.headers().get(FROM).and_then(|value| value.to_str().ok()?.parse().ok());
        if node.expulsions.contains_caller(caller) {
            return Refused(EXPELLED, "a recovery has expelled the calling node".into()).into_response();
        }
        return next.run(request).await;
    }
    let same_node = meant.split_once('/').is_some_and(|(id, _)| id == node.node.to_string());
    if same_node && !node.called_for_earlier_life.swap(true, Ordering::Relaxed) {
        tracing::error!(meant, this, "this node has lost its data and must be replaced");
    }
    Refused(StatusCode::MISDIRECTED_REQUEST, format!("this is node {this}")).into_response()
}

async fn identity(State(node): Node) -> Result<Bytes, Refused> {
    let clock = node.leading.env.clock.machine();
    wire::encode(&node.leading.gate.identity(node.node, node.life, clock)).map_err(unavailable)
}

async fn report(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    let clock = node.leading.env.clock.machine();
    let identity = node.leading.gate.identity(node.node, node.life, clock);
    answer(request, |asked: Parts| async move { Ok::<_, Infallible>(node.reports.answer(identity, &asked)) }).await
}

/// A part of a report alone, for nodes of builds from before the reports. See [`crate::reports`].
async fn report_part(State(node): Node, request: Request) -> Result<Vec<u8>, Refused> {
    let part = node.reports.part(request.uri().path());
    let question = body(request).await?;
    let answer = part.and_then(|part| part.answer(&question));
    answer.ok_or_else(|| Refused(StatusCode::BAD_REQUEST, "the request is malformed".to_owned()))
}

async fn append(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    answer(request, |append: AppendEntriesRequest<TypeConfig>| async move {
        if messages::commits_for_later_leader(&append) {
            return Err(io::Error::other("the commit position is from a later term than the request"));
        }
        let last = append.last_log_id();
        let result = node.raft.append_entries(append).await.map_err(io::Error::other)?;
        Ok(AppendResponse::new(result, last))
    })
    .await
}

async fn vote(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    answer(request, |candidacy: Candidacy| node.raft.vote(candidacy.into_request(node.vote()))).await
}

async fn pre_vote(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    answer(request, |candidacy: Candidacy| node.raft.pre_vote(candidacy.into_request(node.vote()))).await
}

async fn transfer_leader(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    answer(request, |question| async move { node.raft.handle_transfer_leader(question).await }).await
}

/// This node's latency measurements. Fails once consensus has stopped here, because peers also use this call to count the voters that respond.
async fn latency(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    let report = |()| async move {
        node.raft.metrics().borrow_watched().running_state.clone()?;
        Ok::<_, Fatal<TypeConfig>>(node.latencies.report(node.node))
    };
    answer(request, report).await
}

/// The read index, for a follower. Nodes of earlier versions do not name their vote, and ask with an empty message.
async fn read_index(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    let question = body(request).await?;
    let is_empty = question.len() <= 1;
    let follower = if is_empty { wire::decode(&question).map(|()| None) } else { wire::decode(&question).map(Some) };
    let follower = follower.map_err(|error| Refused(StatusCode::BAD_REQUEST, error.to_string()))?;
    wire::encode(&node.leading.read_index(follower).await.map_err(unavailable)?).map_err(unavailable)
}

/// The vote that this node holds now, for a leader that confirms its own reads.
async fn held_vote(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    answer(request, |()| async move { node.raft.with_raft_state(|state| *state.vote_ref()).await }).await
}

async fn propose(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    let span = tracing::info_span!("raft.propose.forwarded");
    trace_context::set_parent(&span, request.headers());
    let patience = patience(request.headers());
    // The log keeps the command in memory. A slice would keep the connection's whole read buffer alive with it.
    let command = Bytes::copy_from_slice(&body(request).await?);
    let answer = node.leading.answer(command, patience).instrument(span).await;
    wire::encode(&answer).map_err(unavailable)
}

async fn install(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    let stream = TryStreamExt::map_err(request.into_body().into_data_stream(), io::Error::other);
    let (vote, saved) = snapshot::receive(&node.checkpoints, &node.leading.env.tasks, StreamReader::new(stream))
        .await
        .map_err(unavailable)?;
    tracing::info!(applied = ?saved.applied().last, "a checkpoint was received");
    node.verify(&saved).await.map_err(|error| match error {
        VerifyError::Damaged(_) => Refused(DAMAGED_CHECKPOINT, error.to_string()),
        VerifyError::Unreadable(_) | VerifyError::Interrupted(_) => unavailable(error),
    })?;
    let snapshot = openraft::Snapshot { meta: saved.meta(), snapshot: saved };
    let response = node.raft.install_full_snapshot(vote, snapshot).await.map_err(unavailable)?;
    wire::encode(&response).map_err(unavailable)
}

async fn condition(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    let report = |()| async move {
        node.raft.metrics().borrow_watched().running_state.clone()?;
        if node.is_restarting.load(Ordering::SeqCst) {
            return Err(Fatal::Stopped);
        }
        let store = &node.leading.gate.store;
        let applied = *store.watch_applied().borrow();
        Ok::<_, Fatal<TypeConfig>>(Condition { is_damaged: store.damage().is_some(), applied })
    };
    answer(request, report).await
}

async fn digests(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    answer(request, |()| async move { Ok::<_, Infallible>(divergence::comparable_digests(&node)) }).await
}

/// Streams a checkpoint to a node that [rebuilds](crate::rebuild) its state.
async fn state(State(node): Node) -> Result<Body, Refused> {
    // If that node rejects the checkpoint, this one has to find its own damage.
    node.transfers.scrub_wanted.notify_one();

    let tasks = node.leading.env.tasks.clone();
    let take = move || {
        let store = &node.leading.gate.store;
        let saved = node.checkpoints.take_temporary(&store.database(), store.families()).map_err(io::Error::other)?;
        Ok((snapshot::head(node.vote(), &saved)?, saved))
    };
    let (head, saved) = snapshot::on_disk(&tasks, take).await.map_err(unavailable)?;
    Ok(Body::from_stream(snapshot::body(&head, saved, tasks).map_err(unavailable)?))
}

async fn checkpoint(State(node): Node, request: Request) -> Result<Bytes, Refused> {
    answer(request, |(vote, call)| async move {
        let reply = checkpoint_call(node, vote, call).await;
        reply.inspect_err(|error| tracing::warn!(%error, "cannot receive a checkpoint"))
    })
    .await
}

async fn checkpoint_call(node: Arc<Served>, vote: Vote, call: Call) -> io::Result<Reply> {
    let mut partial = Arc::clone(&node.checkpoints.partial).lock_owned().await;
    let tasks = node.leading.env.tasks.clone();
    let current = node.checkpoints.current();
    let (step, mut partial) =
        snapshot::on_disk(&tasks, move || Ok((partial.handle(vote, call, current)?, partial))).await?;
    let saved = match step {
        Step::Reply(reply) => return Ok(reply),
        Step::Install(saved) => saved,
    };
    tracing::info!(applied = ?saved.applied().last, "a checkpoint was received");
    let (done, installed) = oneshot::channel();
    // The task keeps the lock if the connection breaks, so a retry is not acknowledged before the state is durable.
    tasks.spawn("replica.install", async move {
        let stopping = node.leading.env.tasks.stopping();
        let Some(verified) = stopping.run_until_cancelled(node.verify(&saved)).await else { return };
        if let Err(error) = verified {
            tracing::error!(%error, "a received checkpoint was not installed");
            partial.is_damaged = matches!(error, VerifyError::Damaged(_));
            return;
        }
        let snapshot = openraft::Snapshot { meta: saved.meta(), snapshot: saved };
        let response = node.raft.install_full_snapshot(vote, snapshot).await;
        drop(partial);
        drop(done.send(response));
    });
    Ok(Reply::Finished(installed.await.map_err(io::Error::other)?.map_err(io::Error::other)?.vote))
}

/// Answers a question. Reads the request's body even if it says nothing: an unread body ends the connection.
async fn answer<Q, A, E, F>(request: Request, work: impl FnOnce(Q) -> F) -> Result<Bytes, Refused>
where
    Q: DeserializeOwned,
    A: Serialize,
    E: Display,
    F: Future<Output = Result<A, E>>,
{
    let question =
        wire::decode(&body(request).await?).map_err(|error| Refused(StatusCode::BAD_REQUEST, error.to_string()))?;
    let answer = work(question).await.map_err(unavailable)?;
    wire::encode(&answer).map_err(unavailable)
}

async fn body(request: Request<Body>) -> Result<Bytes, Refused> {
    let whole = Limited::new(request.into_body(), PEER_BODY_BYTES_MAX).collect().await;
    Ok(whole.map_err(|error| Refused(StatusCode::BAD_REQUEST, error.to_string()))?.to_bytes())
}

fn patience(headers: &HeaderMap) -> Duration {
    let sent = headers.get(headers::DEADLINE).and_then(|value| value.to_str().ok()).and_then(|text| text.parse().ok());
    sent.map_or(FORWARD_DEFAULT, Duration::from_millis)
}

fn unavailable(error: impl Display) -> Refused {
    Refused(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
}
