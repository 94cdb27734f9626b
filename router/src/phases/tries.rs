//! The tries of one request: retries after failures, and a second try beside the first when its node is silent (a hedged
//! request).
//!
//! Every try after the first is paid for from the cell's retry budget. There are at most [`limits::TRIES_MAX`], and none begins
//! while the cell's breaker is open. After [`limits::LOST_MAX`] lost connections there is no further try: the request may be
//! crashing the nodes.

use super::{
    RequestCx,
    forward::clients_fault,
    moved::{self, Held},
};
use crate::{
    Router,
    endpoint::OwnCell,
    error::Fault,
    limits, relay,
    upstream::{
        Cell, Node,
        attempt::{Answer, Failed, Payload, Template},
        balance::Preference,
        body::{Gate, Source},
        breaker::Why,
        compared, head,
        node::InFlight,
        retry::{self, Failure, Remains},
    },
};
use bulkhead_model::{
    NodeId, headers,
    settings::{COMPARE_NODES, RETRY_PERCENT, SECOND_TRIES},
};
use futures::future::{Either, select};
use http::{HeaderValue, Method, StatusCode};
use std::{pin::pin, sync::Arc};
use tokio::time::{Instant, timeout};

/// The tries of one request.
pub(super) struct RequestTries {
    prefers_leader: bool,
    /// A copy or a call of the archive protocol may keep a node busy for long before it answers.
    takes_long: bool,
    /// Nothing is executed before the node has asked for the body.
    needs_body: bool,
    is_read: bool,
    /// Every node is as likely as any other, because they are compared or because the request waits for messages.
    is_spread: bool,
    /// No try begins after this.
    until: Instant,
    tried: Vec<NodeId>,
    /// A try without an answer may have been executed.
    outcome_open: bool,
    /// Tries that lost their connection.
    lost: u32,
    /// Since a cell has said that it does not serve the account.
    held: Option<Held>,
    /// The old cell was asked for the request's outcome after the table had the account elsewhere.
    has_asked_again: bool,
}

type Outcome = Result<Answer, Failed>;

impl RequestTries {
    pub(super) fn new(cx: &RequestCx, prefers_leader: bool, takes_long: bool) -> Self {
        let until = cx.started + limits::REQUEST_TIMEOUT;
        let needs_body = matches!(cx.method, Method::PUT | Method::POST) && !takes_long;
        Self {
            prefers_leader: prefers_leader && !cx.identity.waits(),
            takes_long,
            needs_body,
            is_read: cx.is_read(),
            is_spread: cx.identity.waits(),
            until,
            tried: Vec::new(),
            outcome_open: cx.unsettled_at().is_some(),
            lost: 0,
            held: None,
            has_asked_again: false,
        }
    }

    /// Tries until there is an answer.
    ///
    /// # Errors
    /// When no try brought an answer. [`Fault::OutcomeUnknown`] when the request may have been executed.
    pub(super) async fn run(
        mut self,
        router: &Router,
        mut template: Template,
        cx: &mut RequestCx,
    ) -> Result<Answer, Fault> {
        self.prepare(router, &mut template, cx);
        loop {
            let cell = Arc::clone(cx.cell.as_ref().ok_or(Fault::NoHome)?);
            let mut outcome = match &template.payload {
                Payload::Whole(_) if cx.identity.waits() => {
                    Box::pin(self.waiting(router, &cell, &mut template, cx)).await?
                }
                Payload::Whole(_) => self.whole(router, &cell, &template, cx).await?,
                Payload::Streamed(source) => self.streamed(router, &cell, &template, source, cx).await?,
            };
            if let Some(own) = &router.endpoint
                && self.must_relay(own, &mut outcome, &template, cx).await
            {
                drop(outcome);
                let unsettled_at = cx.location.take().filter(|_| self.may_have_changed(cx)).map(|at| at.home);
                return Box::pin(relay::send(router, &own.routers, template, unsettled_at, cx)).await;
            }
            let failed = match outcome {
                Ok(answer) => {
                    cx.node = Some(answer.held.in_flight.route.node);
                    // The retry was refused before execution, which says nothing about the try before it.
                    return if turned_away(&answer) && self.may_have_changed(cx) {
                        Err(Fault::OutcomeUnknown)
                    } else {
                        Ok(answer)
                    };
                }
                Err(failed) => failed,
            };
            let failure = failed.failure;
            if !self.may_go_on(router, &cell, cx, &failed) {
                return self.surrender(failed, cx);
            }
            drop(failed);
            if self.may_have_changed(cx) {
                template.headers.insert(headers::UNSETTLED, HeaderValue::from_static("1"));
            }
            if failure != Failure::Moved {
                tokio::time::sleep(router.env.rng.jitter(retry::backoff(cx.tries))).await;
            } else if let Err(fault) = self.after_moved(router, &mut template, cx).await {
                return Err(if self.may_have_changed(cx) { Fault::OutcomeUnknown } else { fault });
            }
        }
    }

