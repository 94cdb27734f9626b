//! The client for the other nodes' chunk stores, over HTTP.

use super::messages;
use crate::{
    ChunkId, ReplicaReadError, ReplicaWriteError,
    io_pacer::IoClass,
    payload::{BLOCK_BYTES, Chunk, Payload, VerifiedBlocks},
    peer_transport::PeerTransport,
};
use async_trait::async_trait;
use bulkhead_cell_limits::CHUNK_BYTES_MAX;
use bulkhead_model::{api::cell::Member, headers};
use bulkhead_service::{
    client::{Client, ClientError, full_body},
    env::Clock,
};
use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode};
use std::ops::Range;
use tokio::time::Instant;

/// The maximum number of bytes that are kept from the text of an error response.
const ERROR_TEXT_BYTES_MAX: usize = 200;

/// Calls the peers' `/chunks/` routes.
pub struct PeerClient {
    client: Client,
    clock: Clock,
}

impl PeerClient {
    /// Creates a peer client. `client` must be configured with the bearer token with which the cell's nodes
    /// authenticate to each other.
    pub fn new(client: Client, clock: Clock) -> Self {
        Self { client, clock }
    }

    async fn call(
        &self,
        request: http::Request<bulkhead_service::client::Body>,
        deadline: Instant,
    ) -> Result<Response<Bytes>, ClientError> {
        let timeout = deadline.saturating_duration_since(self.clock.now());
        self.client.call(request, timeout, CHUNK_BYTES_MAX as usize).await
    }

    async fn send_chunk(
        &self,
        method: Method,
        peer: &Member,
        chunk: &Chunk,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ReplicaWriteError> {
        let to_write_error = |error: ClientError| match error {
            ClientError::TimedOut(_) => ReplicaWriteError::DeadlineExceeded,
            ClientError::Unreachable(reason)
            | ClientError::CertificateRejected(reason)
            | ClientError::ConnectionLost(reason) => ReplicaWriteError::Unreachable(reason),
            ClientError::InvalidRequest(_) | ClientError::Rejected { .. } | ClientError::MalformedResponse(_) => {
                ReplicaWriteError::Protocol(error.to_string())
            }
        };

        let data = chunk.payload.data().clone();
        let sent_bytes = data.len();
        let mut request = self
            .client
            .build_request(method, peer.peer_address, &messages::chunk_path(chunk.id), full_body(data))
            .map_err(to_write_error)?;

        let account = HeaderValue::try_from(chunk.account.to_string()).expect("an account id is digits");
        request.headers_mut().insert(headers::ACCOUNT, account);
        request.headers_mut().insert(messages::CRCS_HEADER, messages::crcs_header(chunk.payload.crcs()));
        messages::set_io_class(request.headers_mut(), class);

        let response = self.call(request, deadline).await.map_err(to_write_error)?;
        messages::parse_write_response(response.status(), response.headers(), sent_bytes, &error_text(response.body()))
    }
}

#[async_trait]
impl PeerTransport for PeerClient {
    async fn put(
        &self,
        peer: &Member,
        chunk: &Chunk,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ReplicaWriteError> {
        self.send_chunk(Method::PUT, peer, chunk, class, deadline).await
    }

    async fn replace_wrong_copies(
        &self,
        peer: &Member,
        chunk: &Chunk,
        deadline: Instant,
    ) -> Result<(), ReplicaWriteError> {
        self.send_chunk(Method::PATCH, peer, chunk, IoClass::Urgent, deadline).await
    }

    async fn get(
        &self,
        peer: &Member,
        id: ChunkId,
        range: Range<u32>,
        class: IoClass,
        deadline: Instant,
    ) -> Result<VerifiedBlocks, ReplicaReadError> {
        let path = format!("{}?from={}&to={}", messages::chunk_path(id), range.start, range.end);
        let mut request = self
            .client
            .build_request(Method::GET, peer.peer_address, &path, full_body(Bytes::new()))
            .map_err(to_read_error)?;
        messages::set_io_class(request.headers_mut(), class);

        let response = self.call(request, deadline).await.map_err(to_read_error)?;
        if response.status() != StatusCode::OK {
            return Err(messages::parse_read_error(
                response.status(),
                response.headers(),
                range,
                &error_text(response.body()),
            ));
        }

        parse_blocks(response)
            .ok_or_else(|| ReplicaReadError::Protocol("bytes that do not match their CRCs".to_owned()))
    }

    async fn verify(
        &self,
        peer: &Member,
        id: ChunkId,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ReplicaReadError> {
        let path = format!("{}/verify", messages::chunk_path(id));
        let mut request = self
            .client
            .build_request(Method::POST, peer.peer_address, &path, full_body(Bytes::new()))
            .map_err(to_read_error)?;
        messages::set_io_class(request.headers_mut(), class);

        let response = self.call(request, deadline).await.map_err(to_read_error)?;
        match response.status() {
            StatusCode::NO_CONTENT => Ok(()),
            status => Err(messages::parse_read_error(status, response.headers(), 0..0, &error_text(response.body()))),
        }
    }

    async fn chunk_presence(
        &self,
        peer: &Member,
        ids: &[ChunkId],
        deadline: Instant,
    ) -> Result<Vec<bool>, ReplicaReadError> {
        let body = full_body(messages::encode_ids(ids));
        let request = self
            .client
            .build_request(Method::POST, peer.peer_address, messages::CHUNK_PRESENCE_PATH, body)
            .map_err(to_read_error)?;
        let response = self.call(request, deadline).await.map_err(to_read_error)?;
        let presence = (response.status() == StatusCode::OK)
            .then(|| messages::parse_presence(response.body(), ids.len()))
            .flatten();
        presence.ok_or_else(|| {
            ReplicaReadError::Protocol(format!("{}: {}", response.status(), error_text(response.body())))
        })
    }
}

/// Converts the error of a failed HTTP call into a [`ReplicaReadError`].
fn to_read_error(error: ClientError) -> ReplicaReadError {
    match error {
        ClientError::TimedOut(_) => ReplicaReadError::DeadlineExceeded,
        ClientError::Unreachable(reason)
        | ClientError::CertificateRejected(reason)
        | ClientError::ConnectionLost(reason) => ReplicaReadError::Unavailable(reason),
        ClientError::InvalidRequest(_) | ClientError::Rejected { .. } | ClientError::MalformedResponse(_) => {
            ReplicaReadError::Protocol(error.to_string())
        }
    }
}

fn parse_blocks(response: Response<Bytes>) -> Option<VerifiedBlocks> {
    let (head, data) = response.into_parts();
    let start: u32 = messages::parse_header(&head.headers, messages::START_OFFSET_HEADER)?;
    let payload = Payload::verify(data, messages::parse_crcs(&head.headers)?).ok()?;
    (start as usize).is_multiple_of(BLOCK_BYTES).then_some(VerifiedBlocks { start_offset: start, payload })
}

fn error_text(body: &Bytes) -> String {
    String::from_utf8_lossy(&body[..body.len().min(ERROR_TEXT_BYTES_MAX)]).into_owned()
}
