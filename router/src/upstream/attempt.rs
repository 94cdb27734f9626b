//! Makes one attempt of a request: sends it to one node and waits until the response starts.

use super::{
    body::{AttemptBody, BodyGate, StreamedBody},
    cell::UpstreamCell,
    local_node::NodeBody,
    node::InFlightAttempt,
    node_comparison::AttemptMeasurement,
    pool::Upstreams,
    retry::{AttemptFailure, BodyState},
};
use crate::limits;
use bulkhead_model::{headers, request_stats::RequestKind};
use bulkhead_service::client;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header, uri::PathAndQuery};
use http_body::Body as _;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::time::timeout;

/// The parts that all attempts of a request have in common.
#[derive(Debug)]
pub struct RequestTemplate {
    pub method: Method,
    pub path_and_query: PathAndQuery,
    pub headers: HeaderMap,
    pub payload: Payload,
    /// The request category under which the attempts are counted when nodes are compared with each other. Set only
    /// while `router.compare-nodes` is on for the cell.
    pub node_comparison_kind: Option<RequestKind>,
}

/// The body of a request.
#[derive(Debug)]
pub enum Payload {
    /// The body is in memory. It is empty if the request has no body.
    Buffered(Bytes),
    /// Streamed from the client.
    Streamed(Arc<StreamedBody>),
}

/// A cell's response, and the resources that its attempt holds.
#[derive(Debug)]
pub struct NodeResponse {
    pub response: Response<NodeBody>,
    pub guard: AttemptGuard,
}

/// The resources that an attempt holds until its response has finished.
#[derive(Debug)]
pub struct AttemptGuard {
    pub in_flight: InFlightAttempt,
    /// Controls access to a streamed request body. Dropping it stops the upload once the response has finished.
    pub body_gate: Option<BodyGate>,
}

/// An attempt without a usable response.
#[derive(Debug)]
pub struct FailedAttempt {
    pub failure: AttemptFailure,
    pub body_state: BodyState,
    /// The cell's response, if there was one.
    pub response: Option<Box<NodeResponse>>,
    pub detail: Option<String>,
    /// Whether the retry of this attempt has already been deducted from the cell's retry budget.
    pub is_retry_charged: bool,
}

/// The response to one attempt, or its failure with details for the log.
type SendResult = Result<Response<NodeBody>, (AttemptFailure, Option<String>)>;