    /// Applies the settings, and credits the request to the retry budget.
    fn prepare(&mut self, router: &Router, template: &mut Template, cx: &mut RequestCx) {
        let Some(cell) = &cx.cell else { return };
        cell.budget().earn(router.settings.number(&RETRY_PERCENT, Some(&cell.id)));
        let account = cx.location.as_ref().map(|location| location.account);
        cx.second_tries = router.settings.choice(&SECOND_TRIES, Some(&cell.id), account);
        if let Some(own) = &router.endpoint {
            self.tried.extend((!own.locality.is_ready()).then_some(own.node.node));
        }
        if !cx.identity.waits() {
            self.is_spread = router.settings.is_on(&COMPARE_NODES, Some(&cell.id), None);
            template.compared = self.is_spread.then(|| compared::kind(&template.method, cx.identity.call));
        }
    }

    /// Whether a cell endpoint relays the request after this try, because one of its accounts is no longer local.
    async fn must_relay(&self, own: &OwnCell, outcome: &mut Outcome, template: &Template, cx: &RequestCx) -> bool {
        match outcome {
            Ok(answer) => {
                let is_moving = turned_away(answer) && answer.response.headers().contains_key(headers::MOVING);
                is_moving && answer.held.gate.take().is_none_or(Gate::abandon)
            }
            Err(failed) if !failed.remains.suffice() => false,
            Err(failed) if failed.failure == Failure::Moved => true,
            // Only this cell can settle an open outcome.
            Err(_) => !self.may_have_changed(cx) && own.locate(&cx.identity, &template.headers).await.is_none(),
        }
    }

    /// One try of a request with a streamed body.
    async fn streamed(
        &mut self,
        router: &Router,
        cell: &Arc<Cell>,
        template: &Template,
        source: &Source,
        cx: &mut RequestCx,
    ) -> Result<Outcome, Fault> {
        let in_flight = self.begin(router, cell, false, cx).ok_or(Fault::NoHome)?;
        let node = Arc::clone(in_flight.node());
        let outcome = template.attempt(&router.upstreams, cell, in_flight, limits::TRY_TIMEOUT).await;
        // A connection breaks with the client's body, but an in-process try ends with an error response.
        let is_success = outcome.as_ref().is_ok_and(|answer| answer.response.status().is_success());
        if let Some(error) = source.take_failure().filter(|_| !is_success) {
            return Err(clients_fault(&error));
        }
        if let Err(failed) = &outcome {
            self.note(router, cell, &node, failed);
        }
        Ok(outcome)
    }

