//! Records every request once in metrics and the log, when its response has finished or its client has disconnected.
//! All requests are counted. Of those that succeeded or got a `503`, only a sample is logged at level info.
//!
//! Logs contain only ids, durations and sizes: no secrets, no object data, no object keys.

use super::{HandlerRole, RequestContext, response::ResponseBody};
use crate::{
    error::RouterError,
    limits,
    upstream::{attempt::NodeResponse, header_filter},
};
use bulkhead_model::{headers, rejection::Reason};
use bulkhead_s3::{Call, messaging::MessagingService};
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use std::time::Duration;

/// How a request ended.
#[derive(Debug, Default)]
pub struct RequestOutcome {
    /// `None` until there is a response.
    pub status: Option<StatusCode>,
    /// The error, if the router generated the response itself.
    pub router_error: Option<RouterError>,
    /// The time from the request headers to the response headers.
    pub time_to_headers: Duration,
    /// Bytes of the response body that were sent.
    pub response_bytes: u64,
    /// Whether the whole response body was sent.
    pub is_complete: bool,
    pub is_truncated_by_cell: bool,
    /// Health checks are neither counted nor logged.
    pub is_health_check: bool,
}

impl RequestOutcome {
    /// Returns the outcome's label for logs and metrics.
    fn name(&self) -> &'static str {
        match (self.router_error, self.status) {
            (Some(router_error), _) => router_error.responsible_party().name(),
            (None, None) => "client_gone",
            (None, Some(_)) if self.is_truncated_by_cell => "cell_broke",
            (None, Some(_)) if !self.is_complete => "client_left",
            (None, Some(_)) => "answered",
        }
    }

    /// Whether the request succeeded or was rejected with `503`. Logging each of these would cost as much as forwarding
    /// it.
    fn is_complete_success_or_503(&self) -> bool {
        let is_expected = |status: StatusCode| status.as_u16() < 400 || status == StatusCode::SERVICE_UNAVAILABLE;
        self.is_complete && self.status.is_some_and(is_expected)
    }
}

/// Turns the outcome into the response. The response body owns `cx`, so the request is recorded when the body is
/// dropped.
pub fn run(cx: RequestContext, outcome: Result<NodeResponse, RouterError>) -> Response<ResponseBody> {
    // The node that relayed the request retries it if the response reports that the account is moving.
    let reports_move = cx.relayed.is_some()
        && match &outcome {
            Ok(response) => response.response.headers().contains_key(headers::ACCOUNT_MOVING),
            Err(router_error) => *router_error == RouterError::AccountMoving,
        };

    let mut response = respond(cx, outcome);
    if reports_move {
        response.headers_mut().insert(headers::ACCOUNT_MOVING, HeaderValue::from_static("1"));
    }
    response
}

