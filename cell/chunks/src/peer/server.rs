//! The chunk routes that a node serves to its peers.
//!
//! Request bodies in memory are limited, and a body is written only if it matches
//! its CRCs. Calls touch only this node's own disk and never cause further calls.

use super::wire;
use crate::{
    ChunkId, ChunkStore, NodeError, ReadError,
    pace::Class,
    payload::{Chunk, Payload},
    room::ROOM_PATH,
};
use axum::{
    Router,
    body::Body,
    extract::{Path, Query, Request, State},
    response::{IntoResponse as _, Response},
    routing::{get, post, put},
};
use bulkhead_cell_limits::{COPY_TIMEOUT_MAX, PEER_BODY_BYTES_MAX};
use bulkhead_model::headers;
use bulkhead_service::{
    auth::{self, Token},
    env::Clock,
    telemetry::trace_context,
};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body_util::BodyExt as _;
use serde::Deserialize;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout_at},
};
use tracing::Instrument as _;

#[derive(Clone)]
struct Peer {
    store: ChunkStore,
    clock: Clock,
    /// Limits the bytes of request bodies in memory.
    bodies: Arc<Semaphore>,
    /// A separate limit for repairs, whose bodies may wait for a disk and must not delay tenants.
    repair_bodies: Arc<Semaphore>,
}

/// All routes below `/chunks/`, for callers that present one of `tokens`.
pub fn routes(store: ChunkStore, clock: Clock, tokens: Arc<[Token]>) -> Router {
    let bodies = Arc::new(Semaphore::new(store.buffer_bytes()));
    let peer = Peer { store, clock, bodies, repair_bodies: Arc::new(Semaphore::new(PEER_BODY_BYTES_MAX)) };
    Router::new()
        .route("/chunks/{blob}/{index}", put(put_chunk).patch(put_chunk).get(get_chunk))
        .route("/chunks/{blob}/{index}/verify", post(verify_chunk))
        .route(wire::HELD_PATH, post(held))
        .route(ROOM_PATH, get(has_room))
        .route_layer(axum::middleware::from_fn_with_state(tokens, auth::require))
        .with_state(peer)
}

async fn put_chunk(
    State(peer): State<Peer>,
    Path((blob, index)): Path<(String, String)>,
    request: Request,
) -> Response {
    let span = tracing::info_span!("put_chunk", blob, index);
    // Before the span is entered: after that it has a trace of its own.
    trace_context::set_parent(&span, request.headers());
    let outcome = take_in(&peer, &blob, &index, request).instrument(span).await;
    match outcome {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => {
            tracing::warn!(blob, index, %error, "a chunk from a peer was not stored");
            let (status, headers) = wire::refuse_put(&error);
            (status, headers, error.to_string()).into_response()
        }
    }
}

async fn take_in(peer: &Peer, blob: &str, index: &str, request: Request) -> Result<(), NodeError> {
    let malformed = |what: &str| NodeError::Protocol(format!("{what} is missing or malformed"));
    let (head, body) = request.into_parts();
    let deadline = peer.deadline(&head.headers);
    let id = wire::chunk_id(blob, index).ok_or_else(|| malformed("the chunk's path"))?;
    let account = wire::parsed(&head.headers, headers::ACCOUNT).ok_or_else(|| malformed(headers::ACCOUNT))?;
    let crcs = wire::crcs(&head.headers).ok_or_else(|| malformed(wire::CRCS))?;
    let len: usize = wire::parsed(&head.headers, http::header::CONTENT_LENGTH.as_str())
        .ok_or_else(|| malformed("content-length"))?;
    let class = peer.classify(&head.headers);
    let bodies = if class == Class::Foreground { &peer.bodies } else { &peer.repair_bodies };
    let max = peer.store.local().chunk_bytes_max();
    let permits =
        u32::try_from(len).ok().filter(|len| (1..=max).contains(len)).ok_or(NodeError::Size { bytes: len, max })?;
    let stored = async {
        let _share = bodies.acquire_many(permits).await.map_err(|_| NodeError::Stopping)?;
        let data = collect(body, len).await?;
        let payload = Payload::verify(data, crcs)?;
        let chunk = Chunk { id, account, payload };
        match head.method {
            Method::PATCH => peer.store.local().correct(&chunk, deadline).await,
            _ => peer.store.local().put_as(class, chunk, deadline).await,
        }
    };
    timeout_at(deadline, stored).await.unwrap_or(Err(NodeError::Deadline))
}

