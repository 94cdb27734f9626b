//! Makes the attempts of one request. An attempt sends the request to one node. Failed attempts are retried, and if the
//! node is slow to respond, a second, concurrent attempt (a hedged request) goes to another node.
//!
//! Every attempt after the first is charged to the cell's retry budget. There are at most [`limits::ATTEMPTS_MAX`], and
//! none starts while the cell's circuit breaker is open. After [`limits::LOST_CONNECTIONS_MAX`] lost connections there
//! is no further attempt, because the request may be crashing the nodes.

use super::{
    RequestContext,
    forward::client_body_error,
    move_wait::{self, MoveWait},
};
use crate::{
    Router,
    endpoint::LocalCell,
    error::RouterError,
    limits, relay,
    upstream::{
        UpstreamCell, UpstreamNode,
        attempt::{FailedAttempt, NodeResponse, Payload, RequestTemplate},
        balance::NodePreference,
        body::{BodyGate, StreamedBody},
        breaker::TripReason,
        header_filter,
        node::InFlightAttempt,
        node_comparison,
        retry::{self, AttemptFailure, BodyState},
    },
};
use bulkhead_model::{
    NodeId, headers,
    settings::{COMPARE_NODE_PERFORMANCE, HEDGED_REQUESTS, ROUTER_RETRY_PERCENT},
};
use futures::future::{Either, select};
use http::{HeaderValue, Method, StatusCode};
use std::{pin::pin, sync::Arc};
use tokio::time::{Instant, timeout};

/// The state of all attempts of one request.
pub(super) struct RequestAttempts {
    prefers_leader: bool,
    /// Set for a server-side copy or a request of `bulkhead archive`, which may keep a node busy for a long time before
    /// it responds.
    is_long_running: bool,
    /// Whether the node must read the body before it can execute the request. If so, an attempt whose body was never
    /// requested cannot have been executed.
    needs_body_to_execute: bool,
    is_read: bool,
    /// Whether to choose nodes uniformly at random. This is done for long polls, and while the
    /// `COMPARE_NODE_PERFORMANCE` setting is on, so that every node gets a similar load.
    picks_random_node: bool,
    /// No attempt starts after this time.
    deadline: Instant,
    tried_nodes: Vec<NodeId>,
    /// Set if an attempt that got no response may have been executed.
    may_have_executed: bool,
    /// The number of attempts that lost their connection.
    lost_connections: u32,
    /// The state of waiting for the account's move to finish. It is set once a cell has reported that it does not serve
    /// the account.
    move_wait: Option<MoveWait>,
    /// Whether the request has been retried in the old cell after the routing table showed the account in another cell.
    /// That retry finds out whether an earlier attempt was executed.
    has_rechecked_old_cell: bool,
}

type AttemptResult = Result<NodeResponse, FailedAttempt>;

impl RequestAttempts {
    pub(super) fn new(cx: &RequestContext, prefers_leader: bool, is_long_running: bool) -> Self {
        let deadline = cx.started_at + limits::REQUEST_TIMEOUT;
        let needs_body_to_execute = matches!(cx.method, Method::PUT | Method::POST) && !is_long_running;
        Self {
            prefers_leader: prefers_leader && !cx.identity.is_long_poll(),
            is_long_running,
            needs_body_to_execute,
            is_read: cx.is_read(),
            picks_random_node: cx.identity.is_long_poll(),
            deadline,
            tried_nodes: Vec::new(),
            may_have_executed: cx.maybe_executed_in().is_some(),
            lost_connections: 0,
            move_wait: None,
            has_rechecked_old_cell: false,
        }
    }

