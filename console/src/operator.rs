//! `/api/operator`: forwards operators' requests to the control plane, which browsers cannot reach directly.
//!
//! Connections use the router's certificate, but never its token. The control plane authenticates the caller.

use crate::{error::Failure, headers, limits, peer, read_body, slots::Slots};
use axum::response::{IntoResponse as _, Response};
use bulkhead_model::api::{
    control_plane::IDEMPOTENCY_KEY,
    error::{ApiError, UNAVAILABLE},
};
use bulkhead_service::{
    client::{Client, ClientError, full},
    http::RequestBody,
    tls::Wire,
};
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, header, request::Parts};
use std::{
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering},
};

const PREFIX: &str = "/api/operator";
const SIGN_IN: &str = "/v1/sessions";
/// The control plane serves this path without checking the token.
const UNAUTHENTICATED: &str = "/v1/openapi.json";
const SESSION_BEARER: &str = "Bearer session:";
const JSON: &str = "application/json";

const REQUEST_HEADERS: [&str; 4] = ["authorization", "content-type", "accept", IDEMPOTENCY_KEY];
const RESPONSE_HEADERS: [&str; 4] = ["content-type", "location", "retry-after", "idempotent-replayed"];

type Outcome = Result<http::Response<Bytes>, ClientError>;

pub struct Forwarder {
    client: Client,
    nodes: Vec<SocketAddr>,
    /// Index of the node to try first.
    preferred: AtomicUsize,
    slots: Slots,
}

impl Forwarder {
    pub fn new(nodes: &[SocketAddr], wire: &Wire) -> Self {
        let slots = Slots::new("requests", limits::OPERATOR_REQUESTS_MAX, limits::OPERATOR_REQUESTS_PER_SOURCE_MAX);
        Self { client: Client::new(None, wire.client()), nodes: nodes.to_vec(), preferred: AtomicUsize::new(0), slots }
    }

    pub async fn forward(&self, head: &Parts, body: RequestBody) -> Result<Response, Failure> {
        let target = permitted_target(head)?;
        let _slot = self.slots.take(peer(head))?;
        let body = read_body(body, limits::OPERATOR_REQUEST_BYTES_MAX).await?;
        match self.send(head, target, body).await {
            Ok(response) => Ok(for_browser(response)),
            Err(error) if head.method.is_safe() || error.certainly_not_sent() => {
                Err(Failure::unavailable(format!("the control plane is unavailable: {error}")))
            }
            Err(error) => Err(Failure::new(
                StatusCode::BAD_GATEWAY,
                "outcome_unknown",
                format!("the change may have been applied ({error}); check the result before you retry"),
            )),
        }
    }

    /// Tries each node at most once. A change goes to another node only if it was certainly not executed.
    async fn send(&self, head: &Parts, target: &str, body: Bytes) -> Outcome {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut outcome = Err(ClientError::Unreachable("no address is configured".into()));
        for index in (first..self.nodes.len()).chain(0..first) {
            let mut request =
                self.client.request(head.method.clone(), self.nodes[index], target, full(body.clone()))?;
            *request.headers_mut() = headers::select(&head.headers, &REQUEST_HEADERS);
            outcome = self.client.call(request, limits::OPERATOR_TIMEOUT, limits::OPERATOR_RESPONSE_BYTES_MAX).await;
            if outcome.as_ref().is_ok_and(|response| !response.status().is_server_error()) {
                break;
            }
            self.preferred.store((index + 1) % self.nodes.len(), Ordering::Relaxed);
            if !head.method.is_safe() && may_have_executed(&outcome) {
                break;
            }
        }
        outcome
    }
}

/// The path and query for the control plane, if the request may be forwarded.
fn permitted_target(head: &Parts) -> Result<&str, Failure> {
    let target = head.uri.path_and_query().and_then(|target| target.as_str().strip_prefix(PREFIX)).unwrap_or_default();
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    if !path.starts_with("/v1/") || path == UNAUTHENTICATED || path.split('/').any(|part| matches!(part, "." | "..")) {
        return Err(Failure::not_found("this resource is not available through the console"));
    }
    let is_sign_in = head.method == Method::POST && path == SIGN_IN;
    let has_session = head.headers.get_all(header::AUTHORIZATION).iter().count() == 1
        && headers::text(&head.headers, header::AUTHORIZATION).starts_with(SESSION_BEARER);
    if !is_sign_in && !has_session {
        return Err(Failure::unauthorized("this request requires an operator session; sign in first"));
    }
    Ok(target)
}

fn may_have_executed(outcome: &Outcome) -> bool {
    match outcome {
        Ok(response) => !serde_json::from_slice(response.body()).is_ok_and(|error: ApiError| error.code == UNAVAILABLE),
        Err(error) => !error.certainly_not_sent(),
    }
}

fn for_browser(response: http::Response<Bytes>) -> Response {
    let (head, body) = response.into_parts();
    let mut inert = headers::inert(&headers::select(&head.headers, &RESPONSE_HEADERS));
    if headers::text(&head.headers, header::CONTENT_TYPE) == JSON {
        inert.insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    }
    (head.status, inert, body).into_response()
}