/// Which of the chunks in the request this node has.
async fn held(State(peer): State<Peer>, body: Bytes) -> Response {
    let Some(ids) = wire::ids(&body) else { return StatusCode::BAD_REQUEST.into_response() };
    let held: Vec<_> = ids.iter().map(|id| peer.store.local().has(*id)).collect();
    wire::held_body(&held).into_response()
}

/// For nodes of builds from before the reports, in which this is a part.
async fn has_room(State(peer): State<Peer>) -> StatusCode {
    if peer.store.local().has_room() { StatusCode::NO_CONTENT } else { StatusCode::INSUFFICIENT_STORAGE }
}

/// The whole body in one buffer. It must have `len` bytes.
async fn collect(mut body: Body, len: usize) -> Result<Bytes, NodeError> {
    let broken = |why: String| NodeError::Protocol(format!("the body: {why}"));
    let mut data = Vec::with_capacity(len);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| broken(error.to_string()))?;
        if let Some(bytes) = frame.data_ref() {
            if data.len() + bytes.len() > len {
                return Err(broken(format!("more than {len} bytes")));
            }
            data.extend_from_slice(bytes);
        }
    }
    if data.len() == len { Ok(data.into()) } else { Err(broken(format!("{} of {len} bytes", data.len()))) }
}

/// The range of bytes to read; `to` is one past the last.
#[derive(Deserialize)]
struct Asked {
    from: u32,
    to: u32,
}

async fn get_chunk(
    State(peer): State<Peer>,
    Path((blob, index)): Path<(String, String)>,
    Query(Asked { from, to }): Query<Asked>,
    sent: HeaderMap,
) -> Response {
    let span = tracing::info_span!("get_chunk", blob, index);
    trace_context::set_parent(&span, &sent);
    let Some(id) = wire::chunk_id(&blob, &index) else { return StatusCode::BAD_REQUEST.into_response() };
    serve(&peer, id, from, to, &sent).instrument(span).await
}

async fn serve(peer: &Peer, id: ChunkId, from: u32, to: u32, sent: &HeaderMap) -> Response {
    match peer.store.local().read_as(peer.classify(sent), id, from..to, peer.deadline(sent)).await {
        Ok(blocks) => {
            let mut headers = HeaderMap::new();
            headers.insert(wire::START, HeaderValue::from(blocks.start));
            headers.insert(wire::CRCS, wire::crcs_header(blocks.payload.crcs()));
            (headers, blocks.payload.data().clone()).into_response()
        }
        Err(error) => {
            if let ReadError::Missing | ReadError::Damaged(_) = error {
                peer.store.lacks_here(id);
            }
            let (status, headers) = wire::refuse_get(&error);
            (status, headers, error.to_string()).into_response()
        }
    }
}

async fn verify_chunk(
    State(peer): State<Peer>,
    Path((blob, index)): Path<(String, String)>,
    sent: HeaderMap,
) -> Response {
    let Some(id) = wire::chunk_id(&blob, &index) else { return StatusCode::BAD_REQUEST.into_response() };
    match peer.store.local().read_back(peer.classify(&sent), id, peer.deadline(&sent)).await {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => {
            let (status, headers) = wire::refuse_get(&error);
            (status, headers, error.to_string()).into_response()
        }
    }
}

impl Peer {
    /// Returns the class of a request, and counts the request if it is a tenant's.
    fn classify(&self, sent: &HeaderMap) -> Class {
        let class = wire::class(sent);
        if class == Class::Foreground {
            self.store.count_operation();
        }
        class
    }

    /// Until when the caller waits: at most [`COPY_TIMEOUT_MAX`] from now.
    fn deadline(&self, sent: &HeaderMap) -> Instant {
        let stated = wire::parsed(sent, headers::DEADLINE).map_or(COPY_TIMEOUT_MAX, Duration::from_millis);
        self.clock.now() + stated.min(COPY_TIMEOUT_MAX)
    }
}