    /// Retries until there is a response.
    ///
    /// # Errors
    /// Fails if no attempt produced a response. Returns [`RouterError::OutcomeUnknown`] if the request may have been
    /// executed.
    pub(super) async fn run(
        mut self,
        router: &Router,
        mut template: RequestTemplate,
        cx: &mut RequestContext,
    ) -> Result<NodeResponse, RouterError> {
        self.prepare(router, &mut template, cx);
        loop {
            let cell = Arc::clone(cx.cell.as_ref().ok_or(RouterError::UnknownCell)?);
            let mut outcome = match &template.payload {
                Payload::Buffered(_) if cx.identity.is_long_poll() => {
                    Box::pin(self.attempt_long_poll(router, &cell, &mut template, cx)).await?
                }
                Payload::Buffered(_) => self.attempt_buffered(router, &cell, &template, cx).await?,
                Payload::Streamed(streamed_body) => {
                    self.attempt_streamed(router, &cell, &template, streamed_body, cx).await?
                }
            };

            if let Some(local_cell) = &router.local_cell
                && self.must_relay(local_cell, &mut outcome, &template, cx).await
            {
                drop(outcome);
                let maybe_executed_in =
                    cx.destination.take().filter(|_| self.may_have_written(cx)).map(|destination| destination.route);
                return Box::pin(relay::send(router, &local_cell.routers, template, maybe_executed_in, cx)).await;
            }

            let failed_attempt = match outcome {
                Ok(response) => {
                    cx.node_id = Some(response.guard.in_flight.route.node);
                    // This attempt was rejected before execution, but an earlier one may have been executed, so the
                    // client must not be told that nothing happened.
                    return if is_rejected_before_execution(&response) && self.may_have_written(cx) {
                        Err(RouterError::OutcomeUnknown)
                    } else {
                        Ok(response)
                    };
                }
                Err(failed_attempt) => failed_attempt,
            };

            let failure = failed_attempt.failure;
            if !self.may_retry(router, &cell, cx, &failed_attempt) {
                return self.give_up(failed_attempt, cx);
            }

            drop(failed_attempt);
            if self.may_have_written(cx) {
                template.headers.insert(headers::RETRY_OF_UNKNOWN_OUTCOME, HeaderValue::from_static("1"));
            }

            if failure != AttemptFailure::AccountMoved {
                tokio::time::sleep(router.env.rng.jitter(retry::backoff_max(cx.attempt_count))).await;
            } else if let Err(router_error) = self.follow_move(router, &mut template, cx).await {
                return Err(if self.may_have_written(cx) { RouterError::OutcomeUnknown } else { router_error });
            }
        }
    }

    /// Applies the router's settings to this request, and credits the cell's retry budget with the fraction of a retry
    /// that each request earns.
    fn prepare(&mut self, router: &Router, template: &mut RequestTemplate, cx: &mut RequestContext) {
        let Some(cell) = &cx.cell else { return };
        cell.retry_budget().credit_request(router.settings.number(&ROUTER_RETRY_PERCENT, Some(&cell.id)));
        let account = cx.destination.as_ref().map(|destination| destination.account);
        cx.hedging_mode = router.settings.selected_option(&HEDGED_REQUESTS, Some(&cell.id), account);
        if let Some(local_cell) = &router.local_cell {
            self.tried_nodes.extend((!local_cell.local_accounts.is_ready()).then_some(local_cell.node.node));
        }

        if !cx.identity.is_long_poll() {
            self.picks_random_node = router.settings.is_on(&COMPARE_NODE_PERFORMANCE, Some(&cell.id), None);
            template.node_comparison_kind =
                self.picks_random_node.then(|| node_comparison::request_kind(&template.method, cx.identity.operation));
        }
    }

    /// Whether a cell endpoint must relay the request to a router after this attempt, because an account that the
    /// request involves is no longer served by this cell.
    async fn must_relay(
        &self,
        local_cell: &LocalCell,
        outcome: &mut AttemptResult,
        template: &RequestTemplate,
        cx: &RequestContext,
    ) -> bool {
        match outcome {
            Ok(response) => {
                let is_moving = is_rejected_before_execution(response)
                    && response.response.headers().contains_key(headers::ACCOUNT_MOVING);
                is_moving && response.guard.body_gate.take().is_none_or(BodyGate::abandon)
            }
            Err(failed_attempt) if !failed_attempt.body_state.can_resend() => false,
            Err(failed_attempt) if failed_attempt.failure == AttemptFailure::AccountMoved => true,
            // If the request may have been executed, keep retrying locally, because only this cell can tell its
            // outcome.
            Err(_) => !self.may_have_written(cx) && local_cell.locate(&cx.identity, &template.headers).await.is_none(),
        }
    }

