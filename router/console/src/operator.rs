//! `/api/operator`: forwards operators' requests to the control plane, which browsers cannot reach directly.
//!
//! Connections use the router's TLS certificate, but never its machine token. The control plane authenticates the
//! caller.

use crate::{client_address, concurrency::ConcurrencyLimiter, error::ConsoleError, headers, limits, read_body};
use axum::response::{IntoResponse as _, Response};
use bulkhead_model::api::{
    control_plane::{IDEMPOTENCY_KEY_HEADER, long_request_timeout},
    error::{ApiError, UNAVAILABLE_CODE},
};
use bulkhead_service::{
    client::{Client, ClientError, full_body},
    http::RequestBody,
    tls::TransportSecurity,
};
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, header, request::Parts};
use std::{
    net::SocketAddr,
    sync::atomic::{AtomicUsize, Ordering},
};

const OPERATOR_PATH_PREFIX: &str = "/api/operator";
const SIGN_IN_PATH: &str = "/v1/sessions";
/// The control plane serves this path without authenticating the caller, so the console does not forward it.
const UNAUTHENTICATED_PATH: &str = "/v1/openapi.json";
const SESSION_BEARER_PREFIX: &str = "Bearer session:";
const JSON_CONTENT_TYPE: &str = "application/json";

const FORWARDED_REQUEST_HEADERS: [&str; 4] = ["authorization", "content-type", "accept", IDEMPOTENCY_KEY_HEADER];
const FORWARDED_RESPONSE_HEADERS: [&str; 4] = ["content-type", "location", "retry-after", "idempotent-replayed"];

type ForwardResult = Result<http::Response<Bytes>, ClientError>;

pub struct Forwarder {
    client: Client,
    control_plane_nodes: Vec<SocketAddr>,
    /// Index of the node to try first.
    preferred_node_index: AtomicUsize,
    limiter: ConcurrencyLimiter,
}

impl Forwarder {
    pub fn new(control_plane_nodes: &[SocketAddr], transport: &TransportSecurity) -> Self {
        let limiter = ConcurrencyLimiter::new(
            "requests",
            limits::OPERATOR_REQUESTS_MAX,
            limits::OPERATOR_REQUESTS_PER_SOURCE_MAX,
        );

        Self {
            client: Client::new(None, transport.client_config()),
            control_plane_nodes: control_plane_nodes.to_vec(),
            preferred_node_index: AtomicUsize::new(0),
            limiter,
        }
    }

    pub async fn forward(&self, head: &Parts, body: RequestBody) -> Result<Response, ConsoleError> {
        let target = permitted_target(head)?;
        let _permit = self.limiter.acquire(client_address(head))?;
        let body = read_body(body, limits::OPERATOR_REQUEST_BYTES_MAX).await?;
        match self.send(head, target, body).await {
            Ok(response) => Ok(sanitize_response(response)),
            Err(error) if head.method.is_safe() || error.is_certainly_unsent() => {
                Err(ConsoleError::unavailable(format!("the control plane is unavailable: {error}")))
            }
            Err(error) => Err(ConsoleError::new(
                StatusCode::BAD_GATEWAY,
                "outcome_unknown",
                format!("the change may have been applied ({error}); check the result before you retry"),
            )),
        }
    }

    /// Tries each node at most once. A mutating request is sent to another node only if it was certainly not executed.
    async fn send(&self, head: &Parts, target: &str, body: Bytes) -> ForwardResult {
        let first_index = self.preferred_node_index.load(Ordering::Relaxed);
        let timeout = long_request_timeout(head.method.as_str(), head.uri.path()).unwrap_or(limits::OPERATOR_TIMEOUT);
        let mut outcome = Err(ClientError::Unreachable("no address is configured".into()));
        for index in (first_index..self.control_plane_nodes.len()).chain(0..first_index) {
            let mut request = self.client.build_request(
                head.method.clone(),
                self.control_plane_nodes[index],
                target,
                full_body(body.clone()),
            )?;
            *request.headers_mut() = headers::copy_by_name(&head.headers, &FORWARDED_REQUEST_HEADERS);
            outcome = self.client.call(request, timeout, limits::OPERATOR_RESPONSE_BYTES_MAX).await;
            if outcome.as_ref().is_ok_and(|response| !response.status().is_server_error()) {
                break;
            }

            self.preferred_node_index.store((index + 1) % self.control_plane_nodes.len(), Ordering::Relaxed);
            if !head.method.is_safe() && may_have_executed(&outcome) {
                break;
            }
        }

        outcome
    }
}

/// The path and query for the control plane, if the request may be forwarded.
fn permitted_target(head: &Parts) -> Result<&str, ConsoleError> {
    let target = head
        .uri
        .path_and_query()
        .and_then(|target| target.as_str().strip_prefix(OPERATOR_PATH_PREFIX))
        .unwrap_or_default();
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    if !path.starts_with("/v1/")
        || path == UNAUTHENTICATED_PATH
        || path.split('/').any(|part| matches!(part, "." | ".."))
    {
        return Err(ConsoleError::not_found("this resource is not available through the console"));
    }

    let is_sign_in = head.method == Method::POST && path == SIGN_IN_PATH;
    let has_session = head.headers.get_all(header::AUTHORIZATION).iter().count() == 1
        && headers::value_or_empty(&head.headers, header::AUTHORIZATION).starts_with(SESSION_BEARER_PREFIX);
    if !is_sign_in && !has_session {
        return Err(ConsoleError::unauthorized("this request requires an operator session; sign in first"));
    }
    Ok(target)
}

fn may_have_executed(outcome: &ForwardResult) -> bool {
    match outcome {
        Ok(response) => {
            !serde_json::from_slice(response.body()).is_ok_and(|error: ApiError| error.code == UNAVAILABLE_CODE)
        }
        Err(error) => !error.is_certainly_unsent(),
    }
}

fn sanitize_response(response: http::Response<Bytes>) -> Response {
    let (head, body) = response.into_parts();
    let mut safe_headers =
        headers::sanitize_forwarded_response(&headers::copy_by_name(&head.headers, &FORWARDED_RESPONSE_HEADERS));
    if headers::value_or_empty(&head.headers, header::CONTENT_TYPE) == JSON_CONTENT_TYPE {
        safe_headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON_CONTENT_TYPE));
    }
    (head.status, safe_headers, body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Router;
    use bulkhead_service::{
        Env,
        http::{ListenerOptions, serve},
    };
    use std::time::Duration;

    #[tokio::test]
    async fn only_long_requests_outlast_the_usual_timeout() {
        let respond_after_an_hour = async || {
            tokio::time::pause();
            tokio::time::sleep(Duration::from_secs(3600)).await;
            tokio::time::resume();
        };
        let env = Env::for_tests(1);
        let routes = Router::new().fallback(respond_after_an_hour);
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let server = serve(&env, address, ListenerOptions::new("api"), routes).await.expect("a free port");
        let forwarder = Forwarder::new(&[server.address], &TransportSecurity::Plain);
        let post = async |path: &str| {
            let (head, ()) = http::Request::post(path).body(()).expect("a request").into_parts();
            forwarder.send(&head, path, Bytes::new()).await.map(|response| response.status())
        };

        assert!(matches!(post("/v1/accounts/acme/unsent/abandon").await, Ok(StatusCode::OK)));
        assert!(matches!(post("/v1/accounts/acme/unsent/merge").await, Err(ClientError::TimedOut(_))));
    }
}