    /// One try of a request that waits for messages. Its time says nothing about the node, and a second try would receive messages for nobody.
    async fn waiting(
        &mut self,
        router: &Router,
        cell: &Arc<Cell>,
        template: &mut Template,
        cx: &mut RequestCx,
    ) -> Result<Outcome, Fault> {
        let mut in_flight = self.begin(router, cell, false, cx).ok_or(Fault::NoHome)?;
        in_flight.park();
        let node = Arc::clone(in_flight.node());
        let patience = limits::WAITING_TRY_TIMEOUT;
        let waited = router.env.clock.now().saturating_duration_since(cx.started);
        template.headers.insert(headers::WAITED, u64::try_from(waited.as_millis()).unwrap_or(u64::MAX).into());
        let outcome = tokio::select! {
            biased;
            outcome = template.attempt(&router.upstreams, cell, in_flight, patience) => outcome,
            _ = timeout(patience, router.upstreams.until_silent(cell, &node)) => Err(timed_out()),
            () = stopped(router) => return Err(Fault::Stopping),
        };
        Ok(outcome.inspect_err(|failed| self.note(router, cell, &node, failed)))
    }

    /// One try of a request with a buffered body, and a second try at another node if the first takes too long.
    async fn whole(
        &mut self,
        router: &Router,
        cell: &Arc<Cell>,
        template: &Template,
        cx: &mut RequestCx,
    ) -> Result<Outcome, Fault> {
        let in_flight = self.begin(router, cell, !self.takes_long, cx).ok_or(Fault::NoHome)?;
        let node = Arc::clone(in_flight.node());
        let started = router.env.clock.now();
        let patience = if self.takes_long { limits::COPY_TIMEOUT } else { limits::TRY_TIMEOUT };
        let early = if self.takes_long { patience } else { node.latency.patience() };
        let mut first = pin!(template.attempt(&router.upstreams, cell, in_flight, patience));
        if let Ok(outcome) = timeout(early, first.as_mut()).await {
            return Ok(self.settle(router, cell, &node, started, template, outcome));
        }
        let rest = patience.saturating_sub(early);
        if rest.is_zero() {
            return Ok(self.settle(router, cell, &node, started, template, Err(timed_out())));
        }
        router.upstreams.probe(cell, &node);
        cell.forget_leader(node.route.node);
        let Some(beside) = self.begin_beside(router, cell, &node, cx) else {
            let outcome = timeout(rest, first).await.unwrap_or_else(|_| Err(timed_out()));
            return Ok(self.settle(router, cell, &node, started, template, outcome));
        };
        let other = Arc::clone(beside.node());
        let begun = router.env.clock.now();
        let second = Box::pin(template.attempt(&router.upstreams, cell, beside, rest));
        let outcome = match timeout(rest, select(first, second)).await {
            Ok(Either::Left((outcome, second))) => match self.settle(router, cell, &node, started, template, outcome) {
                Ok(answer) if !turned_away(&answer) => {
                    self.outcome_open = true;
                    Ok(answer)
                }
                neither => {
                    // Releases this node's slot while the other try goes on.
                    drop(neither);
                    let left = rest.saturating_sub(router.env.clock.now().saturating_duration_since(begun));
                    let last = timeout(left, second).await.unwrap_or_else(|_| Err(timed_out()));
                    self.settle(router, cell, &other, begun, template, last)
                }
            },
            Ok(Either::Right((outcome, first))) => {
                match self.settle(router, cell, &other, begun, template, outcome) {
                    Ok(answer) if !turned_away(&answer) => {
                        // The abandoned try took at least this long.
                        self.observe(router, cell, &node, started, template);
                        self.outcome_open = true;
                        Ok(answer)
                    }
                    neither => {
                        drop(neither);
                        // This node has been silent for long already, so a further try is worth more than waiting for the full
                        // timeout.
                        let last = timeout(early, first).await.unwrap_or_else(|_| Err(timed_out()));
                        self.settle(router, cell, &node, started, template, last)
                    }
                }
            }
            Err(_) => {
                drop(self.settle(router, cell, &node, started, template, Err(timed_out())));
                self.settle(router, cell, &other, begun, template, Err(timed_out()))
            }
        };
        Ok(outcome)
    }