    /// Makes one attempt of a request with a streamed body.
    async fn attempt_streamed(
        &mut self,
        router: &Router,
        cell: &Arc<UpstreamCell>,
        template: &RequestTemplate,
        streamed_body: &StreamedBody,
        cx: &mut RequestContext,
    ) -> Result<AttemptResult, RouterError> {
        let in_flight = self.start_attempt(router, cell, false, cx).ok_or(RouterError::UnknownCell)?;
        let node = Arc::clone(in_flight.node());
        let outcome = template.attempt(&router.upstreams, cell, in_flight, limits::ATTEMPT_TIMEOUT).await;

        // Check for a failure of the client's body after an error response too. Such a failure makes an attempt over
        // the network lose its connection, but gives an attempt on the node in this process an error response.
        let is_success = outcome.as_ref().is_ok_and(|response| response.response.status().is_success());
        if let Some(error) = streamed_body.take_error().filter(|_| !is_success) {
            return Err(client_body_error(&error));
        }
        if let Err(failed_attempt) = &outcome {
            self.record_failure(router, cell, &node, failed_attempt);
            // Only the client can retry now. Make the node appear slow, so that the retry goes to another one. A node
            // that cannot reach the leader still responds, so its circuit breaker stays closed.
            if !failed_attempt.body_state.can_resend() && failed_attempt.failure != AttemptFailure::AccountMoved {
                router.upstreams.record_latency(cell, &node, false, limits::ATTEMPT_TIMEOUT);
            }
        }
        Ok(outcome)
    }

    /// Makes one attempt of a long poll, which waits for queue messages. Its duration is not recorded as node latency.
    /// It is never hedged, because any messages that the slower attempt received would not reach the client.
    async fn attempt_long_poll(
        &mut self,
        router: &Router,
        cell: &Arc<UpstreamCell>,
        template: &mut RequestTemplate,
        cx: &mut RequestContext,
    ) -> Result<AttemptResult, RouterError> {
        let mut in_flight = self.start_attempt(router, cell, false, cx).ok_or(RouterError::UnknownCell)?;
        in_flight.exclude_from_load();
        let node = Arc::clone(in_flight.node());
        let attempt_timeout = limits::LONG_POLL_ATTEMPT_TIMEOUT;
        let waited = router.env.clock.now().saturating_duration_since(cx.started_at);
        template.headers.insert(headers::WAITED_MS, u64::try_from(waited.as_millis()).unwrap_or(u64::MAX).into());

        let outcome = tokio::select! {
            biased;
            outcome = template.attempt(&router.upstreams, cell, in_flight, attempt_timeout) => outcome,
            _ = timeout(attempt_timeout, router.upstreams.until_unresponsive(cell, &node)) => Err(timeout_failure()),
            () = wait_for_shutdown(router) => return Err(RouterError::ShuttingDown),
        };

        Ok(outcome.inspect_err(|failed_attempt| self.record_failure(router, cell, &node, failed_attempt)))
    }

