//! The node's side of the relay.
//!
//! The router retries and limits the time of a request, so the node waits for as long as the router is alive. A write
//! that a router has accepted is never sent to another router: if the account moved in between, the new cell would
//! execute the write again.

use super::{ACCEPTS_STALE, Envelope, PATH, RELAYED, Routers, STALE, TOKEN, pad};
use crate::{
    Router,
    error::Fault,
    limits,
    phases::{RequestCx, admit, forward::clients_fault, tries},
    upstream::{
        Cell, Node,
        attempt::{self, Answer, Payload, Template, TryGuard},
        body::{Begun, Source},
        breaker::Why,
        head,
        node::InFlight,
        retry::{self, Failure},
    },
};
use bulkhead_model::{headers, routing::Home};
use bulkhead_service::http::RequestBody;
use bytes::Bytes;
use http::{HeaderValue, Method, uri::PathAndQuery};
use http_body_util::Full;
use std::{sync::Arc, time::Duration};
use tokio::time::sleep;

/// Relays a request. `unsettled_at` is the placement under which a try in this cell may have executed it.
///
/// # Errors
/// When no router answers. [`Fault::OutcomeUnknown`] when the request may have been executed.
pub(crate) async fn send(
    router: &Router,
    routers: &Routers,
    mut template: Template,
    unsettled_at: Option<Home>,
    cx: &mut RequestCx,
) -> Result<Answer, Fault> {
    let is_unsettled = unsettled_at.is_some();
    let target = std::mem::replace(&mut template.target, PathAndQuery::from_static(PATH));
    head::from_client(&mut template.headers);
    Envelope { target, request: cx.request, client: cx.client, tls: cx.tls, unsettled_at }.write(&mut template.headers);
    template.headers.insert(TOKEN, routers.token.clone());
    cx.relay_to(routers);
    match Relay::new(router, routers, template, cx).run(is_unsettled, cx).await {
        Ok(answer) if is_unsettled && tries::turned_away(&answer) => Err(Fault::OutcomeUnknown),
        Err(_) if is_unsettled => Err(Fault::OutcomeUnknown),
        outcome => outcome,
    }
}

/// The tries of one relayed request.
struct Relay<'a> {
    router: &'a Router,
    routers: &'a Routers,
    cell: Arc<Cell>,
    template: Template,
    /// The buffered body or the padding of a write. Each try streams it, so that it waits for `100 Continue`.
    buffered: Option<Bytes>,
    is_write: bool,
    /// A router executes nothing before it has asked for the body.
    needs_body: bool,
}

impl<'a> Relay<'a> {
    fn new(router: &'a Router, routers: &'a Routers, mut template: Template, cx: &RequestCx) -> Self {
        let is_write = cx.is_write();
        let mut needs_body =
            matches!(cx.method, Method::PUT | Method::POST) && !template.headers.contains_key("x-amz-copy-source");
        let buffered = match &template.payload {
            Payload::Whole(bytes) if is_write && bytes.is_empty() => {
                pad(&mut template.headers);
                needs_body = true;
                Some(Bytes::from_static(b"-"))
            }
            Payload::Whole(bytes) if is_write => Some(bytes.clone()),
            Payload::Whole(_) | Payload::Streamed(_) => None,
        };
        Self { router, routers, cell: routers.cell(), template, buffered, is_write, needs_body }
    }

    async fn run(mut self, is_unsettled: bool, cx: &mut RequestCx) -> Result<Answer, Fault> {
        admit::take_slots(self.router, cx)?;
        let env = &self.router.env;
        let started = env.clock.now();
        let mut failed = Vec::new();
        let mut lost = Vec::new();
        for tries in 1..=limits::TRIES_MAX {
            let Some(in_flight) = self.routers.choose(&self.cell, &failed, &lost) else { break };
            let id = in_flight.route.node;
            let is_last = failed.len() + 1 == self.cell.nodes.len();
            self.rewind();
            cx.tries += 1;
            let outcome = tokio::select! {
                biased;
                outcome = self.attempt(in_flight, is_last) => outcome,
                () = tries::stopped(self.router), if cx.identity.waits() => return Err(Fault::Stopping),
            };
            let elapsed = env.clock.now().saturating_duration_since(started);
            match outcome {
                Ok(mut answer) => {
                    let is_moving = answer.response.headers().contains_key(headers::MOVING);
                    let is_final = tries == limits::TRIES_MAX || elapsed >= limits::RELAY_MOVING_TIMEOUT;
                    if !is_moving || is_unsettled || is_final {
                        return Ok(answer);
                    }
                    drop(answer.held.gate.take());
                    if !self.can_resend() {
                        return Err(Fault::Moving);
                    }
                    drop(answer);
                    sleep(retry::backoff(tries).min(limits::MOVED_REFETCH_AFTER)).await;
                }
                Err(failure) => {
                    self.check_retry(failure)?;
                    if failure == Failure::Lost {
                        lost.push(id);
                    } else if failure != Failure::Moved {
                        failed.push(id);
                    }
                    if lost.len() >= limits::RELAY_LOST_MAX || elapsed >= limits::REQUEST_TIMEOUT {
                        break;
                    }
                }
            }
        }
        Err(Fault::NoRouter)
    }