    /// Chooses a node and counts a try at it.
    fn begin(&self, router: &Router, cell: &Cell, can_wait: bool, cx: &mut RequestCx) -> Option<InFlight> {
        let is_read = self.is_read;
        let wish = Preference {
            local: !self.is_spread || cx.identity.waits(),
            leader: self.prefers_leader,
            affinity: is_read,
            // Writes do not show whether reads are fast again.
            trial: can_wait && is_read,
            explore: self.is_spread || (is_read && router.env.rng.below(limits::EXPLORE_ONE_IN) == 0),
        };
        let in_flight = router.upstreams.choose(cell, cx.location.as_ref()?.account, &self.tried, wish)?;
        cx.tries += 1;
        cx.node = Some(in_flight.route.node);
        Some(in_flight)
    }

    /// Begins a second try at another node while the first has no answer, if the budget allows it.
    fn begin_beside(&self, router: &Router, cell: &Cell, first: &Node, cx: &mut RequestCx) -> Option<InFlight> {
        let now = router.env.clock.now();
        // Both the first try and this one may still lose their connection.
        let may_be_lost = self.lost + 2 <= limits::LOST_MAX;
        let is_possible = cell.nodes.len() >= 2 && cx.tries < limits::TRIES_MAX && may_be_lost && cell.admits(now);
        let account = cx.location.as_ref()?.account;
        let is_read = self.is_read;
        let variant = cx.second_tries;
        let is_wanted = is_possible && retry::gets_second_try(variant, is_read);
        if !is_wanted || !cell.budget().spend_beside(now) {
            return None;
        }
        let mut tried = self.tried.clone();
        tried.push(first.route.node);
        let wish = Preference { leader: self.prefers_leader, ..Preference::default() };
        let beside = router.upstreams.choose(cell, account, &tried, wish)?;
        cx.tries += 1;
        metrics::counter!("bulkhead_router_hedged_requests_total", "cell" => cell.id.as_str().to_owned(), "variant" => variant).increment(1);
        Some(beside)
    }

    /// Records how a try ended.
    fn settle(
        &mut self,
        router: &Router,
        cell: &Arc<Cell>,
        node: &Arc<Node>,
        started: Instant,
        template: &Template,
        outcome: Outcome,
    ) -> Outcome {
        match &outcome {
            Ok(_) => self.observe(router, cell, node, started, template),
            Err(failed) => {
                if failed.failure == Failure::TimedOut {
                    self.observe(router, cell, node, started, template);
                }
                self.note(router, cell, node, failed);
            }
        }
        outcome
    }

    /// Records how long a node took. Copies do not count: their time depends on their size.
    fn observe(&self, router: &Router, cell: &Cell, node: &Node, started: Instant, template: &Template) {
        if !self.takes_long {
            let took = router.env.clock.now().saturating_duration_since(started);
            router.upstreams.observe(cell, node, self.is_read && template.is_read(), took);
        }
    }

    /// Records what a failed try says about the node.
    fn note(&mut self, router: &Router, cell: &Arc<Cell>, node: &Arc<Node>, failed: &Failed) {
        let now = router.env.clock.now();
        self.tried.push(node.route.node);
        self.lost += u32::from(failed.failure == Failure::Lost);
        let is_untouched = failed.remains == Remains::BodyUntouched;
        self.outcome_open |= failed.failure.leaves_outcome_open() && !(is_untouched && self.needs_body);
        match failed.failure {
            // This proves that the node is down. Whether the whole cell is down is decided from all of its nodes.
            Failure::Unreachable => {
                cell.trip(node, Why::Unreachable, now);
                cell.forget_leader(node.route.node);
            }
            // The node may be busy: a probe tells more than a body that was not asked for.
            Failure::TimedOut if is_untouched => {
                router.upstreams.probe(cell, node);
                cell.forget_leader(node.route.node);
            }
            Failure::Lost | Failure::TimedOut | Failure::Garbled => {
                cell.failed(node, now);
                cell.forget_leader(node.route.node);
            }
            Failure::Unsettled | Failure::NotExecuted | Failure::NoQuorum => cell.forget_leader(node.route.node),
            Failure::Moved => {}
        }
        let cell = cell.id.as_str().to_owned();
        let reason = failed.failure.name();
        metrics::counter!("bulkhead_router_failed_tries_total", "cell" => cell, "reason" => reason).increment(1);
        tracing::debug!(node = %node.route.node, reason, detail = failed.detail, "a try failed");
    }