    /// Makes one attempt of a request with a buffered body, and hedges to another node if the first takes too long.
    async fn attempt_buffered(
        &mut self,
        router: &Router,
        cell: &Arc<UpstreamCell>,
        template: &RequestTemplate,
        cx: &mut RequestContext,
    ) -> Result<AttemptResult, RouterError> {
        let in_flight = self.start_attempt(router, cell, !self.is_long_running, cx).ok_or(RouterError::UnknownCell)?;
        let node = Arc::clone(in_flight.node());
        let started_at = router.env.clock.now();
        let attempt_timeout =
            if self.is_long_running { limits::LONG_RUNNING_ATTEMPT_TIMEOUT } else { limits::ATTEMPT_TIMEOUT };
        let hedge_delay = if self.is_long_running { attempt_timeout } else { node.latency.hedge_delay() };
        let mut first_attempt = pin!(template.attempt(&router.upstreams, cell, in_flight, attempt_timeout));
        if let Ok(outcome) = timeout(hedge_delay, first_attempt.as_mut()).await {
            return Ok(self.record_outcome(router, cell, &node, started_at, template, outcome));
        }

        let hedge_timeout = attempt_timeout.saturating_sub(hedge_delay);
        if hedge_timeout.is_zero() {
            return Ok(self.record_outcome(router, cell, &node, started_at, template, Err(timeout_failure())));
        }

        router.upstreams.probe(cell, &node);
        cell.forget_leader(node.route.node);
        let Some(hedge) = self.start_hedge(router, cell, &node, cx) else {
            let outcome = timeout(hedge_timeout, first_attempt).await.unwrap_or_else(|_| Err(timeout_failure()));
            return Ok(self.record_outcome(router, cell, &node, started_at, template, outcome));
        };

        let hedge_node = Arc::clone(hedge.node());
        let hedge_started_at = router.env.clock.now();
        let hedged_attempt = Box::pin(template.attempt(&router.upstreams, cell, hedge, hedge_timeout));
        let outcome = match timeout(hedge_timeout, select(first_attempt, hedged_attempt)).await {
            Ok(Either::Left((outcome, hedged_attempt))) => {
                match self.record_outcome(router, cell, &node, started_at, template, outcome) {
                    Ok(response) if !is_rejected_before_execution(&response) => {
                        self.may_have_executed = true;
                        Ok(response)
                    }
                    unusable_outcome => {
                        // End the attempt now, so that it does not count as load on its node while the other attempt
                        // continues.
                        drop(unusable_outcome);
                        let remaining = hedge_timeout
                            .saturating_sub(router.env.clock.now().saturating_duration_since(hedge_started_at));
                        let final_outcome =
                            timeout(remaining, hedged_attempt).await.unwrap_or_else(|_| Err(timeout_failure()));
                        self.record_outcome(router, cell, &hedge_node, hedge_started_at, template, final_outcome)
                    }
                }
            }
            Ok(Either::Right((outcome, first_attempt))) => {
                match self.record_outcome(router, cell, &hedge_node, hedge_started_at, template, outcome) {
                    Ok(response) if !is_rejected_before_execution(&response) => {
                        // Record the time so far as the first node's latency. It is a lower bound, because that attempt
                        // is being abandoned.
                        self.record_latency(router, cell, &node, started_at, template);
                        self.may_have_executed = true;
                        Ok(response)
                    }
                    unusable_outcome => {
                        drop(unusable_outcome);
                        // The first node has already been slow to respond. Wait for only one more hedge delay and then
                        // retry, instead of waiting for the full timeout.
                        let final_outcome =
                            timeout(hedge_delay, first_attempt).await.unwrap_or_else(|_| Err(timeout_failure()));
                        self.record_outcome(router, cell, &node, started_at, template, final_outcome)
                    }
                }
            }
            Err(_) => {
                drop(self.record_outcome(router, cell, &node, started_at, template, Err(timeout_failure())));
                self.record_outcome(router, cell, &hedge_node, hedge_started_at, template, Err(timeout_failure()))
            }
        };

        Ok(outcome)
    }

    /// Chooses a node and counts an attempt on it. If `allows_breaker_trial` is set, a read may serve as a trial
    /// request for a node whose circuit breaker is half-open.
    fn start_attempt(
        &self,
        router: &Router,
        cell: &UpstreamCell,
        allows_breaker_trial: bool,
        cx: &mut RequestContext,
    ) -> Option<InFlightAttempt> {
        let is_read = self.is_read;
        let preference = NodePreference {
            prefers_local: !self.picks_random_node || cx.identity.is_long_poll(),
            prefers_leader: self.prefers_leader,
            prefers_affinity_node: is_read,
            // Only reads serve as trials, because a write does not show whether the node's reads are fast again.
            allows_breaker_trial: allows_breaker_trial && is_read,
            picks_at_random: self.picks_random_node
                || (is_read && router.env.rng.below(limits::RANDOM_NODE_READ_ONE_IN) == 0),
        };

        let in_flight =
            router.upstreams.choose(cell, cx.destination.as_ref()?.account, &self.tried_nodes, preference)?;
        cx.attempt_count += 1;
        cx.node_id = Some(in_flight.route.node);
        Some(in_flight)
    }

    /// Starts a hedged request to another node while the first attempt has no response, if the retry budget allows it.
    fn start_hedge(
        &self,
        router: &Router,
        cell: &UpstreamCell,
        first_node: &UpstreamNode,
        cx: &mut RequestContext,
    ) -> Option<InFlightAttempt> {
        let now = router.env.clock.now();
        // Hedge only if the limit on lost connections would hold even if both attempts lost theirs.
        let may_lose_two_connections = self.lost_connections + 2 <= limits::LOST_CONNECTIONS_MAX;
        let can_hedge = cell.nodes.len() >= 2
            && cx.attempt_count < limits::ATTEMPTS_MAX
            && may_lose_two_connections
            && cell.breaker_admits(now);
        let account = cx.destination.as_ref()?.account;
        let is_read = self.is_read;
        let hedging_mode = cx.hedging_mode;
        let should_hedge = can_hedge && retry::should_hedge(hedging_mode, is_read);
        if !should_hedge || !cell.retry_budget().try_spend_above_reserve(now) {
            return None;
        }

        let mut tried_nodes = self.tried_nodes.clone();
        tried_nodes.push(first_node.route.node);
        let preference = NodePreference { prefers_leader: self.prefers_leader, ..NodePreference::default() };
        let hedge = router.upstreams.choose(cell, account, &tried_nodes, preference)?;
        cx.attempt_count += 1;
        metrics::counter!("bulkhead_router_hedged_requests_total", "cell" => cell.id.as_str().to_owned(), "variant" => hedging_mode).increment(1);
        Some(hedge)
    }

