//! Records every request once, when its answer has ended or its client has gone. All are counted. Of those that succeeded or
//! got a `503`, only a sample is logged at level info.
//!
//! Logs ids, durations and sizes only: no secrets, no object data, no keys.

use super::{RequestCx, Role, answer::AnswerBody};
use crate::{
    error::Fault,
    limits,
    upstream::{attempt::Answer, head},
};
use bulkhead_model::{headers, refusal::Reason};
use bulkhead_s3::{Call, messaging::Service};
use http::{HeaderValue, Response, StatusCode};
use std::time::Duration;

/// How a request ended.
#[derive(Debug, Default)]
pub struct Outcome {
    /// `None` until there is an answer.
    pub status: Option<StatusCode>,
    /// Why the router answered by itself.
    pub fault: Option<Fault>,
    /// From the head of the request to the head of the answer.
    pub answered_after: Duration,
    /// Bytes of the answer's body that were sent.
    pub bytes: u64,
    /// The whole body of the answer was sent.
    pub complete: bool,
    pub broken_by_cell: bool,
}

impl Outcome {
    /// One word for logs and metrics.
    fn name(&self) -> &'static str {
        match (self.fault, self.status) {
            (Some(fault), _) => fault.side().name(),
            (None, None) => "client_gone",
            (None, Some(_)) if self.broken_by_cell => "cell_broke",
            (None, Some(_)) if !self.complete => "client_left",
            (None, Some(_)) => "answered",
        }
    }

    /// Succeeded, or was refused with `503`. Logging each of these would cost as much as forwarding it.
    fn is_usual(&self) -> bool {
        let is_good = |status: StatusCode| status.as_u16() < 400 || status == StatusCode::SERVICE_UNAVAILABLE;
        self.complete && self.status.is_some_and(is_good)
    }
}

/// Turns the outcome into the answer, whose body keeps the context.
pub fn run(cx: RequestCx, outcome: Result<Answer, Fault>) -> Response<AnswerBody> {
    // The node that relayed the request retries it.
    let reports_move = cx.relayed.is_some()
        && match &outcome {
            Ok(answer) => answer.response.headers().contains_key(headers::MOVING),
            Err(fault) => *fault == Fault::Moving,
        };
    let mut response = respond(cx, outcome);
    if reports_move {
        response.headers_mut().insert(headers::MOVING, HeaderValue::from_static("1"));
    }
    response
}

fn respond(mut cx: RequestCx, outcome: Result<Answer, Fault>) -> Response<AnswerBody> {
    cx.result.answered_after = cx.clock.now().saturating_duration_since(cx.started);
    match outcome {
        Ok(Answer { response, held }) => {
            let (mut parts, incoming) = response.into_parts();
            head::for_client(&mut parts.headers, cx.request);
            cx.result.status = Some(parts.status);
            if cx.identity.call == Some(bulkhead_s3::Call::ListenBucketNotification) && parts.status.is_success() {
                parts.extensions.insert(bulkhead_service::http::Pausable);
            }
            Response::from_parts(parts, AnswerBody::passed(incoming, held, cx))
        }
        Err(fault) => {
            if let Some(reason) = fault.reason() {
                metrics::counter!("bulkhead_s3_refusals_total", "reason" => reason.name()).increment(1);
            }
            let answer = match cx.identity.call {
                Some(call) if call.is_identity_query() => fault.query_response(cx.request),
                Some(Call::KeyManagement) => fault.kms_response(cx.request),
                Some(Call::Sqs | Call::SqsReceive) => {
                    fault.messaging_response(Service::Sqs, cx.identity.is_sqs_json, cx.request)
                }
                Some(Call::Sns) => fault.messaging_response(Service::Sns, false, cx.request),
                _ => fault.response(&cx.method, cx.uri.path(), cx.request),
            };
            let (parts, bytes) = answer.into_parts();
            cx.result.status = Some(parts.status);
            cx.result.fault = Some(fault);
            Response::from_parts(parts, AnswerBody::made(bytes, cx))
        }
    }
}

impl Drop for RequestCx {
    fn drop(&mut self) {
        let took = self.clock.now().saturating_duration_since(self.started);
        let cell = self.location.as_ref().map_or("-", |location| location.home.cell.as_str());
        let status = self.result.status.map_or(0, |status| status.as_u16());
        let outcome = self.result.name();
        let latency = (!self.identity.waits()).then_some(self.result.answered_after);
        match (self.role, self.node) {
            (Role::Router, _) => count(cell, self.second_tries, status, outcome, latency),
            (Role::Endpoint(own), Some(node)) if node == own => count_at_endpoint("local", status, outcome, latency),
            (Role::Endpoint(_), Some(_)) => count_at_endpoint("peer", status, outcome, latency),
            (Role::Endpoint(_), None) => count_at_endpoint("none", status, outcome, None),
            (Role::Relay, _) => count_at_endpoint("relay", status, outcome, None),
        }
        let _entered = self.span.enter();
        macro_rules! tell {
            ($level:ident) => {
                tracing::$level!(
                    name: "request",
                    request = %self.request,
                    method = %self.method,
                    bucket = self.identity.bucket.as_deref(),
                    account = self.location.as_ref().map(|location| location.account.value()),
                    cell,
                    epoch = self.location.as_ref().map(|location| location.home.epoch.0),
                    node = self.node.map(|node| node.0),
                    status,
                    outcome,
                    fault = self.result.fault.map(|fault| fault.s3().1),
                    reason = self.result.fault.and_then(Fault::reason).map(Reason::name),
                    tries = self.tries,
                    bytes_in = self.held + self.source.as_ref().map_or(0, |source| source.sent()),
                    bytes_out = self.result.bytes,
                    answered_us = self.result.answered_after.as_micros() as u64,
                    took_us = took.as_micros() as u64,
                    "request"
                )
            };
        }
        // A cell endpoint leaves the log line to the node or the router that answered.
        let is_logged_elsewhere = self.role != Role::Router && self.result.fault.is_none();
        let is_sampled = self.request.0.is_multiple_of(limits::REQUEST_EVENT_SAMPLE);
        match is_logged_elsewhere || (self.result.is_usual() && !is_sampled) {
            true => tell!(debug),
            false => tell!(info),
        }
    }
}

fn class(status: u16) -> &'static str {
    match status / 100 {
        2 => "2xx",
        3 => "3xx",
        4 => "4xx",
        5 => "5xx",
        _ => "none",
    }
}

fn count_at_endpoint(path: &'static str, status: u16, outcome: &'static str, latency: Option<Duration>) {
    let class = class(status);
    metrics::counter!("bulkhead_endpoint_requests_total", "path" => path, "status" => class, "outcome" => outcome)
        .increment(1);
    if let Some(latency) = latency {
        metrics::histogram!("bulkhead_endpoint_answer_seconds").record(latency.as_secs_f64());
    }
}

fn count(cell: &str, second_tries: &'static str, status: u16, outcome: &'static str, latency: Option<Duration>) {
    let class = class(status);
    metrics::counter!("bulkhead_router_requests_total", "cell" => cell.to_owned(), "second_tries" => second_tries, "status" => class, "outcome" => outcome)
        .increment(1);
    let Some(latency) = latency else { return };
    metrics::histogram!("bulkhead_router_answer_seconds", "cell" => cell.to_owned(), "second_tries" => second_tries)
        .record(latency.as_secs_f64());
}
