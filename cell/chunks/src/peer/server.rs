//! The chunk routes that a node serves to its peers.
//!
//! The total size of the request bodies in memory is limited, and a body is written only if it matches its CRCs.
//! Handlers access only this node's own disks and never call other nodes.

use super::messages;
use crate::{
    ChunkId, ChunkStore, ReplicaReadError, ReplicaWriteError,
    io_pacer::IoClass,
    payload::{Chunk, Payload},
};
use axum::{
    Router,
    body::Body,
    extract::{Path, Query, Request, State},
    response::{IntoResponse as _, Response},
    routing::{post, put},
};
use bulkhead_cell_limits::{PEER_BODY_BYTES_MAX, REPLICA_TIMEOUT_MAX};
use bulkhead_model::headers;
use bulkhead_service::{
    auth::{self, Token},
    env::Clock,
    listed,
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
struct ChunkServerState {
    store: ChunkStore,
    clock: Clock,
    /// Limits the total bytes of the bodies of foreground (tenant) requests in memory.
    body_memory_permits: Arc<Semaphore>,
    /// A separate limit for maintenance requests, such as repairs, whose bodies may wait for a disk and must not delay
    /// tenants' requests.
    maintenance_body_memory_permits: Arc<Semaphore>,
}

/// Returns all routes below `/chunks/`. A caller must present one of `tokens` as its bearer token.
pub fn routes(store: ChunkStore, clock: Clock, tokens: Arc<[Token]>) -> Router {
    let body_memory_permits = Arc::new(Semaphore::new(store.peer_buffer_bytes()));
    let state = ChunkServerState {
        store,
        clock,
        body_memory_permits,
        maintenance_body_memory_permits: Arc::new(Semaphore::new(PEER_BODY_BYTES_MAX)),
    };
    Router::new()
        .route(listed!("/chunks/{blob}/{index}"), put(put_chunk).patch(put_chunk).get(get_chunk))
        .route(listed!("/chunks/{blob}/{index}/verify"), post(verify_chunk))
        .route(listed!(messages::CHUNK_PRESENCE_PATH), post(chunk_presence))
        .route_layer(axum::middleware::from_fn_with_state(tokens, auth::require_token))
        .with_state(state)
}

async fn put_chunk(
    State(state): State<ChunkServerState>,
    Path((blob, index)): Path<(String, String)>,
    request: Request,
) -> Response {
    let span = tracing::info_span!("put_chunk", blob, index);
    // Set the parent before entering the span. Once entered, the span would start a trace of its own.
    trace_context::set_parent(&span, request.headers());

    let outcome = receive_chunk(&state, &blob, &index, request).instrument(span).await;
    match outcome {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => {
            tracing::warn!(blob, index, %error, "a chunk from a peer was not stored");
            let (status, headers) = messages::write_error_response(&error);
            (status, headers, error.to_string()).into_response()
        }
    }
}

async fn receive_chunk(
    state: &ChunkServerState,
    blob: &str,
    index: &str,
    request: Request,
) -> Result<(), ReplicaWriteError> {
    let malformed = |field: &str| ReplicaWriteError::Protocol(format!("{field} is missing or malformed"));
    let (head, body) = request.into_parts();
    let deadline = state.deadline(&head.headers);
    let id = messages::parse_chunk_id(blob, index).ok_or_else(|| malformed("the chunk's path"))?;
    let account = messages::parse_header(&head.headers, headers::ACCOUNT).ok_or_else(|| malformed(headers::ACCOUNT))?;
    let crcs = messages::parse_crcs(&head.headers).ok_or_else(|| malformed(messages::CRCS_HEADER))?;
    let len: usize = messages::parse_header(&head.headers, http::header::CONTENT_LENGTH.as_str())
        .ok_or_else(|| malformed("content-length"))?;
    let class = state.classify_and_count_foreground(&head.headers);
    let body_memory_permits =
        if class == IoClass::Foreground { &state.body_memory_permits } else { &state.maintenance_body_memory_permits };
    let max_bytes = state.store.local_store().chunk_bytes_max();
    let permits = u32::try_from(len)
        .ok()
        .filter(|len| (1..=max_bytes).contains(len))
        .ok_or(ReplicaWriteError::InvalidSize { bytes: len, max: max_bytes })?;

    let store_chunk = async {
        let _permit = body_memory_permits.acquire_many(permits).await.map_err(|_| ReplicaWriteError::Stopping)?;
        let data = collect_body(body, len).await?;
        let payload = Payload::verify_for_write(data, crcs)?;
        let chunk = Chunk { id, account, payload };
        match head.method {
            Method::PATCH => state.store.local_store().replace_wrong_copies(&chunk, deadline).await,
            _ => state.store.local_store().put_with_class(class, chunk, deadline).await,
        }
    };

    timeout_at(deadline, store_chunk).await.unwrap_or(Err(ReplicaWriteError::DeadlineExceeded))
}

/// Reports which of the chunks in the request this node has.
async fn chunk_presence(State(state): State<ChunkServerState>, body: Bytes) -> Response {
    let Some(ids) = messages::parse_ids(&body) else { return StatusCode::BAD_REQUEST.into_response() };
    let presence: Vec<_> = ids.iter().map(|id| state.store.local_store().has_chunk(*id)).collect();
    messages::encode_presence(&presence).into_response()
}

/// Reads the whole body into one buffer. Fails unless it has exactly `len` bytes.
async fn collect_body(mut body: Body, len: usize) -> Result<Bytes, ReplicaWriteError> {
    let body_error = |reason: String| ReplicaWriteError::Protocol(format!("the body: {reason}"));
    let mut data = Vec::with_capacity(len);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| body_error(error.to_string()))?;
        if let Some(bytes) = frame.data_ref() {
            if data.len() + bytes.len() > len {
                return Err(body_error(format!("more than {len} bytes")));
            }
            data.extend_from_slice(bytes);
        }
    }

    if data.len() == len { Ok(data.into()) } else { Err(body_error(format!("{} of {len} bytes", data.len()))) }
}