    /// Whether another try is allowed: the request can still be sent, there is time, few connections were lost, and the budget
    /// has a retry.
    fn may_go_on(&self, router: &Router, cell: &Cell, cx: &RequestCx, failed: &Failed) -> bool {
        if failed.failure == Failure::NoQuorum && !self.may_find_quorum(router, cell, cx) {
            return false;
        }
        let now = router.env.clock.now();
        let has_room = now < self.until && cx.tries < limits::TRIES_MAX && self.lost < limits::LOST_MAX;
        // A request that is held pays for its tries when it makes them.
        let is_paid = failed.paid || failed.failure == Failure::Moved;
        has_room && failed.remains.suffice() && cell.admits(now) && (is_paid || cx.spend_retry(cell, now))
    }

    /// Whether another node may have the majority that this one lacks. A lost majority may last, unlike an election, so each
    /// node is asked once.
    fn may_find_quorum(&self, router: &Router, cell: &Cell, cx: &RequestCx) -> bool {
        cx.location.as_ref().is_some_and(|location| router.upstreams.has_untried(cell, location.account, &self.tried))
    }

    /// Waits until the account is served again, and directs the request there.
    async fn after_moved(&mut self, router: &Router, template: &mut Template, cx: &mut RequestCx) -> Result<(), Fault> {
        let held = self.held.get_or_insert_with(|| Held::new(router.env.clock.now()));
        self.tried.clear();
        let Some(location) = held.wait(router, cx).await? else { return Ok(()) };
        // Only the cell that may have executed the request has its outcome. Once the account has left that cell, its `Moved` means that it never will.
        if self.may_have_changed(cx) && !std::mem::replace(&mut self.has_asked_again, true) {
            return Ok(());
        }
        self.has_asked_again = false;
        moved::follow(router, &template.headers, cx, location)?;
        let location = cx.location.as_ref().ok_or(Fault::NoHome)?;
        head::for_cell(&mut template.headers, cx.request, cx.sender(), location);
        Ok(())
    }

    /// Whether a try without an answer may have changed something.
    fn may_have_changed(&self, cx: &RequestCx) -> bool {
        self.outcome_open && cx.is_write()
    }

    /// The final answer when there is no further try: the cell's own, if it holds for the whole request.
    fn surrender(&self, failed: Failed, cx: &RequestCx) -> Result<Answer, Fault> {
        if self.may_have_changed(cx) {
            return Err(Fault::OutcomeUnknown);
        }
        match (failed.failure, failed.answer) {
            (Failure::NotExecuted | Failure::NoQuorum, Some(answer)) => Ok(*answer),
            (Failure::Moved, _) => Err(Fault::Moving),
            (Failure::Garbled, _) => Err(Fault::Garbled),
            (
                Failure::Unreachable
                | Failure::Lost
                | Failure::TimedOut
                | Failure::Unsettled
                | Failure::NotExecuted
                | Failure::NoQuorum,
                _,
            ) => Err(Fault::Unreachable),
        }
    }
}

/// The cell executed nothing in this try, which says nothing about another try of the request.
pub(crate) fn turned_away(answer: &Answer) -> bool {
    matches!(answer.response.status(), StatusCode::SERVICE_UNAVAILABLE | StatusCode::FORBIDDEN)
}

/// Returns when a stopping process ends the requests that wait for messages.
pub(crate) async fn stopped(router: &Router) {
    router.env.tasks.draining().cancelled().await;
    tokio::time::sleep(limits::WAITING_STOP_GRACE).await;
}

fn timed_out() -> Failed {
    Failed { failure: Failure::TimedOut, remains: Remains::Whole, answer: None, detail: None, paid: false }
}
