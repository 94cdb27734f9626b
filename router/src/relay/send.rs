//! The node's side of the relay, in which a cell endpoint passes a request that it cannot serve to a router.
//!
//! The router retries a request and enforces its timeouts, so the node waits for as long as the router is alive. A
//! write that a router has accepted is never sent to another router: if the account moved in between, the new cell
//! would execute the write again.
//!
//! `endpoint` is the [`Router`] value that implements the cell endpoint inside the node.

use super::{
    ACCEPTS_STALE_HEADER, MACHINE_TOKEN_HEADER, RELAY_PATH, RELAYED_HEADER, RelayEnvelope, RelayRouters,
    STALE_TABLE_STATUS, save_headers_for_padding,
};
use crate::{
    Router,
    error::RouterError,
    limits,
    phases::{RequestContext, admit, attempts, forward::client_body_error},
    upstream::{
        UpstreamCell, UpstreamNode,
        attempt::{self, AttemptGuard, NodeResponse, Payload, RequestTemplate},
        body::{PrefetchedBody, StreamedBody},
        breaker::TripReason,
        header_filter,
        node::InFlightAttempt,
        retry::{self, AttemptFailure},
    },
};
use bulkhead_model::{headers, routing::AccountRoute};
use bulkhead_service::http::RequestBody;
use bytes::Bytes;
use http::{HeaderValue, Method, uri::PathAndQuery};
use http_body_util::Full;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// Relays a request. `maybe_executed_in` is the cell and epoch at which a local attempt may have executed it.
///
/// # Errors
/// Fails if no router responds. Returns [`RouterError::OutcomeUnknown`] if the request may have been executed.
pub(crate) async fn send(
    endpoint: &Router,
    routers: &RelayRouters,
    mut template: RequestTemplate,
    maybe_executed_in: Option<AccountRoute>,
    cx: &mut RequestContext,
) -> Result<NodeResponse, RouterError> {
    let may_have_executed_locally = maybe_executed_in.is_some();
    let path_and_query = std::mem::replace(&mut template.path_and_query, PathAndQuery::from_static(RELAY_PATH));
    header_filter::strip_forbidden_client_headers(&mut template.headers);
    RelayEnvelope {
        path_and_query,
        request_id: cx.request_id,
        client_address: cx.client_address,
        tls_version: cx.tls_version,
        maybe_executed_in,
    }
    .write(&mut template.headers);
    routers.machine_token.present_in(&mut template.headers, http::HeaderName::from_static(MACHINE_TOKEN_HEADER));
    cx.relay_to(routers);

    match RelayAttempts::new(endpoint, routers, template, cx).run(may_have_executed_locally, cx).await {
        Ok(response) if may_have_executed_locally && attempts::is_rejected_before_execution(&response) => {
            Err(RouterError::OutcomeUnknown)
        }
        Err(_) if may_have_executed_locally => Err(RouterError::OutcomeUnknown),
        outcome => outcome,
    }
}

/// The state that the attempts of one relayed request share.
struct RelayAttempts<'a> {
    endpoint: &'a Router,
    routers: &'a RelayRouters,
    pseudo_cell: Arc<UpstreamCell>,
    template: RequestTemplate,
    /// The buffered body of a write, or the one byte of padding that replaces an empty body. Each attempt streams it,
    /// so that the attempt waits for `100 Continue`.
    buffered_body: Option<Bytes>,
    is_write: bool,
    /// Whether a router must ask for the body before it can execute the request.
    needs_body_to_execute: bool,
}

impl<'a> RelayAttempts<'a> {
    fn new(
        endpoint: &'a Router,
        routers: &'a RelayRouters,
        mut template: RequestTemplate,
        cx: &RequestContext,
    ) -> Self {
        let is_write = cx.is_write();
        let mut needs_body_to_execute =
            matches!(cx.method, Method::PUT | Method::POST) && !template.headers.contains_key("x-amz-copy-source");
        let buffered_body = match &template.payload {
            Payload::Buffered(bytes) if is_write && bytes.is_empty() => {
                save_headers_for_padding(&mut template.headers);
                needs_body_to_execute = true;
                Some(Bytes::from_static(b"-"))
            }
            Payload::Buffered(bytes) if is_write => Some(bytes.clone()),
            Payload::Buffered(_) | Payload::Streamed(_) => None,
        };

        Self {
            endpoint,
            routers,
            pseudo_cell: routers.pseudo_cell(),
            template,
            buffered_body,
            is_write,
            needs_body_to_execute,
        }
    }