/// The range of bytes to read; `to` is one past the last.
#[derive(Deserialize)]
struct RangeQuery {
    from: u32,
    to: u32,
}

async fn get_chunk(
    State(state): State<ChunkServerState>,
    Path((blob, index)): Path<(String, String)>,
    Query(RangeQuery { from, to }): Query<RangeQuery>,
    request_headers: HeaderMap,
) -> Response {
    let span = tracing::info_span!("get_chunk", blob, index);
    trace_context::set_parent(&span, &request_headers);
    let Some(id) = messages::parse_chunk_id(&blob, &index) else { return StatusCode::BAD_REQUEST.into_response() };
    read_chunk_range(&state, id, from, to, &request_headers).instrument(span).await
}

async fn read_chunk_range(
    state: &ChunkServerState,
    id: ChunkId,
    from: u32,
    to: u32,
    request_headers: &HeaderMap,
) -> Response {
    match state
        .store
        .local_store()
        .read_with_class(
            state.classify_and_count_foreground(request_headers),
            id,
            from..to,
            state.deadline(request_headers),
        )
        .await
    {
        Ok(blocks) => {
            let mut headers = HeaderMap::new();
            headers.insert(messages::START_OFFSET_HEADER, HeaderValue::from(blocks.start_offset));
            headers.insert(messages::CRCS_HEADER, messages::crcs_header(blocks.payload.crcs()));
            (headers, blocks.payload.data().clone()).into_response()
        }
        Err(error) => {
            if let ReplicaReadError::Missing | ReplicaReadError::Damaged(_) = error {
                state.store.report_missing_locally(id);
            }
            let (status, headers) = messages::read_error_response(&error);
            (status, headers, error.to_string()).into_response()
        }
    }
}

async fn verify_chunk(
    State(state): State<ChunkServerState>,
    Path((blob, index)): Path<(String, String)>,
    request_headers: HeaderMap,
) -> Response {
    let Some(id) = messages::parse_chunk_id(&blob, &index) else { return StatusCode::BAD_REQUEST.into_response() };
    match state
        .store
        .local_store()
        .verify_on_disk(state.classify_and_count_foreground(&request_headers), id, state.deadline(&request_headers))
        .await
    {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => {
            let (status, headers) = messages::read_error_response(&error);
            (status, headers, error.to_string()).into_response()
        }
    }
}

impl ChunkServerState {
    /// Returns the I/O priority class of a request. A foreground request is also added to the node's count of
    /// foreground operations.
    fn classify_and_count_foreground(&self, request_headers: &HeaderMap) -> IoClass {
        let class = messages::parse_io_class(request_headers);
        if class == IoClass::Foreground {
            self.store.record_foreground_operation();
        }
        class
    }

    /// Returns the caller's deadline, which is at most [`REPLICA_TIMEOUT_MAX`] from now.
    fn deadline(&self, request_headers: &HeaderMap) -> Instant {
        let requested_timeout = messages::parse_header(request_headers, headers::DEADLINE_MS)
            .map_or(REPLICA_TIMEOUT_MAX, Duration::from_millis);
        self.clock.now() + requested_timeout.min(REPLICA_TIMEOUT_MAX)
    }
}