impl RequestTemplate {
    /// Whether the request only reads.
    pub fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD)
    }

    /// Sends the request to the node of `in_flight` and waits for its response to start. With a buffered body, the
    /// caller limits the wait. With a streamed body, the wait lasts while the body makes progress. The node receives
    /// `timeout` as its deadline.
    ///
    /// # Errors
    /// Fails if no response started, or if the cell reports that it did not execute the request or does not know the
    /// outcome.
    pub async fn attempt(
        &self,
        upstreams: &Upstreams,
        cell: &UpstreamCell,
        in_flight: InFlightAttempt,
        timeout: Duration,
    ) -> Result<NodeResponse, FailedAttempt> {
        let (request, gate) = self.build_request(upstreams, &in_flight, timeout);
        let response_future = upstreams.send(&in_flight, request);
        let measurement = self
            .node_comparison_kind
            .map(|kind| AttemptMeasurement::start(in_flight.node(), kind, &upstreams.env.clock));
        let mut is_retry_charged = false;

        let send_result = match &self.payload {
            Payload::Buffered(_) => {
                let _pending =
                    (!in_flight.is_excluded_from_load()).then(|| in_flight.track_pending_response(upstreams.uptime()));
                response_future.await.map_err(|error| classify_transport_error(&error))
            }
            Payload::Streamed(streamed_body) => {
                let started_at = upstreams.uptime();
                // Abandon the attempt only if the node has responded to nothing since the attempt started, and the
                // cell's retry budget allows a retry. A node that responds to other requests is merely busy.
                let may_abandon = || {
                    is_retry_charged = !in_flight.has_responded_since(started_at)
                        && cell.retry_budget().try_spend_above_reserve(upstreams.env.clock.now());
                    is_retry_charged
                };

                await_with_progress(streamed_body, response_future, may_abandon).await
            }
        };

        if let Some(measurement) = measurement {
            measurement.finish(match &send_result {
                Ok(response) => classify_rejection(response).map_or(Ok(response.status()), Err),
                Err((failure, _)) => Err(*failure),
            });
        }

        let mut guard = AttemptGuard { in_flight, body_gate: gate };
        match send_result {
            Ok(response) => {
                guard.in_flight.record_response_size(response.body().size_hint().lower());
                upstreams.record_response(cell, &guard.in_flight);
                cell.update_leader(guard.in_flight.route.node, response.headers());
                match classify_rejection(&response) {
                    None => Ok(NodeResponse { response, guard }),
                    Some(failure) => {
                        let (body_state, guard) = self.stop_body(guard);
                        Err(FailedAttempt {
                            failure,
                            body_state,
                            response: Some(Box::new(NodeResponse { response, guard })),
                            detail: None,
                            is_retry_charged,
                        })
                    }
                }
            }
            Err((failure, detail)) => {
                let (body_state, _) = self.stop_body(guard);
                Err(FailedAttempt { failure, body_state, response: None, detail, is_retry_charged })
            }
        }
    }

    /// Builds the request for one attempt. For a streamed body, also returns the [`BodyGate`] that holds the body back
    /// until the node asks for it.
    pub(crate) fn build_request(
        &self,
        upstreams: &Upstreams,
        in_flight: &InFlightAttempt,
        timeout: Duration,
    ) -> (Request<AttemptBody>, Option<BodyGate>) {
        let is_local = upstreams.as_local_node(in_flight).is_some();
        let uri = if is_local {
            Uri::from(self.node_path_and_query())
        } else {
            Uri::builder()
                .scheme(upstreams.scheme.clone())
                .authority(in_flight.authority.clone())
                .path_and_query(self.node_path_and_query())
                .build()
                .expect("the scheme, authority and path are set and valid")
        };

        let (body, gate) = match &self.payload {
            Payload::Buffered(bytes) => (AttemptBody::Buffered((!bytes.is_empty()).then(|| bytes.clone())), None),
            Payload::Streamed(streamed_body) => {
                let (gate, body) = BodyGate::new(streamed_body);
                (body, Some(gate))
            }
        };

        let mut request = Request::new(body);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = uri;
        *request.version_mut() = Version::HTTP_11;
        *request.headers_mut() = self.headers.clone();

        // A streamed body may take any amount of time, so the deadline that is sent to the node limits only the time
        // without progress. The node starts counting that time when the request's head arrives.
        let timeout = if gate.is_some() { limits::STREAM_STALL_TIMEOUT } else { timeout };
        let milliseconds = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        request.headers_mut().insert(headers::DEADLINE_MS, HeaderValue::from(milliseconds));

        if let Some(gate) = &gate {
            // `Expect` is set even if the client did not send it, because until the node asks for the body, the request
            // can still go to another node.
            request.headers_mut().insert(header::EXPECT, HeaderValue::from_static("100-continue"));

            let open_gate = gate.open_callback();
            if is_local {
                // An in-process node sends no `100 Continue`, so open the gate now. The body still stays unread until
                // the node polls it.
                open_gate();
            }

            hyper::ext::on_informational(&mut request, move |interim_response| {
                if interim_response.status() == StatusCode::CONTINUE {
                    open_gate();
                }
            });
        }

        (request, gate)
    }

    /// Returns the path and query to send to the node. If the client used a cell endpoint's host name of the form
    /// `BUCKET.ACCOUNT.zone`, they are prefixed with `ACCOUNT_DNS_NAME_PATH_PREFIX`.
    fn node_path_and_query(&self) -> PathAndQuery {
        if !self.headers.contains_key(headers::VIA_ACCOUNT_DNS_NAME) {
            return self.path_and_query.clone();
        }
        // Parsing can only fail if the result is too long. The prefix alone is then sent, which a node rejects as an
        // invalid URI.
        let prefixed =
            PathAndQuery::try_from(format!("{}{}", headers::ACCOUNT_DNS_NAME_PATH_PREFIX, self.path_and_query));
        prefixed.unwrap_or_else(|_| PathAndQuery::from_static(headers::ACCOUNT_DNS_NAME_PATH_PREFIX))
    }

    /// Stops the attempt's body and reports whether the body is still available for another attempt.
    fn stop_body(&self, guard: AttemptGuard) -> (BodyState, AttemptGuard) {
        let AttemptGuard { in_flight, body_gate: gate } = guard;
        let body_state = match gate.map(BodyGate::abandon) {
            None => BodyState::Buffered,
            Some(true) => BodyState::Unread,
            Some(false) => BodyState::PartlySent,
        };
        (body_state, AttemptGuard { in_flight, body_gate: None })
    }
}