    async fn run(
        mut self,
        may_have_executed_locally: bool,
        cx: &mut RequestContext,
    ) -> Result<NodeResponse, RouterError> {
        admit::acquire_request_permits(self.endpoint, cx)?;
        let env = &self.endpoint.env;
        let started_at = env.clock.now();
        let mut failed_routers = Vec::new();
        let mut disconnected_routers = Vec::new();

        for attempt_number in 1..=limits::ATTEMPTS_MAX {
            let Some(in_flight) = self.routers.choose(&self.pseudo_cell, &failed_routers, &disconnected_routers) else {
                break;
            };
            let router_id = in_flight.route.node;
            let is_last_router = failed_routers.len() + 1 == self.pseudo_cell.nodes.len();
            self.reset_body();
            cx.attempt_count += 1;

            let outcome = tokio::select! {
                biased;
                outcome = self.attempt(in_flight, is_last_router) => outcome,
                () = attempts::wait_for_shutdown(self.endpoint), if cx.identity.is_long_poll() => return Err(RouterError::ShuttingDown),
            };

            let elapsed = env.clock.now().saturating_duration_since(started_at);
            match outcome {
                Ok(mut response) => {
                    let is_moving = response.response.headers().contains_key(headers::ACCOUNT_MOVING);
                    let is_final_attempt =
                        attempt_number == limits::ATTEMPTS_MAX || elapsed >= limits::RELAY_MOVE_RETRY_TIMEOUT;
                    if !is_moving || may_have_executed_locally || is_final_attempt {
                        return Ok(response);
                    }

                    drop(response.guard.body_gate.take());
                    if !self.can_resend() {
                        return Err(RouterError::AccountMoving);
                    }

                    drop(response);
                    sleep(retry::backoff_max(attempt_number).min(limits::MOVE_DIGEST_CHECK_DELAY)).await;
                }
                Err(failure) => {
                    self.check_may_retry(failure)?;
                    if failure == AttemptFailure::ConnectionLost {
                        disconnected_routers.push(router_id);
                    } else if failure != AttemptFailure::AccountMoved {
                        failed_routers.push(router_id);
                    }

                    if disconnected_routers.len() >= limits::RELAY_LOST_CONNECTIONS_MAX
                        || elapsed >= limits::REQUEST_TIMEOUT
                    {
                        break;
                    }
                }
            }
        }

        Err(RouterError::NoRouter)
    }

    /// Gives the next attempt an unread copy of the buffered body.
    fn reset_body(&mut self) {
        if let Some(bytes) = self.buffered_body.clone() {
            let clock = self.endpoint.env.clock.clone();
            let body = RequestBody::from_http_body(Full::new(bytes), limits::STREAM_STALL_TIMEOUT, clock);
            self.template.payload = Payload::Streamed(StreamedBody::new(PrefetchedBody::unread(body)));
        }
    }