    /// Records the outcome of an attempt.
    fn record_outcome(
        &mut self,
        router: &Router,
        cell: &Arc<UpstreamCell>,
        node: &Arc<UpstreamNode>,
        started_at: Instant,
        template: &RequestTemplate,
        outcome: AttemptResult,
    ) -> AttemptResult {
        match &outcome {
            Ok(_) => self.record_latency(router, cell, node, started_at, template),
            Err(failed_attempt) => {
                if failed_attempt.failure == AttemptFailure::TimedOut {
                    self.record_latency(router, cell, node, started_at, template);
                }
                self.record_failure(router, cell, node, failed_attempt);
            }
        }

        outcome
    }

    /// Records how long a node took to respond. Long-running requests, such as copies, are excluded, because their
    /// duration depends on their size.
    fn record_latency(
        &self,
        router: &Router,
        cell: &UpstreamCell,
        node: &UpstreamNode,
        started_at: Instant,
        template: &RequestTemplate,
    ) {
        if !self.is_long_running {
            let elapsed = router.env.clock.now().saturating_duration_since(started_at);
            router.upstreams.record_latency(cell, node, self.is_read && template.is_read(), elapsed);
        }
    }

    /// Updates the node's health after a failed attempt.
    fn record_failure(
        &mut self,
        router: &Router,
        cell: &Arc<UpstreamCell>,
        node: &Arc<UpstreamNode>,
        failed_attempt: &FailedAttempt,
    ) {
        let now = router.env.clock.now();
        self.tried_nodes.push(node.route.node);
        self.lost_connections += u32::from(failed_attempt.failure == AttemptFailure::ConnectionLost);

        let is_body_unread = failed_attempt.body_state == BodyState::Unread;
        self.may_have_executed |=
            failed_attempt.failure.may_have_executed() && !(is_body_unread && self.needs_body_to_execute);
        match failed_attempt.failure {
            // A failure to connect proves that the node is down, so open its breaker. The cell's breaker is derived
            // from the state of all its nodes.
            AttemptFailure::Unreachable => {
                cell.trip_node_breaker(node, TripReason::Unreachable, now);
                cell.forget_leader(node.route.node);
            }
            // The node did not request the body, but it may only be busy. Probe it instead of counting a failure.
            AttemptFailure::TimedOut if is_body_unread => {
                router.upstreams.probe(cell, node);
                cell.forget_leader(node.route.node);
            }
            AttemptFailure::ConnectionLost | AttemptFailure::TimedOut | AttemptFailure::InvalidResponse => {
                cell.record_failure(node, now);
                cell.forget_leader(node.route.node);
            }
            AttemptFailure::OutcomeUnknown | AttemptFailure::NotExecuted | AttemptFailure::NoQuorum => {
                cell.forget_leader(node.route.node)
            }
            AttemptFailure::AccountMoved => {}
        }

        let cell = cell.id.as_str().to_owned();
        let reason = failed_attempt.failure.name();
        metrics::counter!("bulkhead_router_failed_tries_total", "cell" => cell, "reason" => reason).increment(1);
        tracing::debug!(node = %node.route.node, reason, detail = failed_attempt.detail, "a try failed");
    }