    /// Gives the next try an unread copy of the buffered body.
    fn rewind(&mut self) {
        if let Some(bytes) = self.buffered.clone() {
            let clock = self.router.env.clock.clone();
            let body = RequestBody::of_answer(Full::new(bytes), limits::STREAM_STALL_TIMEOUT, clock);
            self.template.payload = Payload::Streamed(Source::new(Begun::untouched(body)));
        }
    }

    /// One try. After a failure its gate is closed, so the state of the body is final. [`Failure::Moved`] means
    /// that the router's table may be outdated.
    async fn attempt(&self, in_flight: InFlight, is_last: bool) -> Result<Answer, Failure> {
        let upstreams = &self.routers.upstreams;
        let (mut request, gate) = self.template.request(upstreams, &in_flight, limits::TRY_TIMEOUT);
        if is_last || self.routers.is_stale(&in_flight) {
            request.headers_mut().insert(ACCEPTS_STALE, HeaderValue::from_static("1"));
        }
        let sent = tokio::select! {
            biased;
            sent = upstreams.send(&in_flight, request) => sent.map_err(|error| attempt::broken(&error)),
            () = self.until_silent(in_flight.node(), is_last) => Err((Failure::TimedOut, None)),
        };
        let (failure, detail) = match sent {
            Ok(response) if response.headers().contains_key(RELAYED) => {
                upstreams.heard(&self.cell, &in_flight);
                return Ok(Answer { response, held: TryGuard { in_flight, gate } });
            }
            Ok(response) if response.status() == STALE => {
                self.routers.mark_stale(&in_flight);
                return Err(Failure::Moved);
            }
            // The router is full, has no table or another token, or is of a build without the relay.
            Ok(response) => (Failure::NotExecuted, Some(response.status().to_string())),
            Err(failed) => failed,
        };
        if self.source().is_some_and(Source::has_failed) {
            return Err(failure);
        }
        let now = self.router.env.clock.now();
        if failure == Failure::Unreachable {
            self.cell.trip(&in_flight, Why::Unreachable, now);
        } else {
            self.cell.failed(&in_flight, now);
        }
        metrics::counter!("bulkhead_endpoint_relay_failures_total", "reason" => failure.name()).increment(1);
        tracing::debug!(router = %in_flight.authority, reason = failure.name(), detail, "a relay attempt failed");
        Err(failure)
    }

    /// Returns when a router neither reads the body nor answers requests or probes. The wait is short if another
    /// router can take the request.
    async fn until_silent(&self, router: &Arc<Node>, is_last: bool) {
        let upstreams = &self.routers.upstreams;
        let sent = || self.source().map_or(0, Source::sent);
        let mut silent = Duration::ZERO;
        let mut stalled = Duration::ZERO;
        while stalled < limits::RELAY_TIMEOUT {
            let since = upstreams.uptime();
            let sent_before = sent();
            sleep(limits::PROBE_TIMEOUT).await;
            stalled = if sent() == sent_before { stalled + limits::PROBE_TIMEOUT } else { Duration::ZERO };
            if stalled.is_zero() || router.answered_since(since) {
                silent = Duration::ZERO;
                continue;
            }
            silent += limits::PROBE_TIMEOUT;
            let has_alternative = !is_last && self.can_resend() && !self.may_have_executed();
            if silent >= if has_alternative { limits::RELAY_SILENCE_MAX } else { limits::TRY_TIMEOUT } {
                return;
            }
            upstreams.probe(&self.cell, router);
        }
    }

    /// Returns the error for the client if a failed try must be the last one.
    fn check_retry(&self, failure: Failure) -> Result<(), Fault> {
        if let Some(error) = self.source().and_then(Source::take_failure) {
            return Err(clients_fault(&error));
        }
        if failure.leaves_outcome_open() && self.may_have_executed() {
            return Err(Fault::OutcomeUnknown);
        }
        if self.can_resend() { Ok(()) } else { Err(Fault::NoRouter) }
    }

    fn may_have_executed(&self) -> bool {
        self.is_write && !(self.needs_body && self.source().is_some_and(Source::is_untouched))
    }

    fn can_resend(&self) -> bool {
        self.buffered.is_some() || self.source().is_none_or(Source::is_untouched)
    }

    fn source(&self) -> Option<&Source> {
        match &self.template.payload {
            Payload::Streamed(source) => Some(source),
            Payload::Whole(_) => None,
        }
    }
}