/// Builds the response to a health check, which has no body.
pub(super) fn respond_to_health_check(mut cx: RequestContext, status: StatusCode) -> Response<ResponseBody> {
    cx.outcome.is_health_check = true;
    let mut response = Response::new(ResponseBody::generated(Bytes::new(), cx));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn respond(mut cx: RequestContext, outcome: Result<NodeResponse, RouterError>) -> Response<ResponseBody> {
    cx.outcome.time_to_headers = cx.clock.now().saturating_duration_since(cx.started_at);
    match outcome {
        Ok(NodeResponse { response, guard }) => {
            let (mut parts, incoming) = response.into_parts();
            header_filter::prepare_response_headers(&mut parts.headers, cx.request_id);
            cx.outcome.status = Some(parts.status);
            if cx.identity.operation.is_some_and(Call::is_event_stream) && parts.status.is_success() {
                parts.extensions.insert(bulkhead_service::http::AllowReadPauses);
            }
            Response::from_parts(parts, ResponseBody::forwarded(incoming, guard, cx))
        }
        Err(router_error) => {
            if let Some(reason) = router_error.rejection_reason() {
                metrics::counter!("bulkhead_s3_refusals_total", "reason" => reason.name()).increment(1);
            }

            let response = match cx.identity.operation {
                Some(call) if call.is_iam_or_sts() => router_error.iam_or_sts_response(cx.request_id),
                Some(Call::KeyManagement) => router_error.kms_response(cx.request_id),
                Some(Call::MinioAdmin) => router_error.minio_admin_response(cx.request_id),
                Some(Call::Sqs | Call::SqsReceive) => {
                    router_error.messaging_response(MessagingService::Sqs, cx.identity.is_sqs_json, cx.request_id)
                }
                Some(Call::Sns) => router_error.messaging_response(MessagingService::Sns, false, cx.request_id),
                _ => router_error.s3_response(&cx.method, cx.uri.path(), cx.request_id),
            };

            let (parts, bytes) = response.into_parts();
            cx.outcome.status = Some(parts.status);
            cx.outcome.router_error = Some(router_error);
            Response::from_parts(parts, ResponseBody::generated(bytes, cx))
        }
    }
}

impl Drop for RequestContext {
    fn drop(&mut self) {
        if self.outcome.is_health_check {
            return;
        }

        let elapsed = self.clock.now().saturating_duration_since(self.started_at);
        let cell = self.destination.as_ref().map_or("-", |destination| destination.route.cell.as_str());
        let status = self.outcome.status.map_or(0, |status| status.as_u16());
        let outcome = self.outcome.name();
        let latency = (!self.identity.is_long_poll()).then_some(self.outcome.time_to_headers);

        match (self.role, self.node_id) {
            (HandlerRole::Router, _) => count_at_router(cell, self.hedging_mode, status, outcome, latency),
            (HandlerRole::Endpoint(local_node_id), Some(node)) if node == local_node_id => {
                count_at_endpoint("local", status, outcome, latency)
            }
            (HandlerRole::Endpoint(_), Some(_)) => count_at_endpoint("peer", status, outcome, latency),
            (HandlerRole::Endpoint(_), None) => count_at_endpoint("none", status, outcome, None),
            (HandlerRole::RelayingEndpoint, _) => count_at_endpoint("relay", status, outcome, None),
        }

        let _entered = self.span.enter();
        macro_rules! log_request {
            ($level:ident) => {
                tracing::$level!(
                    name: "request",
                    request = %self.request_id,
                    method = %self.method,
                    bucket = self.identity.bucket.as_deref(),
                    account = self.destination.as_ref().map(|location| location.account.value()),
                    cell,
                    epoch = self.destination.as_ref().map(|location| location.route.epoch.0),
                    node = self.node_id.map(|node| node.0),
                    status,
                    outcome,
                    fault = self.outcome.router_error.map(|fault| fault.s3_status_and_code().1),
                    reason = self.outcome.router_error.and_then(RouterError::rejection_reason).map(Reason::name),
                    tries = self.attempt_count,
                    bytes_in = self.buffered_bytes + self.streamed_body.as_ref().map_or(0, |source| source.bytes_sent()),
                    bytes_out = self.outcome.response_bytes,
                    answered_us = self.outcome.time_to_headers.as_micros() as u64,
                    took_us = elapsed.as_micros() as u64,
                    "request"
                )
            };
        }

        // A cell endpoint logs a forwarded request only at level debug, because the node or router that produced the
        // response logs it too.
        let is_logged_elsewhere = self.role != HandlerRole::Router && self.outcome.router_error.is_none();
        let is_sampled = self.request_id.0.is_multiple_of(limits::REQUESTS_PER_LOG_SAMPLE);
        match is_logged_elsewhere || (self.outcome.is_complete_success_or_503() && !is_sampled) {
            true => log_request!(debug),
            false => log_request!(info),
        }
    }
}

fn status_class(status: u16) -> &'static str {
    match status / 100 {
        2 => "2xx",
        3 => "3xx",
        4 => "4xx",
        5 => "5xx",
        _ => "none",
    }
}

fn count_at_endpoint(served_by: &'static str, status: u16, outcome: &'static str, latency: Option<Duration>) {
    let status_class = status_class(status);
    metrics::counter!("bulkhead_endpoint_requests_total", "path" => served_by, "status" => status_class, "outcome" => outcome)
        .increment(1);
    if let Some(latency) = latency {
        metrics::histogram!("bulkhead_endpoint_answer_seconds").record(latency.as_secs_f64());
    }
}

fn count_at_router(
    cell: &str,
    hedging_mode: &'static str,
    status: u16,
    outcome: &'static str,
    latency: Option<Duration>,
) {
    let status_class = status_class(status);
    metrics::counter!("bulkhead_router_requests_total", "cell" => cell.to_owned(), "second_tries" => hedging_mode, "status" => status_class, "outcome" => outcome)
        .increment(1);
    let Some(latency) = latency else { return };
    metrics::histogram!("bulkhead_router_answer_seconds", "cell" => cell.to_owned(), "second_tries" => hedging_mode)
        .record(latency.as_secs_f64());
}