    /// Whether another attempt is allowed: the request can still be sent, time remains, the limit on lost connections
    /// is not reached, and the retry budget is not exhausted.
    fn may_retry(
        &self,
        router: &Router,
        cell: &UpstreamCell,
        cx: &RequestContext,
        failed_attempt: &FailedAttempt,
    ) -> bool {
        if failed_attempt.failure == AttemptFailure::NoQuorum && !self.may_reach_quorum_via_other_node(router, cell, cx)
        {
            return false;
        }

        let now = router.env.clock.now();
        let is_within_limits = now < self.deadline
            && cx.attempt_count < limits::ATTEMPTS_MAX
            && self.lost_connections < limits::LOST_CONNECTIONS_MAX;

        // A retry after a move is not charged here, because `MoveWait::wait` charges it.
        let is_retry_budget_charged_elsewhere =
            failed_attempt.is_retry_charged || failed_attempt.failure == AttemptFailure::AccountMoved;
        is_within_limits
            && failed_attempt.body_state.can_resend()
            && cell.breaker_admits(now)
            && (is_retry_budget_charged_elsewhere || cx.try_spend_retry(cell, now))
    }

    /// Whether an untried node remains that may be able to reach a quorum. A loss of quorum can last much longer than
    /// an election, so each node is tried only once.
    fn may_reach_quorum_via_other_node(&self, router: &Router, cell: &UpstreamCell, cx: &RequestContext) -> bool {
        cx.destination
            .as_ref()
            .is_some_and(|destination| router.upstreams.has_untried_node(cell, destination.account, &self.tried_nodes))
    }

    /// Waits for the account's move to finish, and directs the request to the cell that then serves the account.
    async fn follow_move(
        &mut self,
        router: &Router,
        template: &mut RequestTemplate,
        cx: &mut RequestContext,
    ) -> Result<(), RouterError> {
        let move_wait = self.move_wait.get_or_insert_with(|| MoveWait::new(router.env.clock.now()));
        self.tried_nodes.clear();
        let Some(destination) = move_wait.wait(router, cx).await? else { return Ok(()) };

        // If the old cell may have executed the request, retry there once more before following the move, because only
        // that cell knows the outcome. The account has left it by now, so another `AccountMoved` response means that it
        // will never execute the request.
        if self.may_have_written(cx) && !std::mem::replace(&mut self.has_rechecked_old_cell, true) {
            return Ok(());
        }

        self.has_rechecked_old_cell = false;
        move_wait::redirect_to_new_cell(router, &template.headers, cx, destination)?;
        let destination = cx.destination.as_ref().ok_or(RouterError::UnknownCell)?;
        header_filter::add_cell_headers(&mut template.headers, cx.request_id, cx.client_info(), destination);
        Ok(())
    }

    /// Whether an attempt that got no response may have changed data.
    fn may_have_written(&self, cx: &RequestContext) -> bool {
        self.may_have_executed && cx.is_write()
    }

    /// Returns the final result when there is no further attempt. If the cell responded that it did not execute the
    /// request, and no earlier attempt may have changed data, the client gets that response.
    fn give_up(&self, failed_attempt: FailedAttempt, cx: &RequestContext) -> Result<NodeResponse, RouterError> {
        if self.may_have_written(cx) {
            return Err(RouterError::OutcomeUnknown);
        }

        match (failed_attempt.failure, failed_attempt.response) {
            (AttemptFailure::NotExecuted | AttemptFailure::NoQuorum, Some(response)) => Ok(*response),
            (AttemptFailure::AccountMoved, _) => Err(RouterError::AccountMoving),
            (AttemptFailure::InvalidResponse, _) => Err(RouterError::InvalidResponse),
            (
                AttemptFailure::Unreachable
                | AttemptFailure::ConnectionLost
                | AttemptFailure::TimedOut
                | AttemptFailure::OutcomeUnknown
                | AttemptFailure::NotExecuted
                | AttemptFailure::NoQuorum,
                _,
            ) => Err(RouterError::Unreachable),
        }
    }
}

/// Whether the cell executed nothing in this attempt. Other attempts of the request may still have been executed.
pub(crate) fn is_rejected_before_execution(response: &NodeResponse) -> bool {
    matches!(response.response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::FORBIDDEN)
}

/// Resolves when long polls must be ended because the process is shutting down.
pub(crate) async fn wait_for_shutdown(router: &Router) {
    router.env.tasks.drain_token().cancelled().await;
    tokio::time::sleep(limits::LONG_POLL_STOP_GRACE).await;
}

fn timeout_failure() -> FailedAttempt {
    FailedAttempt {
        failure: AttemptFailure::TimedOut,
        body_state: BodyState::Buffered,
        response: None,
        detail: None,
        is_retry_charged: false,
    }
}