    /// Makes one attempt. After a failure, the attempt can no longer read the body, so the caller can safely check
    /// whether the body is still unread. Here [`AttemptFailure::AccountMoved`] means that the router's routing table
    /// may be outdated.
    async fn attempt(&self, in_flight: InFlightAttempt, is_last_router: bool) -> Result<NodeResponse, AttemptFailure> {
        let upstreams = &self.routers.upstreams;
        let (mut request, gate) = self.template.build_request(upstreams, &in_flight, limits::ATTEMPT_TIMEOUT);
        if is_last_router || self.routers.has_stale_table(&in_flight) {
            request.headers_mut().insert(ACCEPTS_STALE_HEADER, HeaderValue::from_static("1"));
        }

        let send_result = tokio::select! {
            biased;
            send_result = upstreams.send(&in_flight, request) => send_result.map_err(|error| attempt::classify_transport_error(&error)),
            () = self.until_unresponsive(in_flight.node(), is_last_router) => Err((AttemptFailure::TimedOut, None)),
        };

        let (failure, detail) = match send_result {
            Ok(response) if response.headers().contains_key(RELAYED_HEADER) => {
                upstreams.record_response(&self.pseudo_cell, &in_flight);
                return Ok(NodeResponse { response, guard: AttemptGuard { in_flight, body_gate: gate } });
            }
            Ok(response) if response.status() == STALE_TABLE_STATUS => {
                self.routers.record_stale_table(&in_flight);
                return Err(AttemptFailure::AccountMoved);
            }
            // The router is at capacity, has no routing table, has a different machine token, or runs a build without
            // the relay.
            Ok(response) => (AttemptFailure::NotExecuted, Some(response.status().to_string())),
            Err(error) => error,
        };

        if self.streamed_body().is_some_and(StreamedBody::has_failed) {
            return Err(failure);
        }

        let now = self.endpoint.env.clock.now();
        if failure == AttemptFailure::Unreachable {
            self.pseudo_cell.trip_node_breaker(&in_flight, TripReason::Unreachable, now);
        } else {
            self.pseudo_cell.record_failure(&in_flight, now);
        }

        metrics::counter!("bulkhead_endpoint_relay_failures_total", "reason" => failure.name()).increment(1);
        tracing::debug!(router = %in_flight.authority, reason = failure.name(), detail, "a relay attempt failed");
        Err(failure)
    }

    /// Resolves once the router has stopped reading the body and responds to neither requests nor probes. The timeout
    /// is short if another router could take the request.
    async fn until_unresponsive(&self, remote_router: &Arc<UpstreamNode>, is_last_router: bool) {
        let upstreams = &self.routers.upstreams;
        let bytes_sent = || self.streamed_body().map_or(0, StreamedBody::bytes_sent);
        let mut unresponsive_for = Duration::ZERO;
        let mut stalled_for = Duration::ZERO;
        while stalled_for < limits::RELAY_TIMEOUT {
            let interval_start = upstreams.uptime();
            let sent_before = bytes_sent();
            sleep(limits::PROBE_TIMEOUT).await;
            stalled_for =
                if bytes_sent() == sent_before { stalled_for + limits::PROBE_TIMEOUT } else { Duration::ZERO };
            if stalled_for.is_zero() || remote_router.has_responded_since(interval_start) {
                unresponsive_for = Duration::ZERO;
                continue;
            }

            unresponsive_for += limits::PROBE_TIMEOUT;
            let has_alternative = !is_last_router && self.can_resend() && !self.may_have_executed();
            if unresponsive_for
                >= if has_alternative { limits::RELAY_UNRESPONSIVE_AFTER } else { limits::ATTEMPT_TIMEOUT }
            {
                return;
            }

            upstreams.probe(&self.pseudo_cell, remote_router);
        }
    }

    /// Returns the error for the client if a failed attempt must not be retried.
    fn check_may_retry(&self, failure: AttemptFailure) -> Result<(), RouterError> {
        if let Some(error) = self.streamed_body().and_then(StreamedBody::take_error) {
            return Err(client_body_error(&error));
        }
        if failure.may_have_executed() && self.may_have_executed() {
            return Err(RouterError::OutcomeUnknown);
        }
        if self.can_resend() { Ok(()) } else { Err(RouterError::NoRouter) }
    }

    fn may_have_executed(&self) -> bool {
        self.is_write && !(self.needs_body_to_execute && self.streamed_body().is_some_and(StreamedBody::is_unread))
    }

    fn can_resend(&self) -> bool {
        self.buffered_body.is_some() || self.streamed_body().is_none_or(StreamedBody::is_unread)
    }

    fn streamed_body(&self) -> Option<&StreamedBody> {
        match &self.template.payload {
            Payload::Streamed(streamed_body) => Some(streamed_body),
            Payload::Buffered(_) => None,
        }
    }
}