/// Waits for the response while the body makes progress. The code that reads the body enforces the timeout for a slow
/// client. If the node does not ask for the body in time and `may_abandon` returns true, the attempt is abandoned. The
/// node has then received only the request head.
async fn await_with_progress(
    streamed_body: &StreamedBody,
    response_future: impl Future<Output = Result<Response<NodeBody>, client::PoolError>>,
    mut may_abandon: impl FnMut() -> bool,
) -> SendResult {
    let mut response_future = pin!(response_future);
    match timeout(limits::CONTINUE_TIMEOUT, &mut response_future).await {
        Ok(result) => return result.map_err(|error| classify_transport_error(&error)),
        Err(_) if streamed_body.is_unread() && may_abandon() => return Err((AttemptFailure::TimedOut, None)),
        Err(_) => {}
    }

    loop {
        let sent_before = streamed_body.bytes_sent();
        match timeout(limits::STREAM_STALL_TIMEOUT, &mut response_future).await {
            Ok(result) => return result.map_err(|error| classify_transport_error(&error)),
            Err(_) if streamed_body.bytes_sent() == sent_before => return Err((AttemptFailure::TimedOut, None)),
            Err(_) => {}
        }
    }
}

/// Classifies an attempt that got no response, with details for the log.
pub(crate) fn classify_transport_error(error: &client::PoolError) -> (AttemptFailure, Option<String>) {
    let failure = match error {
        client::PoolError::Unreachable(_) | client::PoolError::CertificateRejected(_) => AttemptFailure::Unreachable,
        client::PoolError::ConnectionLost(error) if error.is_parse() => AttemptFailure::InvalidResponse,
        client::PoolError::ConnectionLost(_) => AttemptFailure::ConnectionLost,
    };
    let cause = std::error::Error::source(error).map_or_else(String::new, |cause| format!(": {cause}"));
    (failure, Some(format!("{error}{cause}")))
}

/// Returns the failure if the cell reports that it did not execute the request, or that it does not know the outcome.
fn classify_rejection(response: &Response<NodeBody>) -> Option<AttemptFailure> {
    match response.status() {
        StatusCode::MISDIRECTED_REQUEST => Some(AttemptFailure::AccountMoved),
        StatusCode::SERVICE_UNAVAILABLE if response.headers().contains_key(headers::NO_QUORUM) => {
            Some(AttemptFailure::NoQuorum)
        }
        StatusCode::SERVICE_UNAVAILABLE if response.headers().contains_key(headers::NOT_EXECUTED) => {
            Some(AttemptFailure::NotExecuted)
        }
        status if status.is_server_error() && response.headers().contains_key(headers::OUTCOME_UNKNOWN) => {
            Some(AttemptFailure::OutcomeUnknown)
        }
        _ => None,
    }
}
